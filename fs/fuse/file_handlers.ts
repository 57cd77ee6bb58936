/**
 * Handles the requests on open files: opening, closing, reading, writing, seeking and allocating.
 *
 * The lower 32 bits of a file handle hold the flags of open(2). The upper 32 bits hold an id that
 * lock_handlers.ts assigns. This file keeps no state for each handle, and only counts how often
 * each inode is open.
 */

import { getattr } from "../ops/attr.ts";
import { FALLOC_FL_KEEP_SIZE, fallocate, PUNCH_MODE } from "../ops/fallocate.ts";
import { MAX_FILE_SIZE } from "../ops/file.ts";
import { punchHole } from "../ops/punch.ts";
import { checkOpen } from "../ops/retention.ts";
import { lseek } from "../ops/seek.ts";
import { setU64 } from "../../format/bytes.ts";
import * as abi from "./abi.ts";
import type { FuseRequest } from "./request.ts";
import { type HandlerTable, run, type ServeContext } from "./handler.ts";
import type { Answer } from "./session.ts";
import { readHandler } from "./read_handler.ts";
import { answerGrowth, emptyFile } from "./resizing.ts";
import { writeHandler } from "./write_handler.ts";
import { O_TRUNC } from "../../format/linux.ts";
import { endsWriter, handleFor, isWriter } from "./writer_opens.ts";

export function fileHandlers(context: ServeContext, table: HandlerTable): void {
  const { fs, cache, sizes, times, writeOuts } = context;

  const open = (req: FuseRequest, flags: number): Answer => {
    const ino = req.ino, isAlias = req.node !== ino;
    const handle = handleFor(context, req, flags), writes = isWriter(req.node, handle);
    const opened = run(fs, req, (op) => {
      const inode = getattr(op, fs, ino);
      checkOpen(fs, req, inode, flags);
      op.apply();
      fs.refs.open(ino);
      if (writes) fs.writers.opened(ino);
      req.undo = () => {
        if (writes) fs.writers.closed(ino);
        cache.released(ino, flags, isAlias);
        fs.refs.release(ino);
      };
      if ((flags & O_TRUNC) !== 0) sizes.late.add(req, ino, 0);
      let answer = cache.opened(ino, inode, flags, isAlias);
      const watched = times.opened(ino, inode, flags);
      // Have the kernel drop the cached pages, so that the read which updates the access time
      // reaches us. Skip this for direct I/O, which reaches us anyway. Skip it for an offline file
      // too, whose pages may stay locked for a long time.
      const cached = (answer & abi.FOPEN_DIRECT_IO) === 0 && inode.offlineBlocks === 0;
      if (watched && cached) answer &= ~abi.FOPEN_KEEP_CACHE;
      if ((answer & abi.FOPEN_KEEP_CACHE) === 0 || (flags & O_TRUNC) !== 0) {
        cache.droppedByKernel(ino);
      }
      return abi.putOpen(req.out.view, 0, handle, answer);
    });
    const ready = (length: number): Answer => {
      const dropped = cache.beforeOpen(ino, flags, isAlias);
      // Tell the kernel the file's size before answering, with two exceptions. With O_TRUNC the
      // kernel sets the size to 0 after the reply, and an alias has its own size in the kernel.
      const needsSize = (flags & O_TRUNC) === 0 && !isAlias;
      const learnt = needsSize ? sizes.learn(ino) : sizes.opened(ino);
      return dropped || learnt ? Promise.all([dropped, learnt]).then(() => length) : length;
    };
    return opened instanceof Promise ? opened.then(ready) : ready(opened);
  };
  table[abi.OPEN] = (req) => {
    context.leases.returned(req.pid);
    const flags = req.u32(0);
    // O_TRUNC needs no permission check here. The kernel has checked that the caller may write,
    // even if the flags say O_RDONLY.
    if ((flags & O_TRUNC) === 0) return open(req, flags);
    const killSuidgid = (req.u32(4) & abi.OPEN_KILL_SUIDGID) !== 0;
    const cut = emptyFile(context, req, req.ino, killSuidgid);
    return cut instanceof Promise ? cut.then(() => open(req, flags)) : open(req, flags);
  };
  table[abi.RELEASE] = (req) => {
    writeOuts.releaseArrived();
    if (endsWriter(req)) fs.writers.closed(req.ino);
    cache.released(req.ino, req.u32(8), req.node !== req.ino);
    context.unused.released(req.ino);
    fs.refs.release(req.ino);
    sizes.closed(req.ino);
    return 0;
  };

  table[abi.READ] = readHandler(context);
  table[abi.WRITE] = writeHandler(context);

  table[abi.FALLOCATE] = (req) =>
    req.u32(24) === PUNCH_MODE ? punch(context, req) : preallocate(context, req);
  table[abi.LSEEK] = (req) => {
    const ino = req.ino, offset = req.position(8), whence = req.u32(16);
    const seek = () =>
      run(fs, req, (op) => {
        setU64(req.out.view, 0, lseek(op, fs, ino, offset, whence));
        return abi.LSEEK_OUT;
      });
    // Write out the dirty pages first. A program may have filled a hole through a mapping, and the
    // kernel writes nothing out for lseek(2).
    return cache.writeOut(ino, offset)?.then(seek) ?? seek();
  };
}

async function preallocate(context: ServeContext, req: FuseRequest): Promise<number> {
  const { fs, cache, sizes, notifier } = context, { ino, unique: id } = req;
  const range = { offset: req.u64(8), length: req.u64(16) };
  const mode = req.u32(24),
    done = Promise.resolve(fallocate(fs, { ino, ...range, mode, id, caller: req }));
  try {
    await (mode === FALLOC_FL_KEEP_SIZE ? done : answerGrowth(context, req, done));
  } catch (e) {
    // Tell the kernel the true size. The file may have grown before space ran out, but after an
    // error the kernel keeps the old size.
    sizes.doubt(ino, 0);
    await sizes.learn(ino);
    throw e;
  } finally {
    notifier.invalidateAttributes(ino);
  }
  await cache.flush(ino);
  return 0;
}

async function punch({ fs, cache, notifier }: ServeContext, req: FuseRequest): Promise<number> {
  const { ino, unique: id } = req, offset = req.position(8), length = req.position(16);
  const range = { from: offset, to: Math.min(offset + length, MAX_FILE_SIZE) };
  if (range.from === range.to) return 0;
  const change = () => punchHole(fs, { ino, offset, length, id, caller: req });
  try {
    await cache.withoutPages(ino, change, range);
  } finally {
    notifier.invalidateAttributes(ino);
  }
  return 0;
}
