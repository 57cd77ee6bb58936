/**
 * deno run -A tests/cluster/random_calls.ts [CALLS [TURN [SEED]]]
 *
 * The long form of random_calls.py on two real mounts, after which the volume must be sound.
 */

import assert from "node:assert/strict";
import { leaveClean, withHosts } from "../helpers/hosts.ts";

const [calls = "1000000", turn = "10", seed = "1"] = Deno.args;
const script = new URL("random_calls.py", import.meta.url).pathname;

const ran = await withHosts({ count: 2, bytes: 2 ** 30, store: "/dev/shm" }, async (hosts) => {
  for (const host of hosts) await host.mount();
  const args = ["-B", script, ...hosts.map((host) => host.mnt), calls, turn, seed];
  assert.ok((await new Deno.Command("python3", { args }).spawn().status).success);
  for (const host of hosts) assert.doesNotMatch(await host.log(), /defect|become shorter/);
  await leaveClean(hosts);
});
assert.ok(ran, "this needs root, FUSE and loop devices");
