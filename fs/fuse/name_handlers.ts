/** Handles the requests that look up, create, rename and remove names, and READLINK. */

import { EEXIST, ENOENT } from "../../format/errno.ts";
import type { Inode } from "../../format/items.ts";
import { waitAtMost } from "../io/env.ts";
import { assert, FsError } from "../io/errors.ts";
import type { Op } from "../engine/op.ts";
import { isDir, isReg, readInode } from "../ops/inode.ts";
import {
  create,
  isDot,
  isDotDot,
  link,
  lookup,
  readlink,
  rmdir,
  symlink,
  tmpfile,
  unlink,
} from "../ops/names.ts";
import { rename } from "../ops/rename.ts";
import * as abi from "./abi.ts";
import type { KnownName, KnownNames } from "./known_names.ts";
import { LEASE_MS } from "./name_leases.ts";
import { lookupToOpen } from "./open_existing.ts";
import type { FuseRequest } from "./request.ts";
import { type HandlerTable, run, type ServeContext } from "./handler.ts";
import type { Answer } from "./session.ts";
import { emptyFile } from "./resizing.ts";
import { putKnownEntry } from "./shown_blocks.ts";
import { decodeRdev, O_TRUNC, S_IFDIR, S_IFREG } from "../../format/linux.ts";
import { handleFor, isWriter } from "./writer_opens.ts";

const O_EXCL = 0o200;
/**
 * The longest wait for the kernel to drop a name. The drop needs the kernel's lock of the
 * directory, which the program that waits for our answer may hold.
 */
const MAX_DROP_MS = 1000;

export function nameHandlers(context: ServeContext, known: KnownNames, table: HandlerTable): void {
  const { fs, times } = context;

  /** Records that the answer maps the name to `ino` (known_names.ts), and returns `ino`. */
  const named = (dir: number, name: Uint8Array, ino: number): number => {
    known.set(dir, name, ino);
    return ino;
  };

  /** Records that the file is new and about to be opened, and returns `ino`. */
  const created = (ino: number): number => {
    context.sizes.created(ino);
    return ino;
  };

  /** Runs `make`, and answers with an entry for the inode number that it returns. */
  const entry = (
    req: FuseRequest,
    dir: number,
    name: Uint8Array,
    make: (op: Op) => number,
  ): Answer =>
    run(fs, req, (op) => {
      const ino = make(op);
      known.set(dir, name, ino, req.opcode === abi.MKDIR);
      req.undo = () => fs.refs.forget(ino, 1);
      if (req.opcode === abi.LINK) return putLateEntry(context, req, ino, resultOf(op));
      return putKnownEntry(context, req.out.view, 0, ino, resultOf(op));
    });

  /** Runs `act`, and sends an empty answer. */
  const done = (req: FuseRequest, act: (op: Op) => void): Answer =>
    run(fs, req, (op) => {
      act(op);
      return 0;
    });

  /** Runs `make`, opens the file that it returns, and answers with the entry and the handle. */
  const opened = (req: FuseRequest, flags: number, make: (op: Op) => number): Answer =>
    run(fs, req, (op) => {
      const handle = handleFor(context, req, flags), ino = make(op);
      const inode = resultOf(op);
      fs.refs.open(ino);
      if (isWriter(ino, handle)) fs.writers.opened(ino);
      req.undo = () => {
        if (isWriter(ino, handle)) fs.writers.closed(ino);
        context.cache.released(ino, flags);
        fs.refs.release(ino);
        fs.refs.forget(ino, 1);
      };
      const v = req.out.view;
      const at = abi.putEntry(v, 0, ino, inode);
      return at + abi.putOpen(v, at, handle, context.cache.opened(ino, inode, flags));
    });

  table[abi.LOOKUP] = (req) => lookUpName(context, known, req, req.name(0));
  table[abi.MKNOD] = (req) => {
    const dir = req.ino, mode = req.u32(0), rdev = decodeRdev(req.u32(4));
    req.umask = req.u32(8);
    const name = req.name(16);
    return entry(req, dir, name, (op) => create(op, fs, dir, name, mode, rdev));
  };
  table[abi.MKDIR] = (req) => {
    const dir = req.ino, mode = S_IFDIR | (req.u32(0) & 0o7777);
    req.umask = req.u32(4);
    const name = req.name(8);
    return entry(req, dir, name, (op) => create(op, fs, dir, name, mode));
  };
  table[abi.SYMLINK] = (req) => {
    const dir = req.ino, name = req.name(0), target = req.name(name.length + 1);
    return entry(req, dir, name, (op) => symlink(op, fs, dir, name, target));
  };
  table[abi.LINK] = (req) => {
    const dir = req.ino, ino = req.u64(0), name = req.name(8);
    return entry(req, dir, name, (op) => {
      link(op, fs, ino, dir, name);
      return ino;
    });
  };
  table[abi.CREATE] = (req) => {
    const dir = req.ino, flags = req.u32(0), mode = S_IFREG | (req.u32(4) & 0o7777);
    req.umask = req.u32(8);
    const name = req.name(16);
    let existing = 0;
    const answer = opened(req, flags, (op) => {
      try {
        return named(dir, name, created(create(op, fs, dir, name, mode)));
      } catch (e) {
        if (!(e instanceof FsError) || e.errno !== EEXIST || (flags & O_EXCL) !== 0) throw e;
        return existing = named(dir, name, lookupToOpen(op, fs, dir, name, flags, req));
      }
    });
    const ready = (length: number): Answer =>
      existing === 0 ? length : finishOpen(context, req, existing, flags).then(() => length);
    return answer instanceof Promise ? answer.then(ready) : ready(answer);
  };
  table[abi.TMPFILE] = (req) => {
    const dir = req.ino, flags = req.u32(0), mode = S_IFREG | (req.u32(4) & 0o7777);
    req.umask = req.u32(8);
    return opened(req, flags, (op) => created(tmpfile(op, fs, dir, mode)));
  };
  table[abi.UNLINK] = (req) => {
    const dir = req.ino, name = req.name(0);
    return done(req, (op) => {
      unlink(op, fs, dir, name);
      named(dir, name, 0);
    });
  };
  table[abi.RMDIR] = (req) => {
    const dir = req.ino, name = req.name(0);
    return done(req, (op) => rmdir(op, fs, dir, name));
  };
  const renamed = (req: FuseRequest, flags: number, names: number): Answer => {
    const dir = req.ino, newDir = req.u64(0);
    const name = req.name(names), newName = req.name(names + name.length + 1);
    return done(req, (op) => {
      rename(op, fs, dir, name, newDir, newName, flags);
      known.moved(dir, name, newDir, newName);
    });
  };
  table[abi.RENAME] = (req) => renamed(req, 0, 8);
  table[abi.RENAME2] = (req) => renamed(req, req.u32(8), 16);
  table[abi.READLINK] = (req) => {
    const ino = req.ino;
    return run(fs, req, (op) => {
      const target = readlink(op, fs, ino);
      times.visited(ino, readInode(op, fs, ino).inode, false);
      req.out.bytes.set(target);
      return target.length;
    });
  };
}

