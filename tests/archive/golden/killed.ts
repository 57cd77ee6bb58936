/**
 * Preloaded into the program, it kills the process right after its `$SCOUTFS_KILL_AFTER`th change to a
 * target or to the archive's values in the volume.
 */

import { Home } from "../../../archive/stored/state/home.ts";
import { DirectoryTarget } from "../../../archive/stored/targets/directory.ts";
import { S3Target } from "../../../archive/stored/targets/s3/bucket.ts";
import { TapeTarget } from "../../../archive/stored/targets/tape/target.ts";

if (Deno.env.has("SCOUTFS_TAPES")) await import("./stored_tapes.ts");

let left = Number(Deno.env.get("SCOUTFS_KILL_AFTER"));

function count(object: object, method: string): void {
  const change = Reflect.get(object, method);
  Reflect.set(object, method, async function (this: object, ...args: unknown[]) {
    await change.apply(this, args);
    if (--left > 0) return;
    // The model's cartridges keep what was written, as real ones do.
    dispatchEvent(new Event("unload"));
    Deno.kill(Deno.pid, "SIGKILL");
  });
}

for (const { prototype } of [DirectoryTarget, S3Target, TapeTarget]) count(prototype, "store");
count(Home.prototype, "set");
