/**
 * Keeping a member out of elections whose devices are a copy (a snapshot) of the others'. A copy has
 * the same fsid and slots, so all its messages look right; but nobody else sees what it writes.
 *
 * A member that has recorded BEGIN says HELLO with a tag of its rid. Who does not find that rid in
 * the slot's block answers STRANGER with the same tag, and the newcomer leaves. Both travel as the
 * messages of a canvass do (canvass.ts), the tag in the upper half of the version.
 */

import { FormatError } from "../../format/bytes.ts";
import { QUORUM_EVENT_BEGIN } from "../../format/constants.ts";
import { EINVAL } from "../../format/errno.ts";
import type { Device } from "../../fs/io/device.ts";
import { FsError } from "../../fs/io/errors.ts";
import { type Log, reasonOf } from "../log.ts";
import type { QueuedBlocks } from "./queued_blocks.ts";

export const HELLO = 0x5343_0004;
export const STRANGER = 0x5343_0005;

const HALF = 2 ** 32;

/** 20 bits, so that a version stays below 2^53. */
export const tagOf = (rid: bigint): number => Number(rid >> 44n);

export const tagged = (kind: number, tag: number): number => tag * HALF + kind;

export const untagged = (version: number): { kind: number; tag: number } => ({
  kind: version % HALF,
  tag: Math.floor(version / HALF),
});

/** Looks those who say HELLO up in their slots' blocks. */
export class Newcomers {
  /** Slots that are being read, with the last tag of each. */
  readonly #tags = new Map<number, number>();

  constructor(
    private readonly blocks: QueuedBlocks,
    private readonly log: Log,
    private readonly onStranger: (slot: number, tag: number) => void,
  ) {}

  /** One read at a time for a slot, however many greet while the device is silent. */
  async check(slot: number, tag: number): Promise<void> {
    const isChecking = this.#tags.has(slot);
    this.#tags.set(slot, tag);
    if (isChecking) return;
    const record = await this.blocks.readSlot(slot).catch((e: unknown) => {
      if (!(e instanceof FsError || e instanceof FormatError)) throw e;
      this.log(`quorum: ${reasonOf(e)}`);
      return null;
    });
    const last = this.#tags.get(slot)!;
    this.#tags.delete(slot);
    // This read may be older than that one's BEGIN.
    if (last !== tag) return await this.check(slot, last);
    if (record !== null && tagOf(record.events[QUORUM_EVENT_BEGIN].rid) !== tag) {
      this.onStranger(slot, tag);
    }
  }
}

/** Why a mount is refused whose metadata device is not the one that `peer` uses. */
export const copyError = (device: Device, peer: string): FsError =>
  new FsError(
    EINVAL,
    `${device.name}: ${peer} uses another copy of this volume; a snapshot needs quorum addresses ` +
      "of its own (change-quorum-config) to be mounted beside its original",
  );
