/**
 * docs/production.md on three hosts of the test site that have nothing but the package:
 * `deno test -A tests/archive/manual/production.ts`.
 */

import assert from "node:assert/strict";
import { hostsOf, runOn, STAND_INS } from "../../site/pages.ts";
import { type Host, until, withSite } from "../../site/site.ts";
import { type Example, examplesOf, examplesOn, mismatchOf } from "./examples.ts";

/** These commands are repeated until they print this, since hosts take their time. */
const AWAITED: readonly [command: RegExp, printed: RegExp][] = [
  [/^scoutfs status\n/, /3 of 3[^]*^ok/m],
  [/status \| tail/, /^ok/],
  [/archive top/, /( idle\b[^]*){3}/],
  [/\^keeper/, /pid/],
];

/** Other pages show these commands too. */
const REPEATED = [
  "../filesystem/monitoring#is-all-well",
  "../filesystem/fencing#test-it-before-you-need-it",
].flatMap(examplesOf);

/** Who leads, and the fingerprint of the key. */
const VARYING = /host\d|keeper|mover|leader(?= )|member(?= )|leader: .*|\b[0-9a-f]{8}\b/g;

/** `setup` again, and the daily check of fencing with a controller that fails. */
async function examine(host: Host): Promise<void> {
  const setup = `scoutfs setup /dev/sdb /dev/sdc /mnt/vol -a 10.77.0.${host.nr} --fence ipmi`;
  assert.doesNotMatch(await host.sh(setup), /^(?!ok: )/m);
  await host.sh("scoutfs setup --check; systemctl is-active scoutfs-fence-check.timer");
  await host.sh("chmod -x /usr/local/bin/ipmitool; ! systemctl start scoutfs-fence-check");
  assert.match(
    await host.sh("! scoutfs status"),
    /^warning: fencing 10.77.0.1 would fail .*ipmitool/m,
  );
  await host.sh("chmod +x /usr/local/bin/ipmitool; scoutfs fenced --check; scoutfs status");
  await host.sh("systemctl stop scoutfs-past scoutfs-archive scoutfs@vol");
  await host.sh("umask 077; seq -s. 30 >/root/key");
  assert.match(
    await host.sh(`! ${setup} --force -o cluster_key=/root/key 2>&1`),
    /it has another key.*nothing was changed/,
  );
}

Deno.test("three hosts go into production by the manual, and come back after a power cut", () =>
  withSite({ hosts: ["unit", "unit", "unit"], isBare: true }, async (site) => {
    const mismatches: (string | null)[] = [], unseen = new Set(REPEATED);
    async function follow(example: Example): Promise<void> {
      const awaited = AWAITED.find(([command]) => command.test(example.command))?.[1];
      for (const host of hostsOf(site, example)) {
        let printed = "";
        if (awaited === undefined) printed = await runOn(site, host, example.command);
        else {
          await until(example.command, async () => {
            printed = await runOn(site, host, example.command).catch(() => "");
            return awaited.test(printed);
          });
        }
        for (const one of [example, ...REPEATED.filter((e) => e.command === example.command)]) {
          mismatches.push(mismatchOf(one, printed, VARYING));
          unseen.delete(one);
        }
      }
    }

    await site.each((host) => host.sh(STAND_INS));
    for (const example of examplesOn("../production")) {
      if (example.nr === 0 && example.block.endsWith("#prove-it/2")) {
        await site.each((host) => host.cutPower());
        await site.boot();
      }
      await follow(example);
      if (example.command.includes("fenced --test")) await site.hosts[2].mounted();
    }
    await site.each((host) => host.until("test -s /mnt/past/latest/numbers"));
    for (const name of ["setting-up#start-the-agent", "setting-up#where-the-agent-logs"]) {
      for (const example of examplesOf(name)) await follow(example);
    }
    await examine(site.hosts[1]);
    assert.deepEqual([...unseen], []);
    assert.equal(mismatches.filter((text) => text !== null).join("\n"), "");
  }));
