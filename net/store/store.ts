/**
 * The store, which holds the server's persistent state (transactions-and-logs §13–20, §23). A
 * starting server opens it with `openServerStore`. The work is divided among these files:
 *
 *   commands.ts         the handler of each command
 *   transaction.ts      changes, commits, space              §13, §14
 *   reserve.ts          how much to hand out and reserve     §13.4, §25
 *   log_trees.ts        transactions of clients              §15.2, §15.3, §16.3
 *   data_shares.ts      sharing the free data space          §15.2
 *   zones.ts            zones of the data device             §5.4
 *   merge_start.ts      when log trees are merged            §16
 *   merge.ts, merge_items.ts   merging log trees             §17
 *   merge_end.ts        removing merged log trees            §17.6
 *   trim.ts             freeing parts of log trees early, when space is short
 *   freeing.ts          freeing merged log trees             §19
 *   discards.ts         discarding free blocks (TRIM)
 *   srch.ts             compaction of search files           §20
 *   mounted_clients.ts, reclaim.ts   listing mounts, and reclaiming those that have ended
 *   small_requests.ts   the simple requests                  §15
 */

import type { InetAddr } from "../../format/block.ts";
import { EINVAL, EIO, ENOLINK } from "../../format/errno.ts";
import { CMD_TRIM, NetTrim } from "../../format/wire.ts";
import type { Device } from "../../fs/io/device.ts";
import { asCorrupt, CorruptError, errnoOf, FsError } from "../../fs/io/errors.ts";
import { requestRule } from "../requests.ts";
import type { MountedClient, ServerStore } from "./interface.ts";
import { StoreCore, type StoreOptions } from "./transaction.ts";
import { STORE_COMMANDS, type TableCommand } from "./commands.ts";
import { Discards } from "./discards.ts";
import { freeMerged, hasMergedTrees } from "./freeing.ts";
import { MergeStart } from "./merge_start.ts";
import {
  insertMountedClient,
  isMountedClient,
  mountedClients,
  orphanRids,
  reclaim,
} from "./reclaim.ts";
import { COUNTER_END } from "../../format/raw.ts";

export type { MountedClient, ServerStore } from "./interface.ts";
export type { StoreOptions } from "./transaction.ts";

/**
 * Opens the server's state on the metadata device. `superBuf` holds the 4 KiB super block, and is
 * copied. The caller must have read it after fencing the former servers (cluster §15.2 step 3), and
 * must have verified it (transactions-and-logs §3.6). Throws CorruptError or DeviceError.
 */
export function openServerStore(
  dev: Device,
  superBuf: Uint8Array,
  options: StoreOptions,
): ServerStore {
  try {
    return new Store(new StoreCore(dev, superBuf, options));
  } catch (e) {
    throw asCorrupt(e, "the server's structures");
  }
}

/**
 * How far the counter jumps when the server starts, if mounts may still hold locks. The former
 * server may have numbered lock grants (write_seqs) after its last commit, so the stored counter
 * can be too low. The new server learns these numbers only when the mounts report their locks, and
 * the jump keeps its own numbers above them until then (transactions-and-logs §7 Note).
 */
const COUNTER_GAP = 2 ** 20;

class Store implements ServerStore {
  readonly fsid: bigint;
  readonly fmtVers: number;
  /** Whether merged log trees are being freed. `#freeAgain` is set if more arrive meanwhile. */
  #freeing = false;
  #freeAgain = false;
  readonly #discards: Discards;

  constructor(private readonly core: StoreCore) {
    this.#discards = new Discards(core);
    core.watcher = new MergeStart(core);
    core.mergeEnded = () => this.#free();
    const { dirty } = core;
    this.fsid = dirty.hdr.fsid;
    this.fmtVers = dirty.fmtVers;
    core.forEachLogTrees((lt) => core.counterRaise(lt.maxItemSeq));
    core.mountedCount = this.mountedClients().length;
    if (core.mountedCount > 0) core.counterRaise(core.counter + COUNTER_GAP);
    if (core.counter >= COUNTER_END) {
      throw new CorruptError(`no volume has reached the sequence number ${core.counter}`);
    }
  }

  get hasCommitFailed(): boolean {
    return this.core.hasCommitFailed;
  }
  get reservedMetaBlocks(): number {
    return this.core.metaPolicy.reserved;
  }

  async start(): Promise<void> {
    await Promise.all(orphanRids(this.core).map((rid) => this.reclaim(rid)));
    this.#free();
  }

  /**
   * Frees merged log trees in the background. After an error, the remaining trees are freed when
   * the next merge ends.
   */
  #free(): void {
    this.#freeAgain = this.#freeing;
    if (this.#freeing) return;
    this.#freeing = true;
    this.#freeAll().finally(() => {
      this.#freeing = false;
      if (this.#freeAgain) this.#free();
    });
  }

  async #freeAll(): Promise<void> {
    const { core } = this;
    try {
      if (hasMergedTrees(core)) await core.run(freeMerged(core));
    } catch (e) {
      if (errnoOf(e) !== ENOLINK) core.options.log?.(`merged log trees are not freed yet: ${e}`);
    }
  }

  async stop(): Promise<void> {
    await this.core.stop();
    await this.#discards.idle();
  }

  counterNext(): number {
    return this.core.counterNext();
  }

  counterRaise(n: number): void {
    this.core.counterRaise(n);
  }

  mountedClients(): MountedClient[] {
    return mountedClients(this.core, this.core.stable.mountedClients);
  }

  isMountedClient(rid: bigint): boolean {
    return isMountedClient(this.core, this.core.stable.mountedClients, rid);
  }

  insertMountedClient(rid: bigint, addr: InetAddr, quorum: boolean): Promise<void> {
    return this.core.run(insertMountedClient(this.core, rid, addr, quorum));
  }

  get openSlots(): readonly number[] {
    return this.core.dirty.qconf.openSlots();
  }

  fillSlot(nr: number, addr: number, port: number): Promise<void> {
    return this.core.run(() => {
      this.core.dirty.qconf.slots(nr).addr.setIpv4(addr, port);
      return true;
    });
  }

  reclaim(rid: bigint): Promise<void> {
    return this.core.run(reclaim(this.core, rid));
  }

  async request(cmd: number, rid: bigint, payload: Uint8Array): Promise<Uint8Array> {
    const rule = requestRule(cmd);
    if (rule?.servedBy !== "store") throw new FsError(EIO, `command ${cmd} is not the store's`);
    if (payload.length !== rule.request) {
      throw new FsError(EINVAL, `payload of ${payload.length} bytes instead of ${rule.request}`);
    }
    try {
      if (cmd === CMD_TRIM) return await this.#discards.serve(NetTrim.at(payload.slice()));
      return await STORE_COMMANDS[cmd as TableCommand](this.core, rid, payload.slice());
    } catch (e) {
      throw asCorrupt(e, "the server's structures");
    }
  }
}
