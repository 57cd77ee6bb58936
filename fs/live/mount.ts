/**
 * A running mount, with a method for each ioctl that acts on the whole volume (interfaces §9). Long
 * lists are yielded in batches.
 */

import { INODE_GROUP_SIZE } from "../../format/constants.ts";
import { EOVERFLOW } from "../../format/errno.ts";
import * as ioc from "../../format/ioctl.ts";
import { QuotaRuleVal } from "../../format/items.ts";
import { addressOf, O_RDONLY } from "../sys/c_values.ts";
import { InodeOpener } from "./by_number.ts";
import { nullFor } from "../io/errors.ts";
import { Descriptor, type OpenOptions, openPath, type U64, U64_MAX } from "./descriptor.ts";
import type { LiveFile, VersionedRange } from "./file.ts";
import * as find from "./finding.ts";
import type { Position, WaitOp } from "./volume.ts";

const WAIT_BITS = {
  read: ioc.IOC_WAIT_OP_READ,
  write: ioc.IOC_WAIT_OP_WRITE,
  change_size: ioc.IOC_WAIT_OP_CHANGE_SIZE,
};
export type { WaitOp };
export const WAIT_OPS = Object.keys(WAIT_BITS) as readonly WaitOp[];

export interface Waiter {
  readonly ino: number;
  readonly iblock: number;
  readonly ops: readonly WaitOp[];
  /**
   * `uid` and `needsAll` are set only if `waiters` was called with `details`. `uid` is the user who
   * began to wait first, and `needsAll` says whether some waiter needs the whole file.
   */
  readonly uid?: number;
  readonly needsAll?: boolean;
}

/** Selects the waiters to fail, and their error. By default, selects all waiters for the file. */
export interface WaitFailure extends Partial<VersionedRange> {
  readonly ino: U64;
  /** A positive errno. */
  readonly errno: number;
  readonly ops?: readonly WaitOp[];
  /** Selects only this user's calls. Mounts that do not know this field select all users. */
  readonly uid?: number | undefined;
}

export interface StatfsMore {
  readonly fsid: bigint;
  readonly rid: bigint;
  readonly committedSeq: number;
  readonly totalMetaBlocks: number;
  readonly totalDataBlocks: number;
  readonly reservedMetaBlocks: number;
}

/** `meta` counts blocks of 64 KiB, and `data` blocks of 4 KiB. */
export interface DeviceBlocks<T = number> {
  meta: T;
  data: T;
}

/**
 * `path` can be any file or directory in the mount, but `openInode` works only if it is the root.
 */
export const openMount = async (path: string, options: OpenOptions = {}): Promise<LiveMount> =>
  new LiveMount(await openPath(path, options));

export class LiveMount extends Descriptor {
  #opener: InodeOpener | undefined;

  /**
   * Opens a file or directory by its inode number, with flags for open(2). ENOENT if there is none.
   */
  async openInode(ino: number, flags = O_RDONLY): Promise<LiveFile> {
    this.#opener ??= await InodeOpener.of(this);
    return this.#opener.open(ino, flags);
  }

  async statfsMore(): Promise<StatfsMore> {
    const st = ioc.IocStatfsMore.alloc();
    await this.ioctl(ioc.IOC_STATFS_MORE, [st.bytes]);
    const { fsid, rid, committedSeq, totalMetaBlocks, totalDataBlocks, reservedMetaBlocks } = st;
    return { fsid, rid, committedSeq, totalMetaBlocks, totalDataBlocks, reservedMetaBlocks };
  }

  /**
   * Returns each device's free blocks, summed over the allocators of the server and of all mounts,
   * as of the last commit.
   */
  async freeBlocks(): Promise<DeviceBlocks> {
    for (let nr = 1024;; nr *= 2) {
      const buffer = new Uint8Array(nr * ioc.IocAllocDetailEntry.SIZE);
      const arg = ioc.IocAllocDetail.alloc();
      arg.entriesPtr = addressOf(buffer);
      arg.entriesNr = BigInt(nr);
      const count = await this.ioctl(ioc.IOC_ALLOC_DETAIL, [arg.bytes, buffer]).catch(
        nullFor(EOVERFLOW),
      );
      if (count === null) continue;
      const free = { meta: 0, data: 0 };
      for (const { flags, blocks } of find.entriesOf(ioc.IocAllocDetailEntry, buffer, count)) {
        free[(flags & ioc.IOC_ALLOC_DETAIL_META) !== 0 ? "meta" : "data"] += blocks;
      }
      return free;
    }
  }

  /** Sets the devices' sizes, in blocks. 0 leaves a device unchanged. */
  async resizeDevices({ meta, data }: DeviceBlocks<U64>): Promise<void> {
    const arg = ioc.IocResizeDevices.alloc();
    arg.newTotalMetaBlocks = BigInt(meta);
    arg.newTotalDataBlocks = BigInt(data);
    await this.ioctl(ioc.IOC_RESIZE_DEVICES, [arg.bytes], "resize_devices ioctl");
  }

  /**
   * Yields inodes in the order of their last committed change, from `first` up to and including
   * `lastSeq`.
   */
  walk(
    index: find.InodeIndex,
    first: Position = { seq: 0, ino: 0 },
    lastSeq: U64 = U64_MAX,
  ): AsyncGenerator<Position[]> {
    return find.walk(this, index, first, lastSeq);
  }

  /**
   * Yields the inodes that the search index lists for the `srch` attribute `name`. The index stores
   * only hashes of names, so an inode that it lists may lack the attribute.
   */
  search(name: string): AsyncGenerator<number[]> {
    return find.search(this, name);
  }

