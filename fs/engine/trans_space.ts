/**
 * Whether the open transaction (trans.ts) has the space that a hold asks for, and what is tried when
 * it has not (transactions-and-logs §11.4).
 *
 * Invariants:
 * - A hold is only given when the metadata lists can take what the commit will write (`Room`).
 * - An operation gets ENOSPC only after it has waited for a commit.
 */

import { E2BIG } from "../../format/errno.ts";
import type { LogTrees } from "../../format/log_trees.ts";
import { CMD_STATFS, NetStatfs } from "../../format/wire.ts";
import { sleep, type Timers } from "../io/env.ts";
import { errnoError, NoDataSpaceError, noSpace } from "../io/errors.ts";
import type { ServerLink } from "../io/link.ts";
import type { DataAllocator } from "../trees/data_alloc.ts";
import type { AllocTree } from "../trees/meta_alloc.ts";
import type { ItemCache } from "./item_cache.ts";
import type { HoldOptions, Op } from "./op.ts";
import type { Room } from "./trans_room.ts";

const DEFAULT_ITEMS = 64;
/** Data space below which the server is asked for more (256 MiB), transactions-and-logs §11.4. */
export const DATA_REFILL_BLOCKS = 65536;
/**
 * Waits for space that other mounts give back: the first, and the last, each twice the one before.
 */
const SHARE_FIRST_MS = 20;
const SHARE_LAST_MS = 640;

export interface SpaceEnv {
  readonly clock: Timers;
  readonly link: ServerLink;
  readonly items: ItemCache;
  readonly limits: { readonly dirtyItemBytes: number };
}

/** What exists while a transaction does. */
export interface Opened {
  /** The received value, kept up to date in place; becomes the commit's message. */
  readonly lt: LogTrees;
  readonly tree: AllocTree;
  readonly data: DataAllocator;
  readonly room: Room;
}

interface Transaction {
  opened(): Opened;
  isEmpty(): boolean;
  commit(): Promise<void>;
}

export class TransSpace {
  /** What may free space when there is none: resolves when pending deletions are done. */
  drain: (() => Promise<void>) | null = null;
  #reclaiming: Promise<void> | null = null;

  constructor(private readonly env: SpaceEnv, private readonly trans: Transaction) {}

  /** Gather: suspends until the hold fits beside so many unwritten search entries; ENOSPC. */
  reserve(op: Op, options: HoldOptions, srchEntries: number): void {
    const { lt, data, room } = this.trans.opened();
    const { allocating } = options;
    if (allocating && lt.metaAvail.isLow) this.#noSpace(op, allocating);
    if (!room.suffices(options.items ?? DEFAULT_ITEMS, srchEntries, data.finishCost)) {
      if (this.trans.isEmpty()) this.#noSpace(op, allocating);
      op.waitPinned(this.trans.commit());
    }
    if (this.env.items.dirtyBytes > this.env.limits.dirtyItemBytes) {
      op.waitPinned(this.trans.commit());
    }
    const blocks = options.dataBlocks ?? 0;
    if (blocks > 0) this.#reserveData(op, blocks, options);
  }

  #reserveData(op: Op, blocks: number, options: HoldOptions): void {
    const { allocating, fewerDataBlocks } = options;
    const { lt, data } = this.trans.opened();
    const low = lt.dataAvail.isLow;
    // On small devices the server's refills are small too.
    const refill = Math.min(DATA_REFILL_BLOCKS, Math.floor(data.availableAtOpen / 4));
    if (data.available < refill && !low && data.used) op.waitPinned(this.trans.commit());
    switch (data.reserve(blocks, options.dataAfter)) {
      case "ok":
        return;
      case "scattered":
        if (fewerDataBlocks === true) return;
        throw errnoError(E2BIG);
      case "room":
        if (this.trans.isEmpty()) this.#noSpace(op, allocating);
        op.waitPinned(this.trans.commit());
        break;
      case "empty": {
        // ENOBUFS of the specification: what was freed, or the server's pool, comes with a commit.
        const tried = op.once("data", () => ({ committed: !data.used }));
        if (!tried.committed) {
          tried.committed = true;
          op.waitPinned(this.trans.commit());
        }
        if (fewerDataBlocks === true && data.reserved > 0) return;
        this.#noSpace(op, allocating, true);
      }
    }
  }

  /**
   * ENOSPC, but only after a commit had its chance to free space, and for allocating operations
   * also the pending deletions, which are themselves of the other kind, and other mounts.
   */
  #noSpace(op: Op, allocating: boolean, ofData = false): never {
    const tried = op.once("space", () => ({ waited: false }));
    if (tried.waited) throw ofData ? new NoDataSpaceError() : noSpace();
    tried.waited = true;
    if (allocating) op.wait(this.#reclaimSpace(ofData));
    op.waitPinned(this.trans.commit());
  }

  #reclaimSpace(ofData: boolean): Promise<void> {
    this.#reclaiming ??= (async () => {
      if (this.drain !== null) await this.drain();
      await this.trans.commit();
      if (ofData) await this.#awaitShare();
    })().finally(() => this.#reclaiming = null);
    return this.#reclaiming;
  }

  /**
   * The server has asked other mounts to give back some of the data space that was handed out to
   * them; it comes with one of the next transactions.
   */
  async #awaitShare(): Promise<void> {
    const { clock, link } = this.env;
    for (let ms = SHARE_FIRST_MS; ms <= SHARE_LAST_MS; ms *= 2) {
      if (this.trans.opened().data.available > 0) return;
      const volume = NetStatfs.at(await link.request(CMD_STATFS, new Uint8Array(0)));
      if (volume.freeDataBlocks === 0) return;
      await sleep(clock, ms);
      await this.trans.commit();
    }
  }
}
