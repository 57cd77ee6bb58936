/** Reading a source directory whose filesystems misreport a size, or are not mounted. */

import assert from "node:assert/strict";
import type { SourceEntry } from "../../../../archive/base/import_source.ts";
import { SourceCalls } from "../../../../archive/stored/sources/calls.ts";
import { DirectoryReader } from "../../../../archive/stored/sources/directory.ts";
import { listLocal } from "../../../../archive/stored/sources/open.ts";
import { ImportRig } from "./rig.ts";

/** Lists `src` with the one file `part/f`, as if `part` were a mount point. */
async function listed(rig: ImportRig) {
  rig.sh("mkdir -p src/part; echo contents >src/part/f");
  const top = `${rig.place.dir}/src`, root = { target: "/", device: "1" };
  const callsWith = (...targets: string[]) =>
    new SourceCalls({ mounts: () => [root, ...targets.map((target) => ({ ...root, target }))] });
  const calls = callsWith(`${top}/part`), options = { volumeDevice: -1, idOf: () => null, calls };
  await using listing = await listLocal(rig.env(), [top], options);
  const entries = await Array.fromAsync(listing.entries()) as SourceEntry[];
  const { location } = entries.find(({ path, location }) => path === "part/f" && location)!;
  const { address } = listing;
  assert.ok("directory" in address);
  const reader = (isMounted: boolean) =>
    new DirectoryReader(address, isMounted ? calls : callsWith());
  return { location: location!, reader };
}

Deno.test("a file with more bytes than its size shows is not cut short", async () => {
  using rig = new ImportRig(["a"]);
  const { location, reader } = await listed(rig);
  await using source = reader(true);
  await using file = await source.open({ ...location, size: 4 });
  await assert.rejects(file.read(new Uint8Array(4), 0), /has more than the 4 bytes that it shows/);
});

Deno.test("a file on a filesystem that is not mounted is away, not deleted", async () => {
  using rig = new ImportRig(["a"]);
  const { location, reader } = await listed(rig);
  rig.sh("rm src/part/f");
  await using mounted = reader(true), unmounted = reader(false);
  await assert.rejects(mounted.open(location), { name: "DamageError" });
  await assert.rejects(unmounted.open(location), { name: "SourceAwayError", isPartial: true });
});
