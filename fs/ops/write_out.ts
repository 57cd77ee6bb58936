/**
 * Writes the pages that the kernel sends after a program has changed them through a mapping. Such a
 * write cannot wait for space, and the kernel does not repeat it. So its pages got their blocks when
 * they were filled (page_space.ts). They lack them only if the write-out comes after the mount has
 * given up waiting for it.
 *
 * Invariants: each failure is reported (lost_writes.ts). If the data device is full, only the pages
 * that have no blocks are lost.
 */

import { SM_SIZE } from "../../format/constants.ts";
import { LOCK_WRITE } from "../../format/wire.ts";
import type { Fs } from "../engine/fs.ts";
import { FsError, NoDataSpaceError } from "../io/errors.ts";
import { write, type WriteRequest } from "./data.ts";
import { nextExtent } from "./extent_items.ts";
import { blocksOf, getFile } from "./file.ts";
import { reportLostWrite } from "./lost_writes.ts";

/** Like `write`, but fails unless all of the data was written. */
export function writeOut(fs: Fs, rq: WriteRequest): number | Promise<number> {
  const failed = async (e: unknown): Promise<never> => {
    if (e instanceof FsError) reportLostWrite(fs, rq.ino, e);
    if (e instanceof NoDataSpaceError) await writeAllocatedParts(fs, rq);
    throw e;
  };
  fs.pageBlocks.remove(
    rq.ino,
    Math.floor(rq.offset / SM_SIZE),
    blocksOf(rq.offset + rq.data.length),
  );
  try {
    const written = write(fs, rq);
    return written instanceof Promise ? written.catch(failed) : written;
  } catch (e) {
    return failed(e);
  }
}

/**
 * Writes the parts of a failed request that have blocks already. The kernel joins neighbouring
 * pages into one request, so it may cover both holes and reserved blocks.
 */
async function writeAllocatedParts(fs: Fs, rq: WriteRequest): Promise<void> {
  const end = rq.offset + rq.data.length;
  for (let at = rq.offset; at < end;) {
    const extent = await fs.runner.run((op) => {
      op.writeOut = true;
      return nextExtent(op, fs, getFile(op, fs, rq.ino, LOCK_WRITE), Math.floor(at / SM_SIZE));
    });
    if (extent === null || extent.start * SM_SIZE >= end) return;
    const offset = Math.max(at, extent.start * SM_SIZE);
    at = Math.min(end, (extent.start + extent.len) * SM_SIZE);
    const data = rq.data.subarray(offset - rq.offset, at - rq.offset);
    if (extent.blkno !== 0) await write(fs, { ...rq, offset, data });
  }
}
