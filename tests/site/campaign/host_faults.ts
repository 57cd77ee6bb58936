/** Hosts are shut down and crash, and their processes are killed. Nobody does more than switch on. */

import assert from "node:assert/strict";
import { pause } from "../../../fs/sys/pause.ts";
import { Load } from "../load.ts";
import { type Event, someHosts, strikeAndCheck } from "../rounds.ts";
import * as hardware from "../hardware_faults.ts";
import { type Disk, type Host, until } from "../site.ts";
import type { Step, World } from "./world.ts";
import { closePort, cutOffBriefly, followersOf, type HalfDeath } from "../half_dead.ts";
import { type Dice } from "./dice.ts";
import { type Kind, KINDS } from "./project.ts";

/** The users sync what they do, so the site's load is added, which mostly does not. */
export const hostEvent = (event: Event): Step => async (world, dice) => {
  const { site, history } = world, hosts = someHosts(site, dice), load = await Load.start(site);
  const witness = hosts.length === 1 && site.hosts.find((host) => host !== hosts[0]);
  const whileOff = async () => {
    if (!witness) return;
    await until("status misses the host", async () => !await witness.succeeds("scoutfs status"));
  };
  // A host that has lost its power may be fenced while it boots.
  if (event === "cut" && witness) world.maySwitchOff.add(hosts[0]);
  await load.goesOn();
  const since = `--since=@${Date.now() / 1000}`;
  const said = await world.hosts.strike(
    hosts,
    () => strikeAndCheck(site, load, event, hosts, dice, whileOff),
  );
  history.announce(`  ${said}`);
  // A mount that is killed at a shutdown loses little, so that the load seldom shows it.
  for (const host of event === "poweroff" || event === "reboot" ? site.hosts : []) {
    const failed = (await host.journal(since, "-ocat", "_PID=1")).match(/^scoutfs.*: Failed .*/gm);
    assert.equal(failed, null, `${host.name}: a service did not end in good order: ${failed}`);
  }
  await endLoad(world, dice, load);
  for (const host of site.hosts) assert.deepEqual(await host.givenUp(), [], "systemd gave up");
};

/** Other crashes seldom meet a program at work. This kills the mount under one of each kind. */
export const crashPrograms: Step = async (world, dice) => {
  for (const kind of dice.shuffled(Object.keys(KINDS) as Kind[])) {
    await world.withProject(dice, { kind }, async (project) => {
      const started = Promise.withResolvers<Host>();
      // The sync commits half of the program's work, as another user's would.
      const moment =
        `until [ $SECONDS -ge 5 ] || pgrep -f '^/bin/bash .* work ${project.path} '; do sleep 0.01; done
        sleep ${dice.below(100) / 1000}; sync -f /mnt/vol`;
      await Promise.all([
        project.work(dice, started.resolve),
        started.promise.then((host) => world.hosts.strike([host], () => host.killMount(moment))),
      ]);
    });
  }
};

/** Runs a fault under the site's load. Only the victims may lose work, or what they had not synced. */
async function underLoad(world: World, dice: Dice, victims: Host[], fault: () => Promise<void>) {
  const load = await Load.start(world.site);
  await load.goesOn();
  await world.hosts.strike(victims, fault);
  await load.check(victims);
  await endLoad(world, dice, load);
}

export const halfDeath = (fault: HalfDeath): Step => async (world, dice) => {
  const { site } = world, victim = dice.pick(await followersOf(site));
  world.maySwitchOff.add(victim);
  await underLoad(world, dice, [victim], () => fault(site, victim));
};

export const newSystemDisk: Step = async (world, dice) => {
  const { site, mountOptions } = world, victim = dice.pick(site.hosts);
  const options = victim.isBySetup && dice.oneIn(2) ? mountOptions : undefined;
  if (site.hosts.length > 1) world.maySwitchOff.add(victim);
  world.history.announce(`  of ${victim.name}${options ? ", which is set up again" : ""}`);
  await underLoad(world, dice, [victim], () => hardware.newSystemDisk(site, victim, options));
};

export const losePath = (disk: Disk): Step => async (world, dice) => {
  const { site } = world, victim = dice.pick(site.hosts);
  const givesWay = await hardware.mustGiveWay(site, victim, disk);
  if (givesWay) world.maySwitchOff.add(victim);
  world.history.announce(`  on ${victim.name}${givesWay ? ", which leads" : ""}`);
  await underLoad(world, dice, [victim], () => hardware.losePath(site, victim, disk));
};

export const pauseArray: Step = (world, dice) =>
  underLoad(world, dice, [], () => hardware.pauseArray(world.site));

/** The leader cannot reach the bucket meanwhile either. */
export const shortOutage: Step = (world, dice) =>
  underLoad(world, dice, [], () => world.duringOutage(cutOffBriefly(world.site)));

export const closedPort: Step = async ({ site }, dice) =>
  await closePort(site, dice.pick(await followersOf(site)));

/** No program may notice, and systemd must start each agent again. */
export const killAgents: Step = async (world, dice) => {
  const mainPid = "systemctl show -P MainPID scoutfs-archive", killed = new Map<Host, string>();
  for (const host of dice.shuffled(world.site.hosts)) {
    killed.set(host, await host.sh(mainPid));
    await world.run(host, "systemctl kill --signal=KILL scoutfs-archive");
    await pause(dice.below(10_000));
  }
  for (const [host, pid] of killed) await host.until(`${mainPid} | grep -vxE '0|${pid}'`);
};

async function endLoad(world: World, dice: Dice, load: Load): Promise<void> {
  const { history } = world;
  await load.stop();
  history.count("files of the load that were kept", load.kept.length);
  history.count("excused: unsynced files of a mount that crashed", load.excused);
  await world.administer(dice, "rm -rf /mnt/vol/load");
}
