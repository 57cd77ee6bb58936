/** A wait for offline data by a request that does not read or write that data itself. */

import { SM_SIZE } from "../../format/constants.ts";
import { LOCK_READ } from "../../format/wire.ts";
import type { Fs } from "../engine/fs.ts";
import { blocksOf, getFile, offlineIn, retryAfterWait } from "../ops/file.ts";
import { run } from "./handler.ts";
import type { FuseRequest } from "./request.ts";

/** Lists `req` as a waiter until the bytes of a file are online, by default all of them. */
export async function untilOnline(
  fs: Fs,
  req: FuseRequest,
  waitOp: number,
  { ino, from = 0, to }: { ino: number; from?: number; to?: number },
): Promise<void> {
  const look = () =>
    run(fs, req, (op) => {
      const h = getFile(op, fs, ino, LOCK_READ);
      return offlineIn(op, fs, h, Math.floor(from / SM_SIZE), blocksOf(to ?? h.inode.size));
    });
  const wait = await look();
  if (wait !== null) {
    await retryAfterWait(fs, { ino, id: req.unique, caller: req }, waitOp, wait, look);
  }
}
