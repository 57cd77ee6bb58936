/**
 * Checks that the open transaction (trans.ts) has the space that a hold asks for, and tries to get
 * more if it has not (transactions-and-logs §11.4).
 *
 * Invariants:
 * - A hold is granted only if the metadata lists have room for what the commit will write (`Room`).
 * - An operation gets ENOSPC only after it has waited for a commit.
 */

import { dataRefillBelow } from "../../format/constants.ts";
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
/**
 * The first wait for other mounts to give back data space. Each further wait is twice as long as
 * the one before.
 */
const SHARE_FIRST_MS = 20;
/** The last and longest wait for other mounts to give back data space. */
const SHARE_LAST_MS = 640;

export interface SpaceEnv {
  readonly clock: Timers;
  readonly link: ServerLink;
  readonly items: ItemCache;
  readonly limits: { readonly dirtyItemBytes: number };
  readonly options: { readonly serverDataFillTarget: number };
}

/** The state of one open transaction. */
export interface Opened {
  /**
   * The server's reply to GET_LOG_TREES. It is updated in place, and sent back as the commit's
   * message.
   */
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
  /** Called when space runs out. Waits a limited time for pending deletions to free some. */
  drain: (() => Promise<void>) | null = null;
  #reclaiming: Promise<void> | null = null;

  constructor(private readonly env: SpaceEnv, private readonly trans: Transaction) {}

  /**
   * Reserves the space for an operation's hold, and suspends the operation if it has to wait for
   * space. `srchEntries` is the number of search entries that the commit must write. Throws ENOSPC
   * or E2BIG.
   */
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
    // Lower the threshold on small devices, where the server hands out less space at a time.
    const usual = dataRefillBelow(this.env.options.serverDataFillTarget);
    const refill = Math.min(usual, Math.floor(data.availableAtOpen / 4));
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
        // The data pool is empty, which the specification calls ENOBUFS. If this transaction has
        // allocated or freed data blocks, commit once. That makes freed blocks reusable, and gets
        // more from the server.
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
   * Suspends the operation once for a commit, which may free space, and throws ENOSPC the next
   * time. An allocating operation also waits for pending deletions, and with `ofData` for data
   * space from other mounts. Deletions cannot wait for themselves here, since their holds are not
   * allocating.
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
   * Waits for data space that the server has asked other mounts to give back. The space arrives
   * with one of the next transactions, so this commits repeatedly.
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
