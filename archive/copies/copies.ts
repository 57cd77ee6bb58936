/** What the records of packs say of a file's copies, in the configuration's names of targets. */

import type { InodeInfo } from "../../fs/live/volume.ts";
import type { Verdict } from "../policy/policy.ts";
import type { Archive } from "../state/home.ts";
import { isUnlinked, millisecondsOf } from "../state/inodes.ts";
import { type Copy, type PackRecord, PackRecords, storedAt } from "../state/pack_records.ts";
import { currentStamp, type Stamp, trustedStamp } from "../state/stamp.ts";
import { EarlierInodes } from "./earlier_inodes.ts";
import { Editions } from "./editions.ts";

/** What decides whether a file needs a copy. */
interface Judged {
  readonly info: InodeInfo;
  readonly verdict: Verdict | null;
  readonly stamp: Stamp | null;
}

/** Remembers what it has read: make one for each batch of work. */
export class Copies {
  private constructor(
    readonly records: PackRecords,
    /** Of all configured targets. */
    readonly names: readonly string[],
    /** Of the targets that this volume has labelled. Of two names for one place, only the first has it. */
    readonly ids: ReadonlyMap<string, string>,
    readonly editions: Editions,
    private readonly earlierInodes: EarlierInodes,
  ) {}

  static async of(archive: Archive): Promise<Copies> {
    const names = [...archive.targets.keys()], ids = new Map<string, string>();
    for (const [name, id] of await archive.home.targetIds(names)) {
      if (!ids.values().some((other) => other === id)) ids.set(name, id);
    }
    return new Copies(
      new PackRecords(archive),
      names,
      ids,
      new Editions(archive.id),
      new EarlierInodes(archive),
    );
  }

  on(name: string, record: PackRecord | null): Copy | undefined {
    return record?.copies.get(this.ids.get(name) ?? "");
  }

  isVerified(name: string, record: PackRecord | null): boolean {
    return this.on(name, record)?.state === "verified";
  }

  /** A restore has seen the pack there, and nobody has read it back since. */
  isUnread(name: string, record: PackRecord | null): boolean {
    return this.on(name, record) === undefined && record?.unread?.includes(name) === true;
  }

  /** Whether the pack has a copy there, or is to get one. */
  belongs(name: string, record: PackRecord): boolean {
    return record.targets.includes(name) || this.on(name, record) !== undefined;
  }

  packsOf({ pieces }: Stamp): Promise<(PackRecord | null)[]> {
    return Promise.all(pieces.map((piece) => this.records.get(piece.pack)));
  }

  /** The stamp whose checksums the file's present data must have, trusted or not. */
  async recordedStamp(info: InodeInfo): Promise<Stamp | null> {
    const stamp = currentStamp(info);
    if (stamp === null || trustedStamp(info) !== null) return stamp;
    return await this.#isOfEarlierInode(stamp, info) ? null : stamp;
  }

  /** Whether fsck has made the inode anew since the copy, so that the version is another one. */
  async #isOfEarlierInode({ pieces: [piece] }: Stamp, info: InodeInfo): Promise<boolean> {
    const copies = (await this.records.get(piece.pack))?.copies.values() ?? [];
    if ([...copies].some((copy) => storedAt(copy) < millisecondsOf(info.crtime))) return true;
    // The record may be lost too, or made anew, and a repaired copy is younger than its contents.
    return await this.earlierInodes.hasPiece(info, piece);
  }

  /**
   * Whether the file has to go into a new pack. That can be spared where its packs may get the
   * targets that it lacks (copy/added_targets.ts).
   */
  async needsPacking({ info, verdict, stamp }: Judged): Promise<boolean> {
    if (verdict?.copies.length === 0 || isUnlinked(info)) return false;
    if (verdict === null || stamp === null) return true;
    for (const { pack } of stamp.pieces) if (!await this.serves(pack, verdict.copies)) return true;
    return false;
  }

  /** Whether the pack has a good copy, and is on all of these targets or is to get there. */
  async serves(pack: string, names: readonly string[]): Promise<boolean> {
    const record = await this.records.get(pack);
    if (record === null || !names.every((name) => this.belongs(name, record))) return false;
    for (const name of this.ids.keys()) if (this.isVerified(name, record)) return true;
    return false;
  }
}