  /** Yields the sums of `totl` attributes, starting at the name `first`. */
  totals(first: find.Total["name"] = [0n, 0n, 0n]): AsyncGenerator<find.Total[]> {
    return find.totals(this, first);
  }

  /** Yields the index of `indx` attributes from `first` to `last`, both inclusive. */
  xattrIndex(
    first = find.FIRST_ENTRY,
    last = find.LAST_ENTRY,
  ): AsyncGenerator<find.XattrIndexEntry[]> {
    return find.xattrIndex(this, first, last);
  }

  /** Yields the inode's paths, relative to the volume's root. */
  paths(ino: U64): AsyncGenerator<string[]> {
    return find.paths(this, ino);
  }

  referringEntries(ino: U64): AsyncGenerator<find.ReferringEntry[]> {
    return find.referringEntries(this, ino);
  }

  /** Returns the inode numbers that have items, from `start` to the end of its inode group. */
  async allocatedInos(start: U64): Promise<number[]> {
    const inos = new BigUint64Array(INODE_GROUP_SIZE), bytes = new Uint8Array(inos.buffer);
    const arg = ioc.IocGetAllocatedInos.alloc();
    arg.startIno = BigInt(start);
    arg.inosPtr = addressOf(bytes);
    arg.inosBytes = BigInt(bytes.length);
    const count = await this.ioctl(
      ioc.IOC_GET_ALLOCATED_INOS,
      [arg.bytes, bytes],
      "get_allocated_inos ioctl",
    );
    return Array.from(inos.subarray(0, count), Number);
  }

  /**
   * Yields the offline blocks that programs on this node are waiting for, after the given position.
   * `details` needs CAP_SYS_ADMIN, and fails with EINVAL on the kernel module's mounts and on our
   * older ones.
   */
  async *waiters(
    afterIno: U64 = 0,
    afterBlock: U64 = 0,
    { details = false } = {},
  ): AsyncGenerator<Waiter[]> {
    const arg = ioc.IocDataWaiting.alloc();
    if (details) arg.flags = ioc.IOC_DATA_WAITING_DETAILS;
    arg.entsNr = 256;
    const buffer = new Uint8Array(arg.entsNr * ioc.IocDataWaitingEntry.SIZE);
    arg.entsPtr = addressOf(buffer);
    for (;;) {
      [arg.afterIno, arg.afterIblock] = [BigInt(afterIno), BigInt(afterBlock)];
      const count = await this.ioctl(
        ioc.IOC_DATA_WAITING,
        [arg.bytes, buffer],
        "data_waiting ioctl",
      );
      if (count === 0) return;
      yield find.entriesOf(ioc.IocDataWaitingEntry, buffer, count).map((entry) => {
        const { ino, iblock, op, uid, needsAll } = entry;
        [afterIno, afterBlock] = [ino, iblock];
        const ops = WAIT_OPS.filter((name) => (op & WAIT_BITS[name]) !== 0);
        return { ino, iblock, ops, ...details && { uid, needsAll: needsAll !== 0 } };
      });
      // With `details`, the mount is one of ours. Those return a short batch only at the end of the
      // list, so no further call is needed.
      if (details && count < arg.entsNr) return;
    }
  }

  /**
   * Fails the selected waiters, and returns their number. ESTALE if this node is not using the
   * inode.
   */
  failWaiters(failure: WaitFailure): Promise<number> {
    const arg = ioc.IocDataWaitErr.alloc();
    arg.ino = BigInt(failure.ino);
    arg.dataVersion = failure.dataVersion ?? 0n;
    arg.offset = BigInt(failure.offset ?? 0);
    arg.count = BigInt(failure.length ?? U64_MAX - arg.offset);
    arg.op = BigInt((failure.ops ?? WAIT_OPS).reduce((bits, op) => bits | WAIT_BITS[op], 0));
    if (failure.uid !== undefined) arg.op |= ioc.IOC_WAIT_OF_USER | BigInt(failure.uid) << 32n;
    arg.err = BigInt(-failure.errno);
    return this.ioctl(ioc.IOC_DATA_WAIT_ERR, [arg.bytes], "data_wait_err ioctl");
  }

  /** Returns the rules in their stored order, which has no meaning. */
  async quotaRules(): Promise<QuotaRuleVal[]> {
    const arg = ioc.IocGetQuotaRules.alloc(), rules: QuotaRuleVal[] = [];
    arg.rulesNr = 1024n;
    for (;;) {
      const buffer = new Uint8Array(Number(arg.rulesNr) * QuotaRuleVal.SIZE);
      arg.rulesPtr = addressOf(buffer);
      const count = await this.ioctl(
        ioc.IOC_GET_QUOTA_RULES,
        [arg.bytes, buffer],
        "GET_QUOTA_RULES ioctl",
      );
      if (count === 0) return rules;
      rules.push(...find.entriesOf(QuotaRuleVal, buffer, count));
    }
  }

  async addQuotaRule(rule: QuotaRuleVal): Promise<void> {
    await this.ioctl(ioc.IOC_ADD_QUOTA_RULE, [rule.bytes], "MOD_QUOTA_RULE ioctl");
  }

  async deleteQuotaRule(rule: QuotaRuleVal): Promise<void> {
    await this.ioctl(ioc.IOC_DEL_QUOTA_RULE, [rule.bytes], "MOD_QUOTA_RULE ioctl");
  }
}