/**
 * Answers a LOOKUP. If another mount has moved a directory, the kernel must take its cached entry
 * out of the old parent. If that parent is locked, the kernel does not wait: it fails with ESTALE,
 * and repeats the lookup once. So before we answer a second lookup of the new name, we tell the
 * kernel to drop the old name. That drop does wait for the parent's lock. If the first lookup has
 * succeeded, the old name is already gone.
 */
function lookUpName(
  context: ServeContext,
  known: KnownNames,
  req: FuseRequest,
  name: Uint8Array,
): Answer {
  const { fs, leases, notifier } = context, dir = req.ino;
  leases.returned(req.pid);
  const found = run(fs, req, (op): number | KnownName[] => {
    const ino = lookup(op, fs, dir, name), isDirectory = ino !== 0 && isDir(resultOf(op).mode);
    const oldNames = isDirectory ? known.takeOthers(dir, name, ino) : [];
    if (oldNames.length > 0) {
      fs.refs.forget(ino, 1);
      return oldNames;
    }
    if (!isDot(name) && !isDotDot(name)) known.set(dir, name, ino, isDirectory);
    if (ino === 0) return -ENOENT;
    req.undo = () => fs.refs.forget(ino, 1);
    const inode = resultOf(op), lock = fs.locks.inode(ino);
    if (!isDirectory) context.listers.lookedUpFile(req.pid);
    const leased = leases.available(req.pid, lock) && leases.suits(ino, inode);
    if (leased) leases.grant(req.pid, lock);
    return putKnownEntry(context, req.out.view, 0, ino, inode, leased ? LEASE_MS : 0);
  });
  if (typeof found === "number") return found;
  return Promise.resolve(found).then(async (result) => {
    if (typeof result === "number") return result;
    // Ignore a failure, because the notifier has already ended the mount.
    const dropped = Promise.allSettled(result.map((old) => notifier.dropName(old.dir, old.name)));
    await waitAtMost(fs.clock, MAX_DROP_MS, dropped);
    return await lookUpName(context, known, req, name);
  });
}

/**
 * Completes a CREATE that found an existing file. As OPEN does, it drops pages, applies O_TRUNC and
 * tells the kernel the size. It then writes the current attributes into the answer.
 */
async function finishOpen(
  context: ServeContext,
  req: FuseRequest,
  ino: number,
  flags: number,
): Promise<void> {
  const { fs, cache, sizes } = context;
  try {
    cache.droppedByKernel(ino);
    await cache.beforeOpen(ino, flags);
    if ((flags & O_TRUNC) !== 0) {
      await emptyFile(context, req, ino);
      await cache.flush(ino);
      sizes.opened(ino);
    } else await sizes.learn(ino);
    await run(
      fs,
      req,
      (op) => putLateEntry(context, req, ino, readInode(op, fs, ino).inode),
    );
  } catch (e) {
    req.undo?.();
    req.undo = null;
    throw e;
  }
}

/**
 * Writes the entry of a LINK, or of a CREATE that has found its file. The kernel applies such an
 * entry to its inode even if we have invalidated the attributes since.
 */
function putLateEntry(context: ServeContext, req: FuseRequest, ino: number, inode: Inode): number {
  const length = abi.putEntry(req.out.view, 0, ino, inode);
  abi.expireEntryAttributes(req.out.view);
  if (isReg(inode.mode)) context.sizes.late.add(req, ino, inode.size);
  return length;
}

/** Returns the inode that `op` has found, created or changed. It is valid until `op` ends. */
function resultOf(op: Op): Inode {
  assert(op.result !== null, "an operation leaves the inode that it answers with");
  return op.result;
}
