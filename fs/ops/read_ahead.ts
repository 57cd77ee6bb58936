/** Reading file data ahead of a stream (fs/engine/read_streams.ts), across the file's extents. */

import { SM_SIZE } from "../../format/constants.ts";
import { LOCK_READ } from "../../format/wire.ts";
import type { Fs } from "../engine/fs.ts";
import type { Op } from "../engine/op.ts";
import type { Stream } from "../engine/read_streams.ts";
import { FsError } from "../io/errors.ts";
import { nextExtent } from "./extent_items.ts";
import { isOnline } from "./extents.ts";
import { blocksOf, getFile } from "./file.ts";

/** Blocks of one read: 1 MiB, so that the first is there soon. */
const PIECE_BLOCKS = 256;
/** Reads that one call begins at most. */
const MAX_PIECES = 128;

/** A read of the file was made or, with `waits`, begun. Nobody waits for what this does. */
export function readAhead(
  fs: Fs,
  ino: number,
  offset: number,
  length: number,
  waits: boolean,
): void {
  if (fs.dataCache.readsDirectly) return;
  const first = Math.floor(offset / SM_SIZE), end = blocksOf(offset + length);
  const memo = fs.readMemos.at(ino);
  // Small files are no streams, and would take the memory of those that are.
  if (memo.ino === ino && end >= blocksOf(memo.size)) return;
  const stream = fs.readStreams.follow(ino, first, end, waits);
  // No lock is taken from another node for a guess.
  if (stream === null || fs.locks.readableInode(ino) === null) return;
  Promise.try(() => fs.runner.run((op) => advance(op, fs, ino, stream))).catch((e: unknown) => {
    // The reader meets the error itself, if it gets so far.
    if (!(e instanceof FsError)) throw e;
  });
}

function advance(op: Op, fs: Fs, ino: number, stream: Stream): void {
  const h = getFile(op, fs, ino, LOCK_READ);
  const pieces: { start: number; blkno: number; len: number }[] = [];
  let b = stream.ahead;
  for (let steps = 0; b < stream.wanted && steps < MAX_PIECES; steps++) {
    const e = nextExtent(op, fs, h, b);
    if (e === null || e.start >= stream.wanted) b = stream.wanted;
    else if (!isOnline(e.blkno, e.flags)) b = e.start + e.len;
    else {
      const start = Math.max(b, e.start);
      b = Math.min(start + PIECE_BLOCKS, e.start + e.len, stream.wanted);
      pieces.push({ start, blkno: e.blkno + start - e.start, len: b - start });
    }
  }
  op.apply();
  const refused = pieces.find((p) => !fs.dataCache.readAhead(p.blkno, p.len, h.lock.refreshGen));
  stream.ahead = refused?.start ?? Math.min(b, stream.wanted);
}
