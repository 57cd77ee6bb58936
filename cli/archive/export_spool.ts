/**
 * The temporary spool of an export that does not use the configured one.
 *
 * Invariant: it is locked before anything is put in it, so one with contents and no lock is abandoned.
 */

import { hostname, tmpdir } from "node:os";
import { join, resolve } from "node:path";
import { errnoOfCall, reasonOfCall } from "../../archive/stored/targets/disk_file.ts";
import { FsError } from "../../fs/io/errors.ts";

/** False also on a filesystem without locks, where nothing then counts as abandoned. */
function tryLock(dir: Deno.FsFile): boolean {
  try {
    return dir.tryLockSync(true);
  } catch {
    return false;
  }
}

function removeAbandoned(within: string, prefix: string): void {
  try {
    for (const { name, isDirectory } of Deno.readDirSync(within)) {
      const path = join(within, name);
      if (!isDirectory || !name.startsWith(prefix)) continue;
      if (Deno.lstatSync(path).uid !== Deno.uid()) continue;
      if ([...Deno.readDirSync(path)].length === 0) continue;
      using dir = Deno.openSync(path);
      if (tryLock(dir)) Deno.removeSync(path, { recursive: true });
    }
  } catch {
    // The place may not be listable, or another export clears it too. This one does not depend on it.
  }
}

/** A private directory, which is removed with all in it. So are those that killed exports have left. */
export function temporarySpool(given: string | undefined): { path: string } & Disposable {
  // On a shared filesystem, the locks of other hosts may not be seen.
  const within = resolve(given ?? tmpdir()), prefix = `scoutfs-export-${hostname()}_`;
  removeAbandoned(within, prefix);
  try {
    const path = Deno.makeTempDirSync({ prefix, dir: within }), dir = Deno.openSync(path);
    tryLock(dir);
    return {
      path,
      [Symbol.dispose]() {
        using _locked = dir;
        Deno.removeSync(path, { recursive: true });
      },
    };
  } catch (e) {
    throw new FsError(errnoOfCall(e), `spool ${given ?? "in $TMPDIR"}: ${reasonOfCall(e)}`);
  }
}
