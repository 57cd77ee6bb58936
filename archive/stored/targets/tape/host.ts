/**
 * The `TapeHost` of a real machine, with its drives, changer, locks and records. Creating it does
 * no I/O.
 */

import { constants, existsSync, statSync } from "node:fs";
import { dirname } from "node:path";
import process from "node:process";
import { closeFd, O_RDWR } from "../../../../fs/sys/libc.ts";
import type { TapeSettings } from "../../../base/policy/schema.ts";
import { reasonOfCall } from "../disk_file.ts";
import { openPrivate, tryLockFile } from "../lock_file.ts";
import { TapeError, type TapeHost } from "./hardware.ts";
import { MtxChanger } from "./mtx.ts";
import { StDrive } from "./st.ts";

function inDirectory<T>(path: string, call: () => T): T {
  try {
    Deno.mkdirSync(dirname(dirname(path)), { recursive: true });
    Deno.mkdirSync(dirname(path), { recursive: true, mode: 0o700 });
    return call();
  } catch (e) {
    throw new TapeError(`cannot open ${path}: ${reasonOfCall(e)}`);
  }
}

/**
 * Creates the host of a tape target. Its lock files are in `runtimeDir` rather than the spool,
 * because archives with different spools can share a library.
 */
export const systemHost = (
  { drives, changer, records, library_manages_keys: mayEncrypt }: TapeSettings,
  runtimeDir: string,
): TapeHost => ({
  drives: drives.map((path) => new StDrive(path, mayEncrypt)),
  changer: changer === undefined ? null : new MtxChanger(changer),
  tryLock(name) {
    const path = `${runtimeDir}/tape/${name}.lock`;
    return inDirectory(path, () => tryLockFile(path));
  },
  recordsPath: records,
  openRecords(creates) {
    if (!existsSync(records)) {
      if (!creates) return null;
      // Create the database with access only for its owner, because it holds the catalog, which
      // contains the names of all files in the volume.
      inDirectory(records, () => closeFd(openPrivate(records, O_RDWR | constants.O_CREAT)));
    }
    return new (process.getBuiltinModule("node:sqlite").DatabaseSync)(records);
  },
  recordsFile() {
    if (!existsSync(records)) return null;
    const stat = statSync(records, { bigint: true, throwIfNoEntry: false });
    return stat === undefined ? null : `${stat.dev} ${stat.ino}`;
  },
  closeRecords: (database) => database.close(),
});
