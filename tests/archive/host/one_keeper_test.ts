/** A reload is refused beside another host's agent, where only one host may be the keeper. */

import assert from "node:assert/strict";
import { parseConfig } from "../../../archive/base/policy/config.ts";
import { requireOneKeeper } from "../../../archive/host/daemons/reload.ts";
import { bytesOfText } from "../../../format/text.ts";
import { Rig } from "../agent/rig.ts";
import { Cluster } from "../transfer/nodes/cluster.ts";

const TAPE = 'target.t = { drives = ["/dev/nst0"] }';
const bucket = (more = "") =>
  `target.b = { s3 = "https://s3.example.org/b", credentials = "/k"${more} }`;
const OVERWRITING = bucket(", conditional_writes = false");

Deno.test("tapes, and a catalog without conditional writes, need one keeper in a cluster", async () => {
  const rig = await Rig.make();
  const check = async (...lines: string[]) => {
    const text = ['mount = "/vol"', 'target.a.directory = "/a"', ...lines].join("\n");
    await requireOneKeeper(await rig.archive(), parseConfig("f", bytesOfText(text), () => null));
  };
  await check(TAPE, OVERWRITING);
  await using cluster = new Cluster(rig);
  await cluster.start("far");
  await rig.sleep(2000);
  await assert.rejects(check(TAPE), /runs on far too: .* the tapes of t/);
  await assert.rejects(check(OVERWRITING), /runs on far too: .* restore points on b/);
  await assert.rejects(check(OVERWRITING, 'keeper = ["far", "near"]'), /restore points on b/);
  await check(TAPE, OVERWRITING, 'keeper = "far"');
  await check(OVERWRITING, 'catalog.targets = ["a"]');
  await check(bucket());
});
