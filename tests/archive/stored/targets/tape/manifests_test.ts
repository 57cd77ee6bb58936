/** Each cartridge collects the manifests of its own packs. */

import assert from "node:assert/strict";
import { Buffer } from "node:buffer";
import { decodeHead } from "../../../../../archive/stored/targets/tape/layout.ts";
import { LEAST_COLLECTED } from "../../../../../archive/stored/targets/tape/manifests.ts";
import type { Cartridge } from "./drive.ts";
import { TapeSite } from "./site.ts";

/** A01 is full and has collected its manifests. A02 has one pack and the newest checkpoint. */
async function collected() {
  const site = await TapeSite.begin({ cartridges: 3, capacity: Infinity });
  site.set({ packBytes: 8192 });
  site.files(LEAST_COLLECTED, 5000);
  assert.equal(await site.once(), "");
  site.library.get("A01").capacity = 0;
  site.file("late");
  assert.equal(await site.once(), "");
  await site.endAll();
  return site;
}

/** For each file of that kind: how many manifests it has. */
const manifestsIn = (cartridge: Cartridge, kind: string): number[] =>
  cartridge.files().filter(([first]) => first && decodeHead(first)?.kind === kind)
    .map((records) => Buffer.concat(records).toString("latin1"))
    .map((text) => text.split(".archive/tape/objects/manifests/").length - 1);

const heldManifests = async (site: TapeSite) =>
  (await Array.fromAsync(site.target().list("manifests/"))).length;

async function assertRestores(site: TapeSite, contents: Map<string, Uint8Array>) {
  assert.deepEqual(await site.restoreAll(), []);
  await site.stage();
  assert.deepEqual(site.contents(), contents);
}

Deno.test("tape: a checkpoint leaves out the manifests that another cartridge has", async () => {
  await using site = await collected();
  const [first, second] = site.library.all, contents = site.contents();
  assert.deepEqual(manifestsIn(first, "manifests"), [LEAST_COLLECTED]);
  assert.deepEqual(manifestsIn(second, "checkpoint"), [1]);
  await site.loseAll();
  assert.doesNotMatch(await site.admin((admin) => admin.rebuild([])), /failed/);
  assert.equal(await heldManifests(site), LEAST_COLLECTED + 1);
  assert.ok(first.reads < 10, "the packs of a full cartridge are not read");
  await assertRestores(site, contents);
});

Deno.test("tape: a restore does without an exported cartridge, whose import brings its manifests", async () => {
  await using site = await collected();
  const contents = site.contents();
  await site.admin((admin) => admin.export(["A01"]));
  await site.loseAll();
  await site.admin((admin) => admin.rebuild([]));
  assert.equal(await heldManifests(site), 1);
  assert.deepEqual(await site.restoreAll(), []);
  await site.admin((admin) => admin.import([]));
  assert.equal(await heldManifests(site), LEAST_COLLECTED + 1);
  await site.stage();
  assert.deepEqual(site.contents(), contents);
});

Deno.test("tape: an unreadable file of manifests loses nothing", async () => {
  await using site = await collected();
  const [first] = site.library.all, contents = site.contents();
  first.bad.add(first.items.findIndex((i) => i !== "mark" && decodeHead(i)?.kind === "manifests"));
  await site.loseAll();
  await site.admin((admin) => admin.rebuild([]));
  assert.match(site.log.join("\n"), /manifests in file \d+ of A01 will be read from their packs/);
  await assertRestores(site, contents);
});

Deno.test("tape: the manifests of a drained cartridge go with its packs", async () => {
  await using site = await collected();
  await site.target().drain("A01", { dryRun: false });
  await site.endAll();
  await site.admin((admin) => admin.export(["A01"]));
  await site.loseAll();
  await site.admin((admin) => admin.rebuild([]));
  assert.equal(await heldManifests(site), LEAST_COLLECTED + 1);
  assert.doesNotMatch(site.log.join("\n"), /warning/);
});
