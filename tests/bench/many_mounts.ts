/**
 * What each client costs the server, as a cluster grows to 16 mounts on one machine. Three are members
 * of the quorum. The leader's mount does no work, so what its process uses is the server's. Only
 * counts, processor time and memory are printed: the mounts share the processors. Each row includes
 * what idle mounts cost while it ran.
 *
 * `deno task bench mounts [COUNT…]`
 */

import assert from "node:assert/strict";
import { setTimeout as sleep } from "node:timers/promises";
import { leaderOf, leaveClean, type TestHost, withHosts } from "../helpers/hosts.ts";
import { tmpfs } from "./beds.ts";
import { memory, processorTime } from "./usage.ts";

const MEMBERS = 3;
const IDLE_SECONDS = 30;
const WALKS = 20;

/** Works in `dir`, which is there; gives the number of its operations. */
type Work = (clients: readonly TestHost[], dir: string) => Promise<number>;

/** Each client makes `count` files, $i; afterwards the next one must see them. */
const eachMakes =
  (count: number, where: (host: TestHost) => string, command: string): Work =>
  async (clients, dir) => {
    await Promise.all(
      clients.map((host) =>
        host.sh(`mkdir -p ${dir}/${where(host)} && cd ${dir}/${where(host)} &&
      for i in $(seq -f ${host.nr}.%g ${count}); do ${command} || exit; done`)
      ),
    );
    for (const [i, host] of clients.entries()) {
      const names = Deno.readDirSync(`${clients.at(i - 1)!.mnt}/${dir}/${where(host)}`);
      assert.equal([...names].filter(({ name }) => name.startsWith(`${host.nr}.`)).length, count);
    }
    return count * clients.length;
  };

const ROWS: Record<string, Work> = {
  "a second of an idle client": async (clients) => {
    await sleep(IDLE_SECONDS * 1000);
    return IDLE_SECONDS * (clients.length + 1);
  },
  "a create, in own directories": eachMakes(5000, (host) => `${host.nr}`, ": >$i"),
  "a create and fsync, in own directories": eachMakes(
    200,
    (host) => `${host.nr}`,
    ": >$i; sync $i",
  ),
  "a create, all in one directory": eachMakes(200, () => "all", ": >$i"),
  "a create, sync and walk, the others idle": async ([writer, walker], dir) => {
    for (let i = 0; i < WALKS; i++) {
      const ino = await writer.sh(`: >${dir}/${i}; sync ${dir}; stat -c %i ${dir}/${i}`);
      const { out } = await walker.scoutfs("walk-inodes", "data_seq", "0", "-1", walker.mnt);
      assert.equal(out.trim().split(/\s+/).at(-1), ino.trim(), "the last entry of the walk");
    }
    return WALKS;
  },
};

const pidOf = (host: TestHost): number => host.servers()[0];
const counter = (host: TestHost, name: string): number =>
  Number(Deno.readTextFileSync(`${host.mnt}/.scoutfs/counters/${name}`));

function readings(leader: TestHost, clients: readonly TestHost[]): number[] {
  const messages = [leader, ...clients].map((host) =>
    counter(host, "net_send_messages") + counter(host, "net_recv_messages")
  );
  return [
    messages.reduce((a, b) => a + b),
    counter(leader, "server_commit_worker"),
    processorTime(pidOf(leader)),
  ];
}

async function measure(hosts: readonly TestHost[]): Promise<void> {
  await Promise.all(hosts.slice(0, MEMBERS).map((host) => host.mount()));
  for (const host of hosts.slice(MEMBERS)) await host.mount("acl");
  const leader = await leaderOf(hosts), clients = hosts.filter((host) => host !== leader);
  let dirs = 0;
  for (const [name, work] of Object.entries(ROWS)) {
    await clients[0].sh(`mkdir ${++dirs}; sync .`);
    const before = readings(leader, clients), operations = await work(clients, `${dirs}`);
    const costs = readings(leader, clients).map((n, i) => (n - before[i]) / operations);
    const resident = (host: TestHost) => memory(pidOf(host), "VmRSS");
    const median = clients.map(resident).sort((a, b) => a - b)[clients.length >> 1];
    const cells = [...costs, resident(leader), median].map((n) => Number(n.toPrecision(3)));
    console.log(`| ${[hosts.length, name, ...cells].join(" | ")} |`);
  }
  await leaveClean(hosts);
}

export async function benchMounts(args: readonly string[]): Promise<void> {
  const counts = args.length > 0 ? args.map(Number) : [4, 16];
  assert.ok(counts.every((n) => Number.isInteger(n) && n >= MEMBERS), "counts begin at 3");
  console.log(
    "| mounts | for each | messages | server commits | µs of the leader's processor " +
      "| MiB of the leader | MiB of a client |\n| --- | --- | --- | --- | --- | --- | --- |",
  );
  for (const count of counts) {
    const store = tmpfs();
    try {
      const options = { count, members: MEMBERS, bytes: 2 ** 33, store: store.path };
      assert.ok(await withHosts(options, measure), "no loop devices to be had");
    } finally {
      await store.close();
    }
  }
}
