/** What the real kernel caches on one host while another changes it: the cases of coherence.py. */

import assert from "node:assert/strict";
import { hostsTest, leaveClean } from "../helpers/hosts.ts";
import { run } from "../helpers/volume.ts";

const SCRIPT = new URL("coherence.py", import.meta.url).pathname;
/** Its functions without parameters. */
const CASES = [...Deno.readTextFileSync(SCRIPT).matchAll(/^def (\w+)\(\):/gm)].map((m) => m[1]);

for (const kernel of [null, "6.12", "5.15"]) {
  const name = `two hosts see each other's changes, as Linux ${kernel ?? "of this machine"}`;
  hostsTest(name, { count: 2, bytes: 2 ** 30 }, async (hosts, t) => {
    for (const host of hosts) {
      if (kernel !== null) host.variables = { SCOUTFS_AS_KERNEL: kernel };
      await host.mount(`quorum_slot_nr=${host.nr},orphan_scan_delay_ms=300`);
    }
    assert.ok(CASES.length > 0);
    for (const name of CASES) {
      await t.step(name.replaceAll("_", " "), async () => {
        const dirs = hosts.map((host) => `${host.mnt}/${name}`);
        await Deno.mkdir(dirs[0]);
        const ran = await run("timeout", ["90", "python3", SCRIPT, name, ...dirs]);
        assert.equal(ran.code, 0, ran.err);
      });
    }
    for (const host of hosts) assert.doesNotMatch(await host.log(), /defect/);
    await leaveClean(hosts);
  });
}
