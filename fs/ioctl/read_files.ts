/**
 * READ_FILES: the contents of many small files. One operation checks a file's version and copies
 * all of its bytes. Nothing waits for offline data, and no access time is updated.
 */

import { EINVAL, ENODATA, ESTALE } from "../../format/errno.ts";
import { type BatchReader, MAX_BATCH_FILE_BYTES } from "../../format/ioctl_batch.ts";
import { LOCK_READ } from "../../format/wire.ts";
import type { Fs } from "../engine/fs.ts";
import type { Op } from "../engine/op.ts";
import { ReadParts } from "../engine/read_parts.ts";
import { errnoError } from "../io/errors.ts";
import { readBlocks } from "../ops/data.ts";
import { nextExtent } from "../ops/extent_items.ts";
import { isOnline } from "../ops/extents.ts";
import { awaitData, blocksOf } from "../ops/file.ts";
import type { InodeHandle } from "../ops/inode.ts";
import { inLanes } from "../ops/lanes.ts";
import { attempt, errnoTable, numberedInode, receiveBatch } from "./batch.ts";
import type { IoctlReply, IoctlRequest } from "./request.ts";

/** The most blocks in one device read that is formed by joining adjacent block ranges. */
const RUN_BLOCKS = 256;

interface Wanted {
  readonly ino: number;
  readonly dataVersion: bigint;
  readonly size: number;
}

/**
 * A range of blocks on the data device. `grant` is the `refreshGen` that the file's lock had when
 * the range was looked up.
 */
interface Run {
  readonly blkno: number;
  len: number;
  readonly grant: number;
}

function decode(input: BatchReader): Wanted {
  const wanted = { ino: input.u64(), dataVersion: input.big(), size: input.u32() };
  if (wanted.size > MAX_BATCH_FILE_BYTES) throw errnoError(EINVAL);
  return wanted;
}

export async function readFiles(fs: Fs, rq: IoctlRequest): Promise<IoctlReply> {
  const batch = await receiveBatch(fs, rq, decode), { requests, out } = batch;
  const errnos = errnoTable(batch, requests.reduce((sum, { size }) => sum + size, 0));
  const places = requests.map(({ size }) => out.skip(size));
  const run = (act: (op: Op) => void) => fs.runner.run(act, rq.caller, rq.cancel);
  const forEach = (work: (file: Wanted, at: number) => unknown) =>
    inLanes(fs.clock, requests.length, (i) => {
      if (errnos[i] !== 0) return;
      return attempt(() => work(requests[i], places[i]), (errno) => {
        errnos[i] = errno;
        out.buffer.fill(0, places[i], places[i] + requests[i].size);
      });
    });
  const runs: Run[] = [], parts = new ReadParts();
  await forEach((file) => {
    const find = () => run((op) => findRuns(op, fs, file, runs));
    return rq.inodes.writeOut(file.ino)?.then(find) ?? find();
  });
  readAhead(fs, runs);
  await forEach((file, at) =>
    fs.claims.withShared(file.ino, () =>
      run((op) => {
        const h = wantedFile(op, fs, file);
        parts.clear();
        fs.dataCache.begin("once");
        readBlocks(op, fs, h, 0, blocksOf(file.size), parts);
        awaitData(op, fs);
        parts.trim(0, file.size);
        parts.copyTo(out.buffer, at);
      }))
  );
  return batch.reply(requests.length);
}

function wantedFile(op: Op, fs: Fs, { ino, dataVersion, size }: Wanted): InodeHandle {
  const h = numberedInode(op, fs, ino, LOCK_READ);
  if (!h.isReg) throw errnoError(EINVAL);
  if (h.inode.dataVersionBig !== dataVersion || h.inode.size !== size) throw errnoError(ESTALE);
  if (h.inode.offlineBlocks > 0) throw errnoError(ENODATA);
  return h;
}

function findRuns(op: Op, fs: Fs, file: Wanted, all: Run[]): void {
  const h = wantedFile(op, fs, file), grant = h.lock.refreshGen, runs: Run[] = [];
  for (let b = 0, end = blocksOf(file.size); b < end;) {
    const e = nextExtent(op, fs, h, b);
    if (e === null || e.start >= end) break;
    b = Math.min(end, e.start + e.len);
    if (isOnline(e.blkno, e.flags)) runs.push({ blkno: e.blkno, len: b - e.start, grant });
  }
  op.apply();
  all.push(...runs);
}

/**
 * Starts reading the block ranges into the cache, until the cache accepts no more. Ranges that are
 * adjacent on the device are joined into one read.
 */
function readAhead(fs: Fs, runs: Run[]): void {
  const joined: Run[] = [];
  for (const run of runs.sort((a, b) => a.blkno - b.blkno)) {
    const last = joined.at(-1);
    const joins = last?.grant === run.grant && last.blkno + last.len === run.blkno;
    if (joins && last.len + run.len <= RUN_BLOCKS) last.len += run.len;
    else joined.push(run);
  }
  joined.every(({ blkno, len, grant }) => fs.dataCache.readAhead(blkno, len, grant));
}
