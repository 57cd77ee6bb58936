/**
 * The private ioctls (interfaces §9) on a mount in memory, the caller's memory being a plain buffer.
 */

import assert from "node:assert/strict";
import { EFAULT } from "../../format/errno.ts";
import type { Caller } from "../../fs/engine/caller.ts";
import type { FsParts } from "../../fs/engine/fs.ts";
import type { CallerMemory } from "../../fs/io/caller_memory.ts";
import { errnoError, errnoOf } from "../../fs/io/errors.ts";
import { ioctl, type IoctlReply, type IoctlRequest } from "../../fs/ioctl/table.ts";
import { create } from "../../fs/ops/names.ts";
import type { LocalCluster } from "./local_cluster.ts";
import { LocalFs, newLocalFs } from "./local_fs.ts";

export const root: Caller = { uid: 0, gid: 0, pid: 77, umask: 0o022 };
export const user: Caller = { uid: 1000, gid: 1000, pid: 77, umask: 0o022 };
export const text = (s: string) => new TextEncoder().encode(s);

/** 64 KiB of a process, at address 0x10000. */
export class FakeMemory implements CallerMemory {
  static readonly BASE = 0x10000n;
  readonly bytes = new Uint8Array(65536);
  #window(addr: bigint, length: number): Uint8Array {
    const at = Number(addr - FakeMemory.BASE);
    if (length > 0 && (at < 0 || at + length > this.bytes.length)) throw errnoError(EFAULT);
    return this.bytes.subarray(at, at + length);
  }
  read(_pid: number, addr: bigint, buf: Uint8Array): void {
    buf.set(this.#window(addr, buf.length));
  }
  write(_pid: number, addr: bigint, buf: Uint8Array): void {
    this.#window(addr, buf.length).set(buf);
  }
}

export interface Bench {
  m: LocalFs;
  memory: FakeMemory;
  call(cmd: number, input: Uint8Array, how?: Partial<IoctlRequest>): Promise<IoctlReply>;
}

export async function bench(fmtVers = 2, parts: Partial<FsParts> = {}): Promise<Bench> {
  const memory = new FakeMemory();
  return benchOn(await newLocalFs({ fmtVers, parts: { callerMemory: memory, ...parts } }), memory);
}

/** On a further mount of `cluster`. */
export async function anotherBench(cluster: LocalCluster): Promise<Bench> {
  const memory = new FakeMemory();
  return benchOn(await LocalFs.mount(cluster, { parts: { callerMemory: memory } }), memory);
}

function benchOn(m: LocalFs, memory: FakeMemory): Bench {
  return {
    m,
    memory,
    call: async (cmd, input, how = {}) =>
      await ioctl(m.fs, {
        ino: 1,
        cmd,
        arg: FakeMemory.BASE + 60000n,
        input,
        openFlags: 0,
        readOnly: false,
        syncArrives: false,
        caller: root,
        id: 1,
        dropCached: () => {},
        inodes: { addAccessTime() {}, writeOut: () => null, releasing: (_, release) => release() },
        takeBuffer: (bytes) => m.fs.data.allocBuffer(Math.ceil(bytes / 4096) * 4096),
        ...how,
      }),
  };
}

export async function make(m: LocalFs, dir: number, name: string, mode: number): Promise<number> {
  return await m.run((op, fs) => create(op, fs, dir, text(name), mode, 0), root);
}

export const fails = async (p: Promise<unknown>, errno: number) => {
  await assert.rejects(p, (e) => errnoOf(e) === errno);
};
