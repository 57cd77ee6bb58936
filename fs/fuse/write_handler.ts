/**
 * Handles WRITE, and keeps the kernel's pages consistent with it. A write comes in one of three
 * ways: directly from its caller's memory; through the page cache (before Linux 6.6, see
 * kernel_cache.ts); or as the write-out of a page that a program has changed through a mapping.
 */

import { O_APPEND, O_DIRECT } from "../../format/linux.ts";
import { getattr } from "../ops/attr.ts";
import { write } from "../ops/data.ts";
import { writeOut } from "../ops/write_out.ts";
import * as abi from "./abi.ts";
import { AppendOrder } from "./append_order.ts";
import type { ServeContext } from "./handler.ts";
import { mayBeAsynchronous } from "./init.ts";
import type { FuseRequest } from "./request.ts";
import type { Answer, Handler } from "./session.ts";

const O_DSYNC = 0o10000;

type Write = Parameters<typeof write>[1];

export function writeHandler(context: ServeContext): Handler {
  const { kernel } = context, appends = new AppendOrder();
  return (req) => {
    const w = decode(req);
    if (w.pageWrite) return writePage(context, req, w);
    const direct = kernel.mapsDirectIo || (req.u32(20) & abi.WRITE_LOCKOWNER) !== 0;
    if (!direct) return writeThrough(context, req, w);
    if (!mayBeAsynchronous(kernel, req.u32(32))) return writeDirectly(context, req, w);
    const apply = () => learningOnFailure(context, req, w);
    return w.append ? appends.run(req, apply, () => wasWhole(req, w)) : apply();
  };
}

function decode(req: FuseRequest): Write {
  const writeFlags = req.u32(20), openFlags = req.u32(32);
  const pageWrite = (writeFlags & abi.WRITE_CACHE) !== 0;
  return {
    ino: req.ino,
    offset: req.u64(8),
    data: req.window(abi.WRITE_IN, req.u32(16)),
    aligned: true,
    append: !pageWrite && (openFlags & O_APPEND) !== 0,
    direct: (openFlags & O_DIRECT) !== 0,
    sync: !pageWrite && (openFlags & O_DSYNC) !== 0,
    killSuidgid: (writeFlags & abi.WRITE_KILL_SUIDGID) !== 0,
    pageWrite,
    caller: req,
    id: req.unique,
    cancel: req.cancel,
  };
}

function putWritten(req: FuseRequest, bytes: number): number {
  req.out.view.setUint32(0, bytes, true);
  req.out.view.setUint32(4, 0, true);
  return abi.WRITE_OUT;
}

const wasWhole = (req: FuseRequest, w: Write): boolean =>
  req.out.view.getUint32(0, true) === w.data.length;

/**
 * Runs a direct write that the kernel may handle as asynchronous. If such a write fails past the
 * end of the file, the kernel truncates the file to the size that it knows. So the kernel learns
 * the true size first, or it would cut off what another node has written.
 */
function learningOnFailure(context: ServeContext, req: FuseRequest, w: Write): Answer {
  const failed = async (e: unknown): Promise<never> => {
    await context.sizes.learn(w.ino);
    throw e;
  };
  // To the kernel, a short write has failed too.
  const ended = (length: number): Answer =>
    wasWhole(req, w) ? length : context.sizes.learn(w.ino)?.then(() => length) ?? length;
  try {
    const answer = writeDirectly(context, req, w);
    return answer instanceof Promise ? answer.then(ended, failed) : ended(answer);
  } catch (e) {
    return failed(e);
  }
}

/** Handles a write that bypasses the kernel's page cache, with or without O_DIRECT. */
function writeDirectly(context: ServeContext, req: FuseRequest, w: Write): Answer {
  const { fs, cache, sizes } = context;
  const put = (bytes: number): number => putWritten(req, bytes);
  // For an append, drop all pages. Its offset is only the last size that the kernel knew, so the
  // data can land anywhere.
  const range = w.append ? undefined : { from: w.offset, to: w.offset + w.data.length };
  const apply = () => w.direct && !w.append ? writeWhole(context, w) : write(fs, w);
  const written = cache.withoutPages(w.ino, apply, range);
  // With O_SYNC, announce the size to other mounts here, because the kernel sends no FSYNC after a
  // direct write.
  if (w.sync) {
    return Promise.resolve(written).then(async (bytes) => {
      await req.cancel.unless(sizes.announce(w.ino, Promise.resolve()));
      return put(bytes);
    });
  }
  return written instanceof Promise ? written.then(put) : put(written);
}

