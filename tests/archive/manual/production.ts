/**
 * docs/production.md on three hosts of the test site that have nothing but the package:
 * `deno test -A tests/archive/manual/production.ts`. The site's devices are small,
 * and its `scp`, `ipmitool`, `timedatectl` and file servers are stand-ins.
 */

import assert from "node:assert/strict";
import { type Host, type Site, until, withSite } from "../../site/site.ts";
import { bash } from "../../site/systems.ts";
import { type Example, examplesOf, examplesOn, mismatchOf } from "./examples.ts";

/** `deliver` takes the files from /site/post to their host. */
const STAND_INS = String.raw`
  install /dev/stdin /usr/local/bin/scp <<'END'
#!/bin/sh
for last; do :; done; to=/site/post/$(echo "$last" | tr -d :); mkdir -p $to; shift
for file; do [ "$file" = "$last" ] || cp -a "$file" $to; done
END
  install /dev/stdin /usr/local/bin/ipmitool <<'END'
#!/bin/sh
exec /site/bin/ipmitool $(echo "$*" | sed 's/bmc\([0-9]\).example.org/\1/')
END
  printf '#!/bin/sh\necho yes\n' | install /dev/stdin /usr/local/bin/timedatectl
  for name in nas offsite; do mkdir -p /site/$name; ln -s /site/$name /srv/$name; done
  mkdir -p /etc/cron.d; systemctl start network-online.target`;

const deliver = ({ dir }: Site, { name, root }: Host) =>
  bash(
    `post=${dir}/shared/post/${name}; [ ! -e $post ] || { cp -a $post/etc ${root}; rm -r $post; }`,
  );

async function run(host: Host, { command }: Example): Promise<string> {
  const printed = await host.sh(`exec 2>&1; cd\n${command.replace("mkfs", "mkfs -A")}`);
  return printed.replaceAll(/.*allowing with -A\n/g, "");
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
  await host.sh(
    "systemctl stop scoutfs-past scoutfs-archive scoutfs@vol; rm /etc/scoutfs/cluster.key",
  );
  assert.match(await host.sh(`! ${setup} 2>&1`), /copy the key from another host/);
  await host.sh("umask 077; seq -s. 30 >/etc/scoutfs/cluster.key");
  assert.match(await host.sh(`! ${setup} 2>&1`), /it has another key.*nothing was changed/);
}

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
    await examine(site.hosts[1]);
    assert.deepEqual([...unseen], []);
    assert.equal(mismatches.filter((text) => text !== null).join("\n"), "");
  }));
