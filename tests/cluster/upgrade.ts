/**
 * Three members and a client of an older version are upgraded node by node under load (load.ts):
 *
 *     deno run -A tests/cluster/upgrade.ts [COMMIT | CHECKOUT]    # by default e52ac74
 *
 * Once the leader goes last and once a new one leads first, so that each version leads the other.
 * The upgraded cluster then gets a key as docs/filesystem/security.md says. It fails when something
 * acknowledged is lost, a call fails, a mount is fenced, or either version's fsck finds a problem.
 */

import assert from "node:assert/strict";
import { randomBytes } from "node:crypto";
import { setTimeout as pause } from "node:timers/promises";
import { checkoutOf } from "../helpers/checkout.ts";
import { leaderOf, leaveClean, PROGRAM, type TestHost, withHosts } from "../helpers/hosts.ts";
import { run, until } from "../helpers/volume.ts";
import { Load } from "./load.ts";

const HOSTS = { count: 4, members: 3, bytes: 2 ** 30 };
/** Changes that each mounted host makes between two steps. */
const CHANGES = 15;
const THINK_MS = 20;

class Cluster {
  readonly #load = new Load();
  /** Of each host that works: how to stop it, and how much it has done. */
  readonly #workers = new Map<TestHost, { stop: () => Promise<void>; steps: number }>();
  #failure: unknown = null;

  constructor(readonly hosts: readonly TestHost[], readonly old: string) {}

  async begin(): Promise<void> {
    await Promise.all(this.hosts.map((host) => this.#mount(host, this.old, "")));
    await this.#load.prepare(this.hosts[0]);
    for (const host of this.hosts) this.#work(host);
    await this.settle("all are old");
  }

  /** Unmounts a host and mounts it with this program, while the others work. */
  async remount(host: TestHost, program: string, options = ""): Promise<void> {
    await this.#workers.get(host)!.stop();
    await host.umount();
    await host.ended();
    await this.#mount(host, program, options);
    this.#work(host);
    await this.settle(`host ${host.nr} is mounted again`);
  }

  /** Lets every host work for a while; `status` of the new version must be content on each. */
  async settle(what: string): Promise<void> {
    for (const worker of this.#workers.values()) worker.steps = 0;
    const done = () => [...this.#workers.values()].every(({ steps }) => steps >= CHANGES);
    await until(() => this.#failure !== null || done(), "work on every host");
    if (this.#failure !== null) throw this.#failure;
    await Promise.all(this.hosts.map((host) => isWell(host)));
    const leader = await leaderOf(this.hosts);
    const versions = this.hosts.map((host) =>
      (host.program === this.old ? "old" : "new") + (host === leader ? " (leads)" : "")
    );
    console.log(`${what}: ${versions.join(", ")}; ${this.#load.acknowledged} acknowledged`);
  }

  async end(): Promise<void> {
    for (const worker of [...this.#workers.values()]) await worker.stop();
    for (const host of this.hosts) await this.#load.verify(host);
    await leaveClean(this.hosts.toReversed());
    this.hosts[0].program = this.old;
    await leaveClean(this.hosts);
    for (const host of this.hosts) assert.doesNotMatch(await host.log(), /fencing|refused a|error/);
    console.log("nothing is lost, nobody was fenced or refused, both versions' fsck: clean");
  }

  /** Without waiting: after a failure a call may never return. */
  abandon(): void {
    this.#failure ??= new Error("abandoned");
  }

  #mount(host: TestHost, program: string, options: string): Promise<void> {
    host.program = program;
    return host.mount(`${host.nr < HOSTS.members ? `quorum_slot_nr=${host.nr}` : "rw"},${options}`);
  }

  #work(host: TestHost): void {
    let isOver = false;
    const stop = async () => {
      isOver = true;
      await working;
      this.#workers.delete(host);
      if (this.#failure !== null) throw this.#failure;
    };
    const worker = { stop, steps: 0 };
    const working = (async () => {
      for (; !isOver && this.#failure === null; worker.steps++) {
        await this.#load.step(host);
        await pause(THINK_MS);
      }
    })().catch((e) => this.#failure ??= e);
    this.#workers.set(host, worker);
  }
}

async function isWell(host: TestHost): Promise<void> {
  const args = ["run", "-A", "--no-check", PROGRAM, "status", host.mnt];
  for (let tries = 1;; tries++) {
    const { code, out, err } = await run(Deno.execPath(), args, { env: host.env });
    if (code === 0) return;
    assert.ok(tries < 5, `status on host ${host.nr}: ${out}${err}`);
  }
}

async function oldLeadsToTheEnd(cluster: Cluster): Promise<void> {
  const leader = await leaderOf(cluster.hosts);
  for (const host of cluster.hosts) if (host !== leader) await cluster.remount(host, PROGRAM);
  assert.ok(leader.leads, "the old version has led all the others");
  await cluster.remount(leader, PROGRAM);
}

async function newLeadsFirst(cluster: Cluster): Promise<void> {
  const { hosts, old } = cluster, [first, ...rest] = hosts;
  await cluster.remount(first, PROGRAM);
  // Who wins an election cannot be chosen.
  for (let tries = 1; !first.leads; tries++) {
    assert.ok(tries < 30, "the new version is never elected");
    await cluster.remount(await leaderOf(hosts), old);
  }
  for (const host of rest) await cluster.remount(host, PROGRAM);
  assert.ok(first.leads, "the new version has led all the others");
}

async function getKey(cluster: Cluster): Promise<void> {
  const key = randomBytes(32).toString("base64"), file = (host: TestHost) => `${host.dir}/key`;
  for (const host of cluster.hosts) {
    Deno.writeTextFileSync(file(host), `none\n${key}\n`, { mode: 0o600 });
    await cluster.remount(host, PROGRAM, `cluster_key=${file(host)}`);
  }
  const passes = [[`${key}\nnone\n`, "accepted too (changed)"], [key, "keys: 1 (changed)"]];
  for (const [i, [text, line]] of passes.entries()) {
    for (const host of cluster.hosts) {
      Deno.writeTextFileSync(file(host), text);
      await until(() => host.logged(line), "the keys to be read");
    }
    await cluster.settle(`pass ${i + 2} of getting a key`);
  }
}

const dir = await Deno.makeTempDir({ prefix: "scoutfs-old-" });
try {
  const old = `${await checkoutOf(Deno.args[0] ?? "e52ac74", dir)}/scoutfs.ts`;
  for (const steps of [[oldLeadsToTheEnd], [newLeadsFirst, getKey]]) {
    const ran = await withHosts({ ...HOSTS, program: old }, async (hosts) => {
      const cluster = new Cluster(hosts, old);
      try {
        await cluster.begin();
        for (const step of steps) await step(cluster);
        await cluster.end();
      } catch (e) {
        cluster.abandon();
        for (const host of hosts) console.error((await host.log()).slice(-4000));
        throw e;
      }
    });
    assert.ok(ran, "no loop devices to be had");
  }
} finally {
  await Deno.remove(dir, { recursive: true });
}
