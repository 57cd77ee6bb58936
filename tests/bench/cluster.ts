/**
 * What nodes cost each other: three mounts on one machine, over devices in memory. They share its
 * processors, so each row also has what does not depend on that: messages and commits.
 *
 * `deno task bench cluster [ROUNDS]`; rows are medians, after one round that is not counted.
 */

import assert from "node:assert/strict";
import { leaderOf, leaveClean, type TestHost, withHosts } from "../helpers/hosts.ts";
import { run } from "../helpers/volume.ts";
import { tmpfs } from "./beds.ts";

const FILES = 20_000;
const TURNS = 1_000;

/** Works in `dir`, which is there; gives the number of its operations. */
type Work = (hosts: readonly TestHost[], dir: string) => Promise<number> | number;

const creating = (nodes: number): Work => async (hosts, dir) => {
  await Promise.all(
    hosts.slice(0, nodes).map((host) =>
      host.sh(`mkdir ${dir}/${host.nr} && cd ${dir}/${host.nr} &&
      for i in $(seq ${FILES}); do : > $i; done`)
    ),
  );
  return nodes * FILES;
};

const inTurns = (act: (dir: string, turn: number) => void): Work => (hosts, dir) => {
  Deno.createSync(`${hosts[0].mnt}/${dir}/file`).close();
  for (let turn = 0; turn < TURNS; turn++) act(`${hosts[turn % 2].mnt}/${dir}`, turn);
  return TURNS;
};

const ROWS: Record<string, Work> = {
  "two nodes touch one file in turns": inTurns((dir, turn) =>
    Deno.utimeSync(`${dir}/file`, turn, turn)
  ),
  "two nodes create in one directory in turns": inTurns((dir, turn) =>
    Deno.createSync(`${dir}/${turn}`).close()
  ),
  "one node creates": creating(1),
  "two nodes create, each in its directory": creating(2),
  "three nodes create, each in its directory": creating(3),
};

/** The columns so far: time and the mounts' processor time in µs, messages, commits. */
function readings(hosts: readonly TestHost[]): number[] {
  const sum = (of: (host: TestHost) => number) => hosts.reduce((n, host) => n + of(host), 0);
  const counter = (name: string) =>
    sum((host) => Number(Deno.readTextFileSync(`${host.mnt}/.scoutfs/counters/${name}`)));
  const ticks = sum((host) => {
    const fields = Deno.readTextFileSync(`/proc/${host.servers()[0]}/stat`).split(" ");
    return Number(fields[13]) + Number(fields[14]);
  });
  return [
    performance.now() * 1000,
    ticks * 10_000,
    counter("net_send_messages") + counter("net_recv_messages"),
    counter("trans_commit_written"),
  ];
}

async function measure(all: TestHost[], rounds: number): Promise<void> {
  await Promise.all(all.map((host) => host.mount()));
  // The leader last: most nodes of a cluster have their server elsewhere.
  const leader = await leaderOf(all), hosts = [...all.filter((h) => h !== leader), leader];
  console.log("| for each operation | µs | µs of the mounts' processors | messages | commits |");
  console.log("| --- | --- | --- | --- | --- |");
  let dirs = 0;
  for (const [name, work] of Object.entries(ROWS)) {
    const columns: number[][] = [[], [], [], []];
    for (let round = 0; round <= rounds; round++) {
      await hosts[0].sh(`mkdir ${++dirs}`);
      await run("sync", hosts.map((host) => host.mnt));
      const before = readings(hosts), operations = await work(hosts, `${dirs}`);
      if (round > 0) {
        readings(hosts).forEach((n, i) => columns[i].push((n - before[i]) / operations));
      }
    }
    const medians = columns.map((c) => Number(c.sort((a, b) => a - b)[rounds >> 1].toPrecision(3)));
    console.log(`| ${name} | ${medians.join(" | ")} |`);
  }
  await leaveClean(hosts);
}

export async function benchCluster([rounds = "3"]: readonly string[]): Promise<void> {
  const store = tmpfs();
  try {
    const options = { count: 3, bytes: 2 ** 33, store: store.path };
    const ran = await withHosts(options, (hosts) => measure(hosts, Number(rounds)));
    assert.ok(ran, "no loop devices to be had");
  } finally {
    await store.close();
  }
}
