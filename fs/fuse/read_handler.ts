/**
 * Handles READ, which either goes directly into a caller's memory or fills the kernel's pages. The
 * kernel takes a short answer for the end of the file, and zeroes the rest of the pages. So a READ
 * that cannot be served in full must fail. So must a READ of pages that a program could store into,
 * if their holes get no space. The program then gets SIGBUS.
 */

import { EINTR, EIO, EOVERFLOW } from "../../format/errno.ts";
import { O_DIRECT } from "../../format/linux.ts";
import { LOCK_READ } from "../../format/wire.ts";
import { errnoError } from "../io/errors.ts";
import { getattr } from "../ops/attr.ts";
import { read, type ReadRequest } from "../ops/data.ts";
import { MAX_FILE_SIZE } from "../ops/file.ts";
import { allocatePages } from "../ops/page_space.ts";
import { type SpaceWait, withSpace } from "../ops/space_waits.ts";
import * as abi from "./abi.ts";
import { run, type ServeContext } from "./handler.ts";
import type { FuseRequest } from "./request.ts";
import type { Answer, Handler } from "./session.ts";

export function readHandler(context: ServeContext): Handler {
  const { times } = context;
  return (req) => {
    const rq = decode(req);
    if (rq.length > abi.MAX_IO) throw errnoError(EIO);
    if (times.takeDue(rq.ino)) accessed(context, rq.ino);
    if ((req.u32(20) & abi.READ_LOCKOWNER) === 0) return fillPages(context, req, rq);
    return readDirectly(context, req, rq);
  };
}

const decode = (req: FuseRequest): ReadRequest => ({
  ino: req.ino,
  offset: req.position(8),
  length: req.u32(16),
  direct: (req.u32(32) & O_DIRECT) !== 0,
  caller: req,
  id: req.unique,
  cancel: req.cancel,
});

/** Updates the access time. The read does not wait for that, and ignores a failure. */
function accessed({ fs, times }: ServeContext, ino: number): void {
  const moved = fs.runner.run((op) => times.move(ino, getattr(op, fs, ino)));
  if (moved instanceof Promise) moved.catch(() => {});
}

/**
 * Reads the range. The reference implementation can create files that are larger than
 * MAX_FILE_SIZE, whose last offsets a JavaScript number cannot hold. Reading there throws
 * EOVERFLOW.
 */
function readExactly(
  fs: ServeContext["fs"],
  req: FuseRequest,
  rq: ReadRequest,
  memory: () => Uint8Array,
): Answer {
  const isCounted = rq.offset < MAX_FILE_SIZE && rq.length <= 2 ** 53 - rq.offset;
  if (isCounted) return read(fs, rq, req.parts, memory);
  return Promise.resolve(run(fs, req, (op) => getattr(op, fs, rq.ino).size)).then((size) => {
    if (size > MAX_FILE_SIZE) throw errnoError(EOVERFLOW);
    return kept(req, read(fs, rq, req.parts, memory), memory);
  });
}

/**
 * Copies a read's data into `memory` if the read finished at once, and returns `done`. That data
 * points into the caches, which may change before the answer is sent.
 */
function kept(req: FuseRequest, done: Answer, memory: () => Uint8Array): Answer {
  if (!(done instanceof Promise)) req.parts.moveTo(memory());
  return done;
}

function readDirectly(context: ServeContext, req: FuseRequest, rq: ReadRequest): Answer {
  const { fs, cache, kernel } = context, { ino, offset, length } = rq;
  const memory = () => context.takeData(req, length);
  // Before Linux 6.6, write out the range's dirty pages first. Newer kernels do that themselves
  // before a direct read.
  const cleaned = kernel.mapsDirectIo ? null : cache.writeOut(ino, offset, offset + length);
  const done = cleaned?.then(() => kept(req, readExactly(fs, req, rq, memory), memory)) ??
    readExactly(fs, req, rq, memory);
  return done instanceof Promise ? done.then(() => 0) : 0;
}

/**
 * Reads for a fill of pages. If the file can be mapped for writing, the same operation allocates
 * the holes, after waiting for space as a write does. `isUsable` says whether the data will be sent.
 */
function readAllocating(
  { fs, cache, kernel: { pageBytes }, unused }: ServeContext,
  req: FuseRequest,
  rq: ReadRequest,
  memory: () => Uint8Array,
  isUsable: () => boolean,
): Answer {
  let attempts = 0;
  return withSpace<number>(fs, rq, (hasTurn) => {
    let wait = null as SpaceWait | null;
    rq.onRead = (op) => {
      const isNeeded = cache.isMappable(rq.ino) && isUsable();
      wait = isNeeded ? allocatePages(op, fs, { ...rq, pageBytes }, hasTurn) : null;
    };
    const ended = (length: number): number | SpaceWait => {
      if (wait === null) unused.allocated();
      // The blocks of read-ahead can be freed again between two turns, so it gets only one.
      else if (hasTurn && rq.length > pageBytes) throw errnoError(EINTR);
      return wait ?? length;
    };
    const read = readExactly(fs, req, rq, memory);
    const done = attempts++ === 0 ? read : kept(req, read, memory);
    return done instanceof Promise ? done.then(ended) : ended(done);
  });
}

function fillPages(context: ServeContext, req: FuseRequest, rq: ReadRequest): Answer {
  const { cache, fills, sizes } = context, { ino, offset, length } = rq;
  const range = { from: offset, to: offset + length };
  const memory = () => req.dataBuffer ?? context.takeData(req, length);
  // `fillMode` sets both variables at the moment at which the data is read.
  let change: Promise<unknown> | null = null, mode = LOCK_READ;
  rq.fillMode = () => {
    change = cache.changeOf(ino, range);
    return mode = cache.fillMode(ino);
  };
  // Hold a short answer back until the kernel knows where the file ends. The data is then read
  // again, and waits again only if the file ends still earlier.
  let toldEnd = Infinity;
  const obstacle = () => {
    const end = offset + req.parts.length;
    if (change !== null || end === range.to || end >= toldEnd) return change;
    const told = sizes.beforeShortFill(ino, end);
    toldEnd = end;
    return told;
  };
  const readPages = () => readAllocating(context, req, rq, memory, () => change === null);
  const first = readPages();
  let earlier = first instanceof Promise ? null : obstacle();
  if (!(first instanceof Promise) && earlier === null) {
    cache.filledByRead(ino, range, mode);
    return 0;
  }
  const follow = async (): Promise<void> => {
    await first;
    for (earlier ??= obstacle(); earlier !== null; earlier = obstacle()) {
      await Promise.race([earlier, req.cancel.promise]);
      await kept(req, readPages(), memory);
    }
    cache.filledByRead(ino, range, mode);
  };
  const filled = follow().finally(cache.fillWaits(ino, offset, length));
  return fills.watch(req.unique, { thread: req.pid, ino, offset, length }, filled).then(() => 0);
}
