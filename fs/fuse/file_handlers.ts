/**
 * Requests on open files: open, data, allocation. A file handle is the open's flags, and in its upper
 * half a number of lock_handlers.ts: all that an open means besides is counted per inode.
 */

import { getattr } from "../ops/attr.ts";
import { fallocate } from "../ops/fallocate.ts";
import { checkOpen } from "../ops/retention.ts";
import { lseek } from "../ops/seek.ts";
import { setattrJob } from "../ops/setattr.ts";
import { setU64 } from "../../format/bytes.ts";
import * as abi from "./abi.ts";
import type { FuseRequest } from "./request.ts";
import { type HandlerTable, run, type ServeContext } from "./handler.ts";
import type { Answer } from "./session.ts";
import { readHandler } from "./read_handler.ts";
import { writeHandler } from "./write_handler.ts";
import { O_TRUNC } from "../../format/linux.ts";

export function fileHandlers(context: ServeContext, table: HandlerTable): void {
  const { fs, cache, times } = context;

  const open = (req: FuseRequest, flags: number): Answer => {
    const ino = req.ino;
    const opened = run(fs, req, (op) => {
      const inode = getattr(op, fs, ino);
      checkOpen(fs, req, inode, flags);
      op.apply();
      fs.refs.open(ino);
      req.undo = () => {
        cache.released(ino, flags);
        fs.refs.release(ino);
      };
      let answer = cache.opened(ino, inode, flags);
      const watched = times.opened(ino, inode, flags);
      // Direct I/O comes to us anyway; pages of offline data may be locked for long.
      const cached = (answer & abi.FOPEN_DIRECT_IO) === 0 && inode.offlineBlocks === 0;
      if (watched && cached) answer &= ~abi.FOPEN_KEEP_CACHE;
      return abi.putOpen(req.out.view, 0, flags, answer);
    });
    const ready = (length: number): Answer => {
      const dropped = cache.writing(ino, flags);
      return dropped === null ? length : dropped.then(() => length);
    };
    return opened instanceof Promise ? opened.then(ready) : ready(opened);
  };
  table[abi.OPEN] = (req) => {
    context.leases.returned(req.pid);
    const flags = req.u32(0);
    // The kernel has checked that the caller may write, also with O_RDONLY.
    if ((flags & O_TRUNC) === 0) return open(req, flags);
    const killSuidgid = (req.u32(4) & abi.OPEN_KILL_SUIDGID) !== 0;
    const cut = setattrJob(fs, req.ino, { size: 0, killSuidgid }, req, req.unique);
    return cut instanceof Promise ? cut.then(() => open(req, flags)) : open(req, flags);
  };
  table[abi.RELEASE] = (req) => {
    cache.released(req.ino, req.u32(8));
    fs.refs.release(req.ino);
    return 0;
  };

  table[abi.READ] = readHandler(context);
  table[abi.WRITE] = writeHandler(context);

  table[abi.FALLOCATE] = (req) => {
    const done = fallocate(fs, {
      ino: req.ino,
      offset: req.u64(8),
      length: req.u64(16),
      mode: req.u32(24),
      id: req.unique,
      caller: req,
    });
    const ino = req.ino;
    const put = (): Answer => {
      context.notifier.invalidateAttributes(ino);
      const dropped = cache.changed(ino);
      return dropped === null ? 0 : dropped.then(() => 0);
    };
    return done instanceof Promise ? done.then(put) : put();
  };
  table[abi.LSEEK] = (req) => {
    const ino = req.ino, offset = req.position(8), whence = req.u32(16);
    return run(fs, req, (op) => {
      setU64(req.out.view, 0, lseek(op, fs, ino, offset, whence));
      return abi.LSEEK_OUT;
    });
  };
}
