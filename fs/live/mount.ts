/** A running mount: the ioctls about the whole volume (interfaces §9). Lists come in batches. */

import { INODE_GROUP_SIZE } from "../../format/constants.ts";
import { EOVERFLOW } from "../../format/errno.ts";
import * as ioc from "../../format/ioctl.ts";
import { QuotaRuleVal } from "../../format/items.ts";
import { addressOf, O_RDONLY } from "../sys/libc.ts";
import { InodeOpener } from "./by_number.ts";
import {
  Descriptor,
  nullFor,
  type OpenOptions,
  openPath,
  type U64,
  U64_MAX,
} from "./descriptor.ts";
import type { LiveFile, VersionedRange } from "./file.ts";
import * as find from "./finding.ts";
import type { Position } from "./volume.ts";

const WAIT_BITS = {
  read: ioc.IOC_WAIT_OP_READ,
  write: ioc.IOC_WAIT_OP_WRITE,
  change_size: ioc.IOC_WAIT_OP_CHANGE_SIZE,
};
export type WaitOp = keyof typeof WAIT_BITS;
export const WAIT_OPS = Object.keys(WAIT_BITS) as readonly WaitOp[];

export interface Waiter {
  readonly ino: number;
  readonly iblock: number;
  readonly ops: readonly WaitOp[];
  /** Only with `details`: the user who came first, and whether one needs the whole file. */
  readonly uid?: number;
  readonly needsAll?: boolean;
}

/** By default of all that wait for the file. */
export interface WaitFailure extends Partial<VersionedRange> {
  readonly ino: U64;
  /** Positive. */
  readonly errno: number;
  readonly ops?: readonly WaitOp[];
}

export interface StatfsMore {
  readonly fsid: bigint;
  readonly rid: bigint;
  readonly committedSeq: number;
  readonly totalMetaBlocks: number;
  readonly totalDataBlocks: number;
  readonly reservedMetaBlocks: number;
}

/** Blocks of 64 KiB and of 4 KiB. */
export interface DeviceBlocks<T = number> {
  meta: T;
  data: T;
}

/** `path` is any file or directory of the mount; `openInode` needs its root. */
export const openMount = async (path: string, options: OpenOptions = {}): Promise<LiveMount> =>
  new LiveMount(await openPath(path, options));

export class LiveMount extends Descriptor {
  #opener: InodeOpener | undefined;

  /** A file or directory by its number, with flags of open(2). ENOENT if there is none. */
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

  /** The sums of all pools, as committed. */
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

  /** New totals; 0 leaves a device alone. */
  async resizeDevices({ meta, data }: DeviceBlocks<U64>): Promise<void> {
    const arg = ioc.IocResizeDevices.alloc();
    arg.newTotalMetaBlocks = BigInt(meta);
    arg.newTotalDataBlocks = BigInt(data);
    await this.ioctl(ioc.IOC_RESIZE_DEVICES, [arg.bytes], "resize_devices ioctl");
  }

  /** Inodes by their last committed change, from `first` up to and with `lastSeq`. */
  walk(
    index: find.InodeIndex,
    first: Position = { seq: 0, ino: 0 },
    lastSeq: U64 = U64_MAX,
  ): AsyncGenerator<Position[]> {
    return find.walk(this, index, first, lastSeq);
  }

  /** Inodes that probably have a `srch` attribute. */
  search(name: string): AsyncGenerator<number[]> {
    return find.search(this, name);
  }

  /** Sums of `totl` attributes. */
  totals(first: find.Total["name"] = [0n, 0n, 0n]): AsyncGenerator<find.Total[]> {
    return find.totals(this, first);
  }

  /** Inodes by their `indx` attributes, both ends included. */
  xattrIndex(
    first = find.FIRST_ENTRY,
    last = find.LAST_ENTRY,
  ): AsyncGenerator<find.XattrIndexEntry[]> {
    return find.xattrIndex(this, first, last);
  }

  /** Below the volume's root. */
  paths(ino: U64): AsyncGenerator<string[]> {
    return find.paths(this, ino);
  }

  referringEntries(ino: U64): AsyncGenerator<find.ReferringEntry[]> {
    return find.referringEntries(this, ino);
  }

  /** The numbers that own items, from `start` to the end of its group. */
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
   * The offline blocks that programs on this node wait for, after a position. `details` needs
   * CAP_SYS_ADMIN, and is EINVAL on the kernel module's mounts and those of our older versions.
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
      // Our mounts fill the buffer if they can.
      if (details && count < arg.entsNr) return;
    }
  }

  /** Returns how many failed. ESTALE if this node does not use the inode. */
  failWaiters(failure: WaitFailure): Promise<number> {
    const arg = ioc.IocDataWaitErr.alloc();
    arg.ino = BigInt(failure.ino);
    arg.dataVersion = failure.dataVersion ?? 0n;
    arg.offset = BigInt(failure.offset ?? 0);
    arg.count = BigInt(failure.length ?? U64_MAX - arg.offset);
    arg.op = BigInt((failure.ops ?? WAIT_OPS).reduce((bits, op) => bits | WAIT_BITS[op], 0));
    arg.err = BigInt(-failure.errno);
    return this.ioctl(ioc.IOC_DATA_WAIT_ERR, [arg.bytes], "data_wait_err ioctl");
  }

  /** In the order of the volume, which says nothing. */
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
