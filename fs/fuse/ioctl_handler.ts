/** Handles IOCTL, and gives the ioctls (fs/ioctl/) their access to the kernel's caches. */

import { ENOTTY } from "../../format/errno.ts";
import { IOC_AWAIT_NEWS, IOC_MOVE_BLOCKS } from "../../format/ioctl.ts";
import { assert, errnoError } from "../io/errors.ts";
import type { IoctlReply, IoctlRequest, UnopenedInodes } from "../ioctl/request.ts";
import { ioctl } from "../ioctl/table.ts";
import * as abi from "./abi.ts";
import type { ServeContext } from "./handler.ts";
import { type FuseRequest, OUT_BYTES } from "./request.ts";
import type { Handler } from "./session.ts";

export function ioctlHandler(context: ServeContext): Handler {
  const { dropCached, inodes } = cacheAccess(context);
  return (req) => {
    const flags = req.u32(8), inSize = req.u32(24), outSize = req.u32(28);
    if ((flags & abi.IOCTL_COMPAT) !== 0 || outSize > OUT_BYTES - abi.IOCTL_OUT) {
      throw errnoError(ENOTTY);
    }
    const cmd = req.u32(12);
    // This ioctl is meant to take long, so it counts neither as a latency nor as a slow request.
    if (cmd === IOC_AWAIT_NEWS) req.began = 0;
    const answer = ioctl(context.fs, {
      ino: req.ino,
      cmd,
      arg: req.big(16),
      input: req.window(abi.IOCTL_IN, inSize).slice(),
      syncArrives: context.syncArrives,
      // The lower half of a file's handle holds the flags of open(2) (file_handlers.ts). A
      // directory is always open read-only.
      openFlags: (flags & abi.IOCTL_DIR) !== 0 ? 0 : req.u32(0),
      caller: req,
      cancel: req.cancel,
      id: req.unique,
      readOnly: context.readOnly,
      takeBuffer: (bytes) => context.takeData(req, bytes),
      dropCached,
      inodes,
    });
    const put = (reply: IoctlReply) => putReply(req, outSize, reply);
    if (cmd === IOC_MOVE_BLOCKS) {
      // Tell the kernel the new size. The ioctl may have made the file longer, even if it failed.
      return Promise.resolve(answer).finally(() => context.sizes.learn(req.ino)).then(put);
    }
    return answer instanceof Promise ? answer.then(put) : put(answer);
  };
}

function putReply({ out }: FuseRequest, room: number, { result, output }: IoctlReply): number {
  assert(output.length <= room, "an ioctl answers more than its command holds");
  out.view.setInt32(0, result, true);
  out.bytes.fill(0, 4, abi.IOCTL_OUT).set(output, abi.IOCTL_OUT);
  return abi.IOCTL_OUT + output.length;
}

export function cacheAccess(context: ServeContext): Pick<IoctlRequest, "dropCached" | "inodes"> {
  return {
    inodes: unopenedInodes(context),
    dropCached(bytes) {
      const drops = bytes.map(({ ino, from, to }) => {
        context.notifier.invalidateAttributes(ino);
        const restore = () => context.unused.restoreHoles(ino, from, to);
        return context.cache.flush(ino, from, to)?.then(restore) ?? restore();
      });
      return drops.some((d) => d !== null) ? Promise.all(drops).then(() => {}) : undefined;
    },
  };
}

function unopenedInodes({ fs, cache, times, freshOffline, unused }: ServeContext): UnopenedInodes {
  return {
    addAccessTime: (ino, copy) => times.addUnstored(ino, copy),
    writeOut: (ino) => cache.writeOut(ino),
    // A release need not invalidate the kernel's attributes, since st_blocks counts offline blocks.
    async releasing(ino, release) {
      const expiry = freshOffline.begin(ino);
      if (cache.writerCount(ino) > 0) await expiry;
      try {
        await cache.withoutPages(ino, () => unused.restoreHoles(ino)?.then(release) ?? release());
      } finally {
        await cache.drop(ino);
        // If the kernel forgot the inode during the release, discard its cache state now. The
        // FORGET handler did not, because the release was still using the inode.
        if (fs.refs.lookupCount(ino) === 0 && fs.refs.openCount(ino) === 1) cache.unused(ino);
      }
    },
  };
}
