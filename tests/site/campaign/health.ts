/** What must hold after each round: `status` has returned to ok by itself, and nothing keeps growing. */

import assert from "node:assert/strict";
import { bash } from "../systems.ts";
import type { Step, World } from "./world.ts";

/** As on a small host, so that the caches are full soon. */
export const CACHE_MIB = 128;

const MOUNT = `$(grep -ho '"pid":[0-9]*' /run/scoutfs/mounts/*.json | cut -d: -f2)`;
const SPOOL = "/var/spool/scoutfs";
const AGENT = "$(systemctl show -P MainPID scoutfs-archive)";
const memory = (pid: string) => `awk '/^RssAnon/ { print int($2 / 1024) }' /proc/${pid}/status`;
const descriptors = (pid: string) => `ls /proc/${pid}/fd | wc -l`;
/** Files come and go while they are counted. */
const size = (path: string, how = "-m") =>
  `{ du -s ${how} ${path} 2>/dev/null || true; } | cut -f1`;

/** The users' data does not grow, so each of these has a ceiling, however long a campaign runs. */
const CEILINGS: Record<string, [script: string, most: number]> = {
  // As docs/filesystem/sizing.md promises.
  "MiB of a mount's memory": [memory(MOUNT), CACHE_MIB + 512],
  "MiB of an agent's memory": [memory(AGENT), 768],
  "descriptors of a mount": [descriptors(MOUNT), 200],
  "descriptors of an agent": [descriptors(AGENT), 300],
  // An agent makes its spool only when it first needs it.
  "MiB in a spool": [`if [ -e ${SPOOL} ]; then ${size(SPOOL)}; else echo 0; fi`, 384],
  "MiB in .archive": [size("/mnt/vol/.archive"), 16],
  "inodes in .archive": [size("/mnt/vol/.archive", "--inodes"), 3000],
};
/** Five times the users' data. */
const MOST_TARGET_MIB = 2500;

function measured({ history }: World, what: string, amount: number, most: number): void {
  history.note(`${amount} ${what}`);
  history.peak(`at most: ${what}`, amount);
  assert.ok(amount <= most, `${amount} ${what}`);
}

export const requireHealth: Step = async (world, dice) => {
  const { configuration, targets } = world;
  await world.untilStatus(dice, "status is ok again", ({ health }) => health === "ok");
  for (const host of world.site.hosts) {
    await host.until("scoutfs status");
    for (const [what, [script, most]] of Object.entries(CEILINGS)) {
      measured(world, what, parseInt(await host.sh(script)), most);
    }
  }
  const mib = parseInt(await bash(size(`${targets.nas}/${configuration.directory}`)));
  measured(world, "MiB on the directory target", mib, MOST_TARGET_MIB);
};
