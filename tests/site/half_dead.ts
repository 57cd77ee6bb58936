/**
 * Faults that leave a host half dead, for steps.ts and the campaign. A `HalfDeath` strikes a member
 * that does not lead, demands that `status` says so, and returns when that host has mounted again.
 */

import assert from "node:assert/strict";
import { type Host, type Site, until } from "./site.ts";
import { bash } from "./systems.ts";
import { pause } from "../../fs/sys/pause.ts";

export type HalfDeath = (site: Site, victim: Host) => Promise<void>;

/** A mount option for `hangHost`. With the default, programs would wait for longer than tests allow. */
export const EVICT_SOON = "evict_timeout_ms=60000";
const SHORT_OUTAGE_MS = 13_000;

const addressOf = ({ nr }: Host) => `10.77.0.${nr}`;
const othersOf = (site: Site, victim: Host) => site.hosts.filter((host) => host !== victim);
const verdictOn = (host: Host) => host.sh("scoutfs status | tail -1");

export async function followersOf(site: Site): Promise<Host[]> {
  const leads = await site.each((host) =>
    host.succeeds("grep 1 /run/scoutfs/fs/scoutfs/*/quorum/is_leader")
  );
  return site.hosts.filter((_, i) => !leads[i]);
}

export async function leaderOf(site: Site): Promise<Host> {
  const followers = await followersOf(site);
  return site.hosts.find((host) => !followers.includes(host)) ?? assert.fail("nobody leads");
}

async function untilSaid(hosts: readonly Host[], what: string, verdict: string): Promise<void> {
  for (const host of hosts) {
    await until(
      `status names ${what}`,
      async () => new RegExp(verdict).test(await verdictOn(host)),
      120,
    );
  }
}

/** `act` must have the victim's mount fenced, and no other. */
async function fencing(site: Site, victim: Host, act: () => Promise<unknown>): Promise<void> {
  const rid = await victim.rid(), before = site.fenced().length;
  await act();
  await until(
    "it has a new mount",
    async () => ![rid, ""].includes(await victim.rid().catch(() => "")),
  );
  await victim.mounted();
  assert.deepEqual(
    new Set(site.fenced().slice(before).map((line) => line.split(" ")[1])),
    new Set([rid]),
  );
}

export const hangHost: HalfDeath = (site, victim) =>
  fencing(site, victim, async () => {
    const others = othersOf(site, victim);
    await victim.sh(`echo kept >/mnt/vol/held; sync /mnt/vol/held; touch /mnt/vol/held
      kill -STOP $(grep -ho '"pid":[0-9]*' /run/scoutfs/mounts/*.json | cut -d: -f2)`);
    const [read] = await Promise.all([
      others[0].sh("cat /mnt/vol/held; rm /mnt/vol/held"),
      untilSaid(
        site.hosts,
        "the hung host",
        `${addressOf(victim)} has (not given back a lock|kept)`,
      ),
    ]);
    assert.equal(read, "kept");
  });

/** The victim hears the others, and they do not hear it. */
export const splitOneWay: HalfDeath = (site, victim) =>
  fencing(site, victim, async () => {
    await victim.sh("ip rule add to 10.77.0.0/24 iif lo blackhole");
    await untilSaid(othersOf(site, victim), "the cut-off host", addressOf(victim));
  });

/** The victim may also be the leader. */
export const suspendHost: HalfDeath = (site, victim) =>
  fencing(site, victim, () => site.suspend(victim));

/** The leader loses its network for longer than the heartbeat timeout, as when a switch port restarts. */
export async function cutOffBriefly(site: Site): Promise<void> {
  const leader = await leaderOf(site), rid = await leader.rid(), before = site.fenced();
  const setPort = (how: string) => bash(`ip -n ${site.network} link set vb-${leader.name} ${how}`);
  await setPort("nomaster");
  await pause(SHORT_OUTAGE_MS);
  await setPort("master lan");
  await site.each((host) => host.sh("touch /mnt/vol; sync /mnt/vol"));
  await site.each((host) => host.until("scoutfs status"));
  assert.deepEqual([site.fenced(), await leader.rid()], [before, rid]);
}

/** Returns what repairs them. */
export function breakControllers(site: Site): () => void {
  const tool = `${site.dir}/shared/bin/ipmitool`, working = Deno.readTextFileSync(tool);
  Deno.writeTextFileSync(tool, "#!/bin/sh\nsleep 8; echo no session >&2; exit 1\n");
  return () => Deno.writeTextFileSync(tool, working);
}

export const loseController: HalfDeath = (site, victim) =>
  fencing(site, victim, async () => {
    const others = othersOf(site, victim),
      confirm = `scoutfs fenced --is-off ${addressOf(victim)}`;
    const verdict = `^critical: .*could not be fenced .*no session.*${confirm}`;
    assert.match(await others[0].sh(`! ${confirm} --yes 2>&1`), /is not taken as off/);
    const repair = breakControllers(site);
    await victim.cutPower();
    await untilSaid(others, "the failed fencing", verdict);
    const requests = site.fenced().length;
    await until("the next server asks", async () => {
      assert.match(
        await verdictOn(others.at(-1)!),
        new RegExp(verdict),
        "status forgets the failed fencing",
      );
      await pause(3_000);
      return site.fenced().length > requests;
    });
    await others.at(-1)!.sh(`${confirm} --yes`);
    for (const host of others) await host.sh("touch /mnt/vol; sync /mnt/vol");
    // The command of an earlier server may still run, and would switch the booting host off.
    for (const host of others) await host.until("! pgrep -x ipmi");
    repair();
    await victim.boot();
  });

/** Nobody is harmed while the leader stays. */
export const closePort: HalfDeath = async (site, victim) => {
  const rule = (verb: string) =>
    Promise.all(
      othersOf(site, victim).map((host) =>
        host.sh(`ip rule ${verb} to ${addressOf(victim)} ipproto tcp dport 24700 blackhole`)
      ),
    );
  await rule("add");
  await untilSaid(
    site.hosts,
    "the closed port",
    `cannot connect to the member at ${addressOf(victim)}`,
  );
  await rule("del");
  await site.each((host) => host.until("scoutfs status"));
};
