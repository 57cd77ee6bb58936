/** The real drives, changer, locks and records of a tape target. Making it touches nothing. */

import { constants, existsSync } from "node:fs";
import { dirname } from "node:path";
import process from "node:process";
import { EAGAIN } from "../../../format/errno.ts";
import { FsError } from "../../../fs/io/errors.ts";
import {
  closeFd,
  cString,
  errno,
  libc,
  LOCK_EX,
  LOCK_NB,
  O_CLOEXEC,
  O_RDWR,
} from "../../../fs/sys/libc.ts";
import type { TapeSettings } from "../../policy/schema.ts";
import { reasonOfCall } from "../disk_file.ts";
import { TapeError, type TapeHost } from "./hardware.ts";
import { MtxChanger } from "./mtx.ts";
import { StDrive } from "./st.ts";

/** Not the spool: archives with different spools can share a library. */
const LOCKS = "/run/scoutfs/tape";

function inDirectory<T>(path: string, call: () => T): T {
  try {
    Deno.mkdirSync(dirname(dirname(path)), { recursive: true });
    Deno.mkdirSync(dirname(path), { recursive: true, mode: 0o700 });
    return call();
  } catch (e) {
    throw new TapeError(`cannot open ${path}: ${reasonOfCall(e)}`);
  }
}

function openPrivate(path: string): number {
  const fd = libc.open(cString(path), O_RDWR | constants.O_CREAT | O_CLOEXEC, 0o600);
  if (fd < 0) throw new FsError(errno());
  return fd;
}

function tryLock(name: string): Disposable | null {
  const path = `${LOCKS}/${name}.lock`;
  return inDirectory(path, () => {
    using held = new DisposableStack();
    const fd = held.adopt(openPrivate(path), closeFd);
    if (libc.flock(fd, LOCK_EX | LOCK_NB) === 0) return held.move();
    if (errno() !== EAGAIN) throw new FsError(errno());
    return null;
  });
}

export const systemHost = ({ drives, changer, records }: TapeSettings): TapeHost => ({
  drives: drives.map((path) => new StDrive(path)),
  changer: changer === undefined ? null : new MtxChanger(changer),
  tryLock,
  recordsPath: records,
  openRecords(creates) {
    if (!existsSync(records)) {
      if (!creates) return null;
      // They have the names of all files.
      inDirectory(records, () => closeFd(openPrivate(records)));
    }
    return new (process.getBuiltinModule("node:sqlite").DatabaseSync)(records);
  },
  closeRecords: (database) => database.close(),
});
