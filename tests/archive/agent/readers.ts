/** Programs that read files of a model volume, and wait for offline data as they would on a mount. */

import assert from "node:assert/strict";
import { Buffer } from "node:buffer";
import { EINTR } from "../../../format/errno.ts";
import { BLOCK, OFFLINE, type Reader } from "../model/disk.ts";
import type { Site } from "../model/site.ts";

const LOOK_MS = 5;
const PATIENCE_MS = 24 * 3_600_000;

export interface KnownFile {
  readonly ino: number;
  readonly data: Uint8Array;
}

/**
 * One call, which needs all of its blocks at once. Returns 0 when it has got the right bytes, or the
 * errno that ended its wait.
 */
export async function readAt(
  site: Site,
  { ino, data }: KnownFile,
  offset: number,
  { length = 1, uid = 1000, reading = site.disk.reading } = {},
): Promise<number> {
  for (const began = site.now;;) {
    const { blocks } = site.disk.get(ino), end = Math.min(offset + length, data.length);
    let at = offset - offset % BLOCK;
    while (at < end && blocks.get(at / BLOCK) !== OFFLINE) at += BLOCK;
    if (at >= end) break;
    const reader: Reader = { ino, offset: at, uid };
    for (reading.add(reader); reading.has(reader); await site.sleep(LOOK_MS)) {
      assert.ok(site.now - began < PATIENCE_MS, `byte ${at} of inode ${ino} never came`);
      if (site.disk.get(ino).blocks.get(at / BLOCK) !== OFFLINE) reading.delete(reader);
    }
    if (reader.errno !== undefined) return reader.errno;
  }
  const wanted = data.subarray(offset, offset + length);
  assert.ok(Buffer.compare(site.disk.read(ino, offset, length), wanted) === 0, `byte ${offset}`);
  return 0;
}

/** From end to end, in calls that cross the borders of blocks. Returns as `readAt`. */
export async function readAll(
  site: Site,
  file: KnownFile,
  options: Parameters<typeof readAt>[3] = {},
): Promise<number> {
  const { length = BLOCK + 1000 } = options;
  for (let offset = 0; offset < file.data.length; offset += length) {
    const errno = await readAt(site, file, offset, { ...options, length });
    if (errno !== 0) return errno;
  }
  return 0;
}

/**
 * The wait of a write, which needs the whole file online, or of a truncation, which needs the bytes
 * before `truncatesTo`. The file is not changed. Returns 0, the errno that ended the wait, or EINTR if
 * `isOver` ended it.
 */
export async function waitToChange(
  site: Site,
  { ino, data }: KnownFile,
  { truncatesTo = Infinity, reading = site.disk.reading, isOver = (): boolean => false } = {},
): Promise<number> {
  const op = truncatesTo < Infinity ? "change_size" : "write";
  const end = Math.min(truncatesTo, data.length);
  const isOffline = (at: number) => site.disk.get(ino).blocks.get(at / BLOCK) === OFFLINE;
  const caller = { ino, offset: 0, uid: 1000, op, errno: 0 } satisfies Reader;
  const open = new Set(op === "write" ? [ino] : []);
  site.disk.writers.add(open);
  for (; caller.errno === 0 && !isOver(); await site.sleep(LOOK_MS)) {
    if (!isOffline(caller.offset)) {
      for (caller.offset = 0; caller.offset < end && !isOffline(caller.offset);) {
        caller.offset += BLOCK;
      }
    }
    if (caller.offset >= end) break;
    reading.add(caller);
  }
  reading.delete(caller);
  site.disk.writers.delete(open);
  return caller.errno || (caller.offset < end ? EINTR : 0);
}
