/**
 * Three real members under mixed load (load.ts) whose leader is killed again and again, and a client
 * that works with them and lives through it all, so that a leak has the time to show:
 *
 *     deno run -A tests/cluster/soak.ts [KILLS [SECONDS]]    # 30 kills, 120 s apart: an hour
 *
 * It fails when something acknowledged is lost, a host that lives gets an error or is to be fenced,
 * the volume is not clean at the end, or memory or used space grow.
 */

import assert, { AssertionError } from "node:assert/strict";
import { existsSync } from "node:fs";
import { setTimeout as pause } from "node:timers/promises";
import { leaderOf, leaveClean, type TestHost, withHosts } from "../helpers/hosts.ts";
import { Load } from "./load.ts";

export const SOAK_HOSTS = { count: 4, members: 3 };
/** Between two pieces of work of a host. */
const THINK_MS = 150;
/** Of what is to stay flat, the last third's most may be so many times that of the time before. */
const GROWTH = 1.25;

/** MiB, just before a kill. */
interface Sample {
  /** Of the largest mount. */
  memory: number;
  meta: number;
  data: number;
}

async function sample(hosts: readonly TestHost[]): Promise<Sample> {
  const resident = hosts.flatMap((host) => host.servers()).map((pid) =>
    Number(/VmRSS:\s*(\d+)/.exec(Deno.readTextFileSync(`/proc/${pid}/status`))![1]) >> 10
  );
  const { out, err, code } = await hosts[0].scoutfs("df", hosts[0].mnt);
  assert.equal(code, 0, err);
  const [meta, data] = [...out.matchAll(/(\d+)KB +\d+ +(\d+)/g)]
    .map(([, size, used]) => Number(size) * Number(used) >> 10);
  return { memory: Math.max(...resident), meta, data };
}

/** One round: all work, the leader is killed, the others go on, it comes back, all is read. */
async function round(
  hosts: readonly TestHost[],
  load: Load,
  ms: number,
  mount: (host: TestHost) => Promise<void>,
): Promise<Sample> {
  let victim: TestHost | null = null, over = false;
  const work = async (host: TestHost): Promise<void> => {
    try {
      for (; !over && host !== victim; await pause(THINK_MS)) await load.step(host);
    } catch (e) {
      if (e instanceof AssertionError || host !== victim) throw e;
    }
  };
  const working = hosts.map(work);
  const kill = async (): Promise<Sample> => {
    await pause(ms);
    const before = await sample(hosts);
    const leader = await leaderOf(hosts);
    Deno.writeTextFileSync(`${leader.dir}/../dead.${(await leader.control("rid")).trim()}`, "");
    victim = leader;
    // In the middle of something, whatever its own loop does just now.
    const last = load.append(leader).catch(() => {});
    await pause(Math.random() * 10);
    await leader.crash();
    await Promise.all([last, working[leader.nr]]);
    await leaderOf(hosts);
    await mount(leader);
    over = true;
    return before;
  };
  const [before] = await Promise.all([kill(), ...working]).finally(() => over = true);
  for (const host of hosts) await load.verify(host);
  return before;
}

export async function soak(
  hosts: readonly TestHost[],
  kills: number,
  everyMs: number,
  say: (line: string) => void,
): Promise<Sample[]> {
  const dir = `${hosts[0].dir}/..`;
  const fence = `[ -e ${dir}/dead.$SCOUTFS_FENCED_REQ_RID ] || { : > ${dir}/alive; exit 1; }`;
  Deno.writeTextFileSync(`${dir}/fence`, `#!/bin/sh\n${fence}\n`, { mode: 0o755 });
  const mount = (host: TestHost) =>
    host.mount(
      host.nr < SOAK_HOSTS.members ? `quorum_slot_nr=${host.nr},fence_run=${dir}/fence` : "rw",
    );
  await Promise.all(hosts.map(mount));
  const load = new Load(), samples: Sample[] = [], begun = Date.now();
  await load.prepare(hosts[0]);
  try {
    for (let nr = 1; nr <= kills; nr++) {
      const ms = Math.max(everyMs / 2, begun + nr * everyMs - Date.now());
      const { memory, meta, data } = samples[nr - 1] = await round(hosts, load, ms, mount);
      assert.ok(!existsSync(`${dir}/alive`), "a mount that lives was to be fenced");
      say(
        `kill ${nr}: ${load.acknowledged} changes acknowledged, all there; ` +
          `largest mount ${memory} MiB, used: metadata ${meta} MiB, data ${data} MiB`,
      );
    }
    assert.ok(load.acknowledged > 0);
    await leaveClean(hosts);
  } catch (e) {
    for (const host of hosts) console.error((await host.log()).slice(-4000));
    throw e;
  }
  return samples;
}

function assertFlat(samples: readonly Sample[]): void {
  for (const what of ["memory", "meta", "data"] as const) {
    const early = samples.map((s) => s[what]), late = early.splice(Math.ceil(early.length * 2 / 3));
    assert.ok(Math.max(...late) <= GROWTH * Math.max(...early), `${what} grows`);
  }
}

if (import.meta.main) {
  const [kills = 30, seconds = 120] = Deno.args.map(Number);
  const ran = await withHosts({ ...SOAK_HOSTS, bytes: 2 ** 31 }, async (hosts) => {
    const samples = await soak(hosts, kills, seconds * 1000, console.log);
    console.log("fsck: clean");
    assertFlat(samples);
    console.log("memory and used space are flat");
  });
  assert.ok(ran, "no loop devices to be had");
}