/**
 * Writes all of the data, or throws the error that prevents it, such as ENOSPC. A short count would
 * hide that error, because the kernel turns a short count into EIO if the write is asynchronous.
 */
function writeWhole(context: ServeContext, w: Write): number | Promise<number> {
  const rest = async (done: number): Promise<number> => {
    if (done === w.data.length) return done;
    const left = { ...w, offset: w.offset + done, data: w.data.subarray(done), aligned: false };
    try {
      return done + await writeWhole(context, left);
    } catch (e) {
      // The first part may have made the file longer, but after an error the kernel keeps its size.
      context.sizes.doubt(w.ino, 0);
      throw e;
    }
  };
  const written = write(context.fs, w);
  return written === w.data.length ? written : Promise.resolve(written).then(rest);
}

function writePage({ fs, notifier, writeOuts }: ServeContext, req: FuseRequest, w: Write): Answer {
  const put = (bytes: number): number => {
    // The kernel sets its own file times when a program writes through a mapping. Invalidate them,
    // so that it fetches ours.
    notifier.invalidateAttributes(w.ino);
    return putWritten(req, bytes);
  };
  const written = writeOut(fs, w);
  writeOuts.arrived(w.ino, { from: w.offset, to: w.offset + w.data.length }, written);
  return written instanceof Promise ? written.then(put) : put(written);
}

/**
 * Applies an append through the page cache. If another mount has changed the size, the data lands
 * at another offset than the kernel's. The cached pages at both offsets are then wrong, so they are
 * dropped first. `writeWaits` keeps them from being filled again until the append has ended.
 */
function appendThrough({ fs, cache }: ServeContext, w: Write): number | Promise<number> {
  const append = (size: number) => {
    const dropped = size === w.offset ? null : cache.flushAround(w.ino, w.offset, w.data.length);
    return dropped?.then(() => write(fs, w)) ?? write(fs, w);
  };
  const size = fs.runner.run((op) => getattr(op, fs, w.ino).size, w.caller, w.cancel);
  return size instanceof Promise ? size.then(append) : append(size);
}

/**
 * Handles a write that came through the kernel's page cache. It is unrelated to
 * `DirtyData.writeThrough`, which bypasses the mount's own cache.
 */
function writeThrough(context: ServeContext, req: FuseRequest, w: Write): Answer {
  const { fs, cache } = context, { ino, offset } = w, { length } = w.data;
  const apply = () => w.append ? appendThrough(context, w) : write(fs, w);
  let written: number | Promise<number>;
  try {
    written = cache.dropRefilled(ino, offset, length)?.then(apply) ?? apply();
  } catch (e) {
    written = Promise.reject(e);
  }
  if (written === length && !w.append) {
    cache.wroteThrough(ino, offset, length);
    return putWritten(req, length);
  }
  const answering = cache.writeWaits(ino, offset, length, w.append);
  let isWhole = false, misplaced = false;
  return Promise.resolve(written).then(async (bytes) => {
    cache.wroteThrough(ino, offset, bytes);
    isWhole = bytes === length;
    // If another mount has made the file longer, the append has landed at another offset than the
    // one at which the kernel has cached it.
    if (w.append) {
      misplaced = await fs.runner.run((op) => getattr(op, fs, ino).size !== offset + bytes);
    }
    return putWritten(req, bytes);
  }).finally(() => {
    // Write out and drop the pages if the write was misplaced. Do the same after a failed or short
    // write if pages may be dirty, because the kernel would read them anew and lose their changes.
    return answering(misplaced || (!isWhole && cache.mayBeDirty(ino)));
  });
}
