/** Handles the requests that read or change attributes and extended attributes. */

import { ENODATA, ERANGE } from "../../format/errno.ts";
import { assert, errnoError } from "../io/errors.ts";
import type { Time } from "../ops/attr.ts";
import { setattrJob, type SetattrRequest } from "../ops/setattr.ts";
import { listXattr, removeXattr, setXattr } from "../ops/xattr.ts";
import * as abi from "./abi.ts";
import { type FuseRequest, OUT_BYTES } from "./request.ts";
import { type HandlerTable, run, type ServeContext } from "./handler.ts";
import { answerTruncation } from "./resizing.ts";
import { putAttributes, statHandler } from "./shown_blocks.ts";
import { getShownXattr } from "./offline_xattrs.ts";
import { isOutsideIoctl, outsideIoctl } from "./outside_ioctl.ts";

export function attrHandlers(context: ServeContext, table: HandlerTable): void {
  const { fs } = context;
  fs.onSetIdLost = (ino) => context.notifier.invalidateAttributes(ino);

  table[abi.GETATTR] = table[abi.STATX] = statHandler(context);
  table[abi.SETATTR] = (req) => {
    const changes = decodeSetattr(req, fs.clock.realtime());
    const change = () => setattrJob(fs, req.ino, changes, req, req.unique);
    const answer = () => putAttributes(context, req);
    if (changes.atime && context.sizes.probes.isOwnTouch(req.ino, changes.atime)) return answer();
    if (changes.size !== undefined) return answerTruncation(context, req, change(), answer);
    // Write out the file's dirty pages first. If they were written later, that write would replace
    // the mtime that the program is setting.
    const written = changes.mtime === undefined ? null : context.cache.writeOut(req.ino);
    const changed = written?.then(change) ?? change();
    return changed instanceof Promise ? changed.then(answer) : answer();
  };

  table[abi.GETXATTR] = (req) => {
    const ino = req.ino, room = req.u32(0), name = req.name(8);
    return run(fs, req, (op) => {
      const value = getShownXattr(op, fs, ino, name, req.pid);
      // The error is returned rather than thrown, for speed: `ls -l` gets it twice for every file.
      return value === null ? -ENODATA : putSized(req, room, value);
    });
  };
  table[abi.LISTXATTR] = (req) => {
    const ino = req.ino, room = req.u32(0);
    return run(fs, req, (op) => putSized(req, room, listXattr(op, fs, ino)));
  };
  table[abi.SETXATTR] = (req) => {
    const ino = req.ino, size = req.u32(0), flags = req.u32(4);
    // Older kernels send only the first half of the structure. We must then decide ourselves
    // whether to clear the set-group-id bit.
    const extended = context.kernel.setxattrExt;
    const killSgid = extended ? (req.u32(8) & abi.SETXATTR_ACL_KILL_SGID) !== 0 : undefined;
    const at = extended ? abi.SETXATTR_IN : abi.OLD_SETXATTR_IN;
    const name = req.name(at);
    const value = req.window(at + name.length + 1, size).slice();
    if (isOutsideIoctl(req, name, flags)) {
      return outsideIoctl(context, req, name, value);
    }
    return run(fs, req, (op) => {
      setXattr(op, fs, ino, name, value, flags, killSgid);
      return 0;
    });
  };
  table[abi.REMOVEXATTR] = (req) => {
    const ino = req.ino, name = req.name(0);
    return run(fs, req, (op) => {
      removeXattr(op, fs, ino, name);
      return 0;
    });
  };
}

/** Answers with an xattr's value or a list of names, or only with its length if `room` is 0. */
export function putSized(req: FuseRequest, room: number, value: Uint8Array): number {
  if (room === 0) {
    req.out.view.setUint32(0, value.length, true);
    req.out.view.setUint32(4, 0, true);
    return abi.GETXATTR_OUT;
  }
  if (value.length > room) throw errnoError(ERANGE);
  assert(value.length <= OUT_BYTES, "a list of names is larger than any caller may ask for");
  req.out.bytes.set(value);
  return value.length;
}

/** Decodes a struct fuse_setattr_in. `now` is used where the caller asks for the current time. */
function decodeSetattr(req: FuseRequest, now: Time): SetattrRequest {
  const valid = req.u32(0);
  const has = (bit: number) => (valid & bit) !== 0;
  return {
    size: has(abi.FATTR_SIZE) ? req.u64(16) : undefined,
    mode: has(abi.FATTR_MODE) ? req.u32(68) : undefined,
    uid: has(abi.FATTR_UID) ? req.u32(76) : undefined,
    gid: has(abi.FATTR_GID) ? req.u32(80) : undefined,
    atime: has(abi.FATTR_ATIME) ? (has(abi.FATTR_ATIME_NOW) ? now : req.time(32, 56)) : undefined,
    mtime: has(abi.FATTR_MTIME) ? (has(abi.FATTR_MTIME_NOW) ? now : req.time(40, 60)) : undefined,
    ctime: has(abi.FATTR_CTIME) ? req.time(48, 64) : undefined,
    killSuidgid: has(abi.FATTR_KILL_SUIDGID),
  };
}
