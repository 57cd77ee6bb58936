/**
 * Builds the table of request handlers, by opcode. Most handlers come from *_handlers.ts. This file
 * defines those for FORGET, STATFS and the syncs, and those that refuse unsupported requests.
 */

import { ENOSYS, EOPNOTSUPP } from "../../format/errno.ts";
import { isDirSync } from "../engine/generic_options.ts";
import { assert, errnoError } from "../io/errors.ts";
import { statfs } from "../ops/statfs.ts";
import * as abi from "./abi.ts";
import { attrHandlers } from "./attr_handlers.ts";
import { fileHandlers } from "./file_handlers.ts";
import { isHiddenNode } from "./hidden_tree.ts";
import type { HandlerTable, ServeContext } from "./handler.ts";
import { ioctlHandler } from "./ioctl_handler.ts";
import { orphanEvictor } from "./kept_orphans.ts";
import { KnownNames } from "./known_names.ts";
import { listingHandlers } from "./listing_handlers.ts";
import { nameHandlers } from "./name_handlers.ts";
import type { FuseRequest } from "./request.ts";
import { type Handler, NO_ANSWER } from "./session.ts";

const FSYNC_FDATASYNC = 1;

/**
 * Returns the basic request handlers, which front.ts and serve.ts wrap and add to. Also installs
 * the hooks that invalidate the kernel's caches when the mount loses a cluster lock.
 */
export function requestHandlers(context: ServeContext): HandlerTable {
  const { fs, cache } = context;
  const handlers: HandlerTable = [];
  fs.onInvalidateInodes = (first, last, mode) =>
    context.unused.revoked(first, last, () => cache.revoked(first, last, mode));
  fs.recallNames = (first) => context.leases.recall(first);
  const { onUnused } = fs.refs;
  fs.refs.onUnused = (ino, unlinked) => {
    fs.reservations.delete(ino);
    onUnused(ino, unlinked);
  };
  const names = new KnownNames(context.kernel);
  fs.onOrphanInUse = orphanEvictor(context, names);
  nameHandlers(context, names, handlers);
  if (isDirSync(fs.options.vfs)) commitNameChanges(context, handlers);
  listingHandlers(context, names, handlers);
  attrHandlers(context, handlers);
  fileHandlers(context, handlers);
  handlers[abi.IOCTL] = ioctlHandler(context);

  handlers[abi.FORGET] = (req) => {
    forget(context, names, req.ino, req.u64(0));
    return NO_ANSWER;
  };
  handlers[abi.BATCH_FORGET] = (req) => {
    const count = req.u32(0);
    for (let i = 0, at = 8; i < count; i++, at += abi.FORGET_ONE) {
      forget(context, names, req.u64(at), req.u64(at + 8));
    }
    return NO_ANSWER;
  };
  handlers[abi.STATFS] = (req) => statfs(fs).then((s) => abi.putStatfs(req.out.view, 0, s));
  // Stop waiting for the commit if the caller is killed, because a commit lasts for as long as a
  // device keeps failing.
  const until = (req: FuseRequest, done: Promise<void>) =>
    Promise.race([done, req.cancel.promise]).then(() => 0);
  const synced: Handler = (req) => until(req, fs.sync(req.opcode === abi.SYNCFS ? null : req.ino));
  handlers[abi.FSYNC] = (req) => until(req, context.sizes.announce(req.ino, fs.sync(req.ino)));
  const syncedAll: Handler = (req) => context.times.flush().then(() => synced(req));
  // fsync(2) of the root directory also stores the pending access times, because it stands in for
  // syncfs(2) on mounts that it does not reach. fdatasync(2) does not store them.
  handlers[abi.FSYNCDIR] = (req) => {
    if (req.ino !== abi.ROOT_NODE) return synced(req);
    const sync = (req.u32(8) & FSYNC_FDATASYNC) === 0 ? syncedAll : synced;
    // Wait for the dirty pages that the kernel has queued for writing. `scoutfs umount` relies on
    // this to save what programs have written through mappings.
    return until(req, cache.queuedWriteOuts()).then(() => sync(req));
  };
  handlers[abi.SYNCFS] = syncedAll;
  fs.beforeStop = () => context.unused.stop().then(() => context.times.flush());
  // Refuse copy_file_range, so that the kernel falls back to its generic code
  // (items-and-operations §22.4).
  handlers[abi.COPY_FILE_RANGE] = unsupported;
  handlers[abi.COPY_FILE_RANGE_64] = unsupported;
  handlers[abi.FLUSH] = missing;
  handlers[abi.ACCESS] = missing;
  return handlers;
}

/**
 * Commits after each change of a name, for `-o sync` and `-o dirsync`. The kernel itself asks for a
 * commit only after writes.
 */
function commitNameChanges({ fs }: ServeContext, handlers: HandlerTable): void {
  const making = [abi.CREATE, abi.MKNOD, abi.MKDIR, abi.SYMLINK, abi.LINK];
  for (const opcode of [...making, abi.UNLINK, abi.RMDIR, abi.RENAME, abi.RENAME2]) {
    const change = handlers[opcode]!;
    handlers[opcode] = async (req) => {
      const length = await change(req);
      await fs.trans.sync();
      // Forbid caching of the attributes, since we may have lost the inode's lock during the
      // commit.
      if (making.includes(opcode)) abi.expireEntryAttributes(req.out.view);
      return length;
    };
  }
}

const unsupported: Handler = () => {
  throw errnoError(EOPNOTSUPP);
};
const missing: Handler = () => {
  throw errnoError(ENOSYS);
};

function forget(context: ServeContext, names: KnownNames, ino: number, count: number): void {
  assert(ino > 0, "FORGET of no inode");
  if (isHiddenNode(ino)) return;
  context.fs.refs.forget(ino, count);
  if (context.fs.refs.isUsed(ino)) return;
  context.cache.unused(ino);
  context.times.forget(ino);
  names.forget(ino);
}
