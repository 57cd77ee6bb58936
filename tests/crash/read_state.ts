/** Everything that a mount shows, in the terms of the workload's model. */

import assert from "node:assert/strict";
import { getattr } from "../../fs/ops/attr.ts";
import { lookup, readlink } from "../../fs/ops/names.ts";
import { readdir } from "../../fs/ops/readdir.ts";
import { getXattr, listXattr } from "../../fs/ops/xattr.ts";
import type { LocalFs } from "../helpers/local_fs.ts";
import { readBytes } from "../helpers/read_bytes.ts";
import { type Kind, type Node, type State, TICK, utf8 } from "./workload.ts";

const text = (u: Uint8Array): string => new TextDecoder().decode(u);
const KINDS: Record<number, Kind> = { 0o04: "dir", 0o10: "file", 0o12: "link" };

/** What is there now, by inode number, and the number of the last operation that is in it. */
export async function readAll(m: LocalFs): Promise<{ tick: number; found: State }> {
  const found = new Map<number, Node>();
  const visit = async (ino: number): Promise<void> => {
    const { mode, nlink, size } = await m.run((op, fs) => {
      const { mode, nlink, size } = getattr(op, fs, ino);
      return { mode, nlink, size };
    });
    const kind = KINDS[mode >> 12]!;
    const entries = new Map<string, number>();
    if (kind === "dir") {
      await m.run((op, fs) => {
        entries.clear();
        readdir(op, fs, ino, 2, (child, _pos, _type, from, off, length) => {
          entries.set(text(from.subarray(off, off + length)), child);
          return true;
        });
      });
      for (const [name, child] of entries) {
        assert.equal(await m.run((op, fs) => lookup(op, fs, ino, utf8(name))), child);
        m.fs.refs.forget(child, 1);
      }
    }
    const target = kind === "link" ? text(await m.run((op, fs) => readlink(op, fs, ino))) : "";
    const xattrs = new Map<string, string>();
    const listed = text(await m.run((op, fs) => listXattr(op, fs, ino)));
    for (const x of [...listed.split("\0").slice(0, -1), "scoutfs.hide.srch.h"]) {
      const value = await m.run((op, fs) => getXattr(op, fs, ino, utf8(x)));
      if (value === null && !x.includes("hide")) throw new Error(`${x} is listed but absent`);
      if (value !== null) xattrs.set(x, text(value));
    }
    const bytes = kind === "file" ? await readFile(m, ino, size) : new Uint8Array(0);
    found.set(ino, { kind, ino, mode: mode & 0o7777, nlink, entries, xattrs, target, bytes });
    for (const child of entries.values()) if (!found.has(child)) await visit(child);
  };
  await visit(1);
  const root = found.get(1)!;
  const xattrs = new Map(root.xattrs);
  const tick = Number(xattrs.get(TICK) ?? 0);
  xattrs.delete(TICK);
  found.set(1, { ...root, xattrs });
  return { tick, found };
}

export async function readFile(m: LocalFs, ino: number, size: number): Promise<Uint8Array> {
  const caller = { uid: 0, gid: 0, pid: 0, umask: 0 };
  const bytes = await readBytes(m.fs, { ino, offset: 0, length: size, caller, id: 1 });
  assert.equal(bytes.length, size, `inode ${ino}: bytes to the end of the file`);
  return bytes;
}
