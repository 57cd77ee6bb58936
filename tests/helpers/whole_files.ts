/** Files in the root of a `LocalFs` that are made with their data, as an import makes them. */

import { ROOT_INO } from "../../format/constants.ts";
import { direntHash } from "../../format/hash.ts";
import { bytesOfText } from "../../format/text.ts";
import { ROOT_CALLER } from "../../fs/engine/caller.ts";
import { findEntry } from "../../fs/ops/entries.ts";
import { lockDirectory } from "../../fs/ops/names.ts";
import { makeWholeInode } from "../../fs/ops/whole_inode.ts";
import type { LocalFs } from "./local_fs.ts";
import { readBytes } from "./read_bytes.ts";

const TIME = { sec: 1, nsec: 0 }, REQUEST = { id: 1, caller: ROOT_CALLER };
const TIMES = { atime: TIME, mtime: TIME, ctime: TIME, crtime: TIME };

export async function makeFile(m: LocalFs, name: string, data: Uint8Array, uid = 0) {
  return await makeWholeInode(m.fs, {
    dir: ROOT_INO,
    name: bytesOfText(name),
    fields: { mode: 0o100644, uid, gid: 0, project: 0n, ...TIMES },
    rdev: 0,
    retention: false,
    size: data.length,
    data,
    dataVersion: 1n,
    target: new Uint8Array(0),
    xattrs: [],
  }, REQUEST);
}

/** Null: there is no such name. */
export async function contentsOf(m: LocalFs, text: string): Promise<Uint8Array | null> {
  const name = bytesOfText(text);
  const ino = await m.run((op, fs) =>
    findEntry(op, fs, lockDirectory(op, fs, ROOT_INO).lock, ROOT_INO, name, direntHash(name))?.ino
  );
  return ino === undefined
    ? null
    : await readBytes(m.fs, { ino, offset: 0, length: 2 << 20, ...REQUEST });
}
