/** Files whose data goes out to an archive and comes back, on a mount in memory, through ioctls. */

import assert from "node:assert/strict";
import {
  IOC_GET_ATTR_X,
  IOC_MOVE_BLOCKS,
  IOC_PUNCH_OFFLINE,
  IOC_RELEASE,
  IOC_SET_ATTR_X,
  IOC_STAGE,
  IocInodeAttrX,
  IocMoveBlocks,
  IocPunchOffline,
  IocRelease,
  IocStage,
} from "../../format/ioctl.ts";
import { EBADF } from "../../format/errno.ts";
import { Inode } from "../../format/items.ts";
import { errnoError } from "../../fs/io/errors.ts";
import type { IoctlRequest } from "../../fs/ioctl/table.ts";
import { read, write } from "../../fs/ops/data.ts";
import { getattr } from "../../fs/ops/attr.ts";
import { fiemap } from "../../fs/ops/seek.ts";
import { allocPools } from "../../fs/ops/statfs.ts";
import { truncate } from "../../fs/ops/truncate.ts";
import { ReadParts } from "../../fs/engine/read_parts.ts";
import { type Bench, bench, FakeMemory, make, root } from "./ioctl_bench.ts";
import type { LocalFs } from "./local_fs.ts";

export const BLOCK = 4096;
const O_RDWR = 2;
const S_IFREG = 0o100000;
type How = Partial<IoctlRequest>;

/** Calls that take plain numbers, on one mount. */
export class ArchiveBench {
  #id = 1000;
  private constructor(readonly b: Bench) {}

  /** Descriptors are inode numbers; negative ones are bad. */
  static async make(fmtVers = 2): Promise<ArchiveBench> {
    const inodeOf = (_pid: number, fd: number) =>
      fd < 0 ? Promise.reject(errnoError(EBADF)) : Promise.resolve(fd);
    return new ArchiveBench(await bench(fmtVers, { callerFiles: { inodeOf } }));
  }

  get m(): LocalFs {
    return this.b.m;
  }

  file(name: string): Promise<number> {
    return make(this.m, 1, name, S_IFREG | 0o644);
  }

  /** Block `i` of the data begins with `i + seed`. */
  static pattern(blocks: number, seed = 1): Uint8Array {
    const data = new Uint8Array(blocks * BLOCK);
    for (let i = 0; i < blocks; i++) data.fill((i + seed) & 0xff, i * BLOCK, (i + 1) * BLOCK);
    return data;
  }

  async write(ino: number, data: Uint8Array, offset = 0): Promise<void> {
    await write(this.m.fs, {
      ino,
      offset,
      data,
      append: false,
      direct: false,
      sync: false,
      killSuidgid: false,
      pageWrite: false,
      caller: root,
      id: this.#id++,
    });
  }

  /** Frees what was preallocated behind the end. */
  async trim(ino: number): Promise<void> {
    await truncate(this.m.fs, ino, (await this.inode(ino)).size, root, this.#id++);
  }

  /** What a reader gets; waits for offline data. */
  async read(ino: number, offset: number, length: number, id = this.#id++): Promise<Uint8Array> {
    const parts = new ReadParts();
    const memory = new Uint8Array(Math.ceil(length / BLOCK) * BLOCK);
    const rq = { ino, offset, length, caller: root, id };
    const copy = (length: number): Uint8Array => {
      const out = new Uint8Array(length);
      parts.copyTo(out, 0);
      return out;
    };
    const n = read(this.m.fs, rq, parts, () => memory);
    return typeof n === "number" ? copy(n) : copy(await n);
  }

  /** The inode's fields now, as a copy. */
  async inode(ino: number): Promise<Inode> {
    return await this.m.run((op, fs) => Inode.at(getattr(op, fs, ino).bytes.slice()));
  }

  async version(ino: number): Promise<bigint> {
    return (await this.inode(ino)).dataVersionBig;
  }

  /** `FIRST-LAST` of each extent: `o` offline, `u` unwritten, nothing for data. */
  async extents(ino: number): Promise<string> {
    const found = await this.m.run((op, fs) => fiemap(op, fs, ino, 0, 2 ** 52, 10_000));
    return found.map((e) => {
      const first = e.logical / BLOCK, last = first + e.length / BLOCK - 1;
      const kind = (e.flags & 2) !== 0 ? "o" : (e.flags & 0x800) !== 0 ? "u" : "";
      return `${first === last ? first : `${first}-${last}`}${kind}`;
    }).join(" ");
  }

  /** Blocks of the data device that the last commit left free. */
  async freeDataBlocks(): Promise<number> {
    return (await allocPools(this.m.fs)).reduce(
      (sum, pool) => pool.meta ? sum : sum + pool.blocks,
      0,
    );
  }

  release(ino: number, offset: bigint | number, length: bigint | number, v: bigint, how: How = {}) {
    const arg = IocRelease.alloc();
    arg.offset = BigInt(offset);
    arg.length = BigInt(length);
    arg.dataVersion = v;
    return this.b.call(IOC_RELEASE, arg.bytes, { ino, openFlags: O_RDWR, ...how });
  }

  stage(ino: number, offset: number, data: Uint8Array, v: bigint, how: How = {}) {
    assert.ok(data.length <= this.b.memory.bytes.length);
    this.b.memory.bytes.set(data);
    const arg = IocStage.alloc();
    arg.dataVersion = v;
    arg.bufPtr = FakeMemory.BASE;
    arg.offset = BigInt(offset);
    arg.length = data.length;
    return this.b.call(IOC_STAGE, arg.bytes, { ino, openFlags: O_RDWR, ...how });
  }

  punch(ino: number, offset: number | bigint, len: number | bigint, v: bigint, how: How = {}) {
    const arg = IocPunchOffline.alloc();
    arg.offset = BigInt(offset);
    arg.len = BigInt(len);
    arg.dataVersion = v;
    return this.b.call(IOC_PUNCH_OFFLINE, arg.bytes, { ino, openFlags: O_RDWR, ...how });
  }

  /** Moves `len` bytes; `stage` is the target's version when it is to be staged. */
  move(
    from: number,
    fromOff: number | bigint,
    len: number | bigint,
    to: number,
    toOff: number | bigint,
    stage: bigint | null = null,
    how: How = {},
  ) {
    const arg = IocMoveBlocks.alloc();
    arg.fromFd = BigInt(from);
    arg.fromOff = BigInt(fromOff);
    arg.len = BigInt(len);
    arg.toOff = BigInt(toOff);
    if (stage !== null) {
      arg.dataVersion = stage;
      arg.flags = 1n;
    }
    return this.b.call(IOC_MOVE_BLOCKS, arg.bytes, { ino: to, openFlags: O_RDWR, ...how });
  }

  /** SET_ATTR_X with the fields that `fill` puts in. */
  setAttrX(ino: number, mask: number, fill: (a: IocInodeAttrX) => void, how: How = {}) {
    const arg = IocInodeAttrX.alloc();
    arg.xMask = BigInt(mask);
    fill(arg);
    return this.b.call(IOC_SET_ATTR_X, arg.bytes, { ino, ...how });
  }

  async getAttrX(ino: number, mask: number): Promise<IocInodeAttrX> {
    const arg = IocInodeAttrX.alloc();
    arg.xMask = BigInt(mask);
    await this.b.call(IOC_GET_ATTR_X, arg.bytes, { ino });
    return IocInodeAttrX.at(this.b.memory.bytes.slice(60000, 60000 + IocInodeAttrX.SIZE));
  }
}
