/**
 * docs/production.md on three hosts of the test site that have nothing but the package:
 * `deno test -A tests/archive/manual/production.ts`. The site's devices are small and have other names,
 * and its `scp`, `ipmitool` and file servers are stand-ins.
 */

import assert from "node:assert/strict";
import { type Host, type Site, until, withSite } from "../../site/site.ts";
import { bash } from "../../site/systems.ts";
import { type Example, examplesOf, examplesOn, mismatchOf } from "./examples.ts";

/** `deliver` takes the files from /site/post to their host. */
const STAND_INS = String.raw`
  install /dev/stdin /usr/local/bin/scp <<'END'
#!/bin/sh
to=/site/post/$(echo "$3" | tr -d :); mkdir -p $to; cp -a "$2" $to
END
  install /dev/stdin /usr/local/bin/ipmitool <<'END'
#!/bin/sh
exec /site/bin/ipmitool $(echo "$*" | sed 's/bmc\([0-9]\).example.org/\1/')
END
  for name in nas offsite; do mkdir -p /site/$name; ln -s /site/$name /srv/$name; done
  mkdir -p /etc/cron.d; systemctl start network-online.target`;

const deliver = ({ dir }: Site, { name, root }: Host) =>
  bash(
    `post=${dir}/shared/post/${name}; [ ! -e $post ] || { cp -a $post/etc ${root}; rm -r $post; }`,
  );

/** In a shell that keeps its variables. */
function run(host: Host, { command }: Example): Promise<string> {
  const fitted = command.replace("mkfs", "mkfs -A").replace("=/dev/sdb", "=/srv/disks/meta")
    .replace("=/dev/sdc", "=/srv/disks/data");
  return host.sh(`exec 2>&1; cd; set -a; [ ! -e .variables ] || . ./.variables
${fitted}export -p >.variables`).then((printed) => printed.replaceAll(/.*allowing with -A\n/g, ""));
}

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

Deno.test("three hosts go into production by the manual, and come back after a power cut", () =>
  withSite({ hosts: ["unit", "unit", "unit"], isBare: true }, async (site) => {
    const mismatches: (string | null)[] = [], unseen = new Set(REPEATED);
    async function follow(example: Example): Promise<void> {
      const name = example.prompt.slice(0, -1) || "host1";
      const awaited = AWAITED.find(([command]) => command.test(example.command))?.[1];
      for (const host of site.hosts.filter((host) => name === "all" || host.name === name)) {
        await deliver(site, host);
        let printed = "";
        if (awaited === undefined) printed = await run(host, example);
        else {
          await until(example.command, async () => {
            printed = await run(host, example).catch(() => "");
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
    assert.deepEqual([...unseen], []);
    assert.equal(mismatches.filter((text) => text !== null).join("\n"), "");
  }));
