/**
 * A simulated cluster whose machines (machine.ts) are shut down, rebooted, lose their power, have their
 * mounts killed or stopped, lose their devices or network, cannot be fenced and are cloned, in rounds. A run
 * fails when a mount writes after it counted as fenced, a file is lost that was closed before an orderly shutdown or
 * synced, a healthy host is fenced, `status` hides whom the others wait for, or the cluster does not come back.
 */

import assert from "node:assert/strict";
import { cpSync } from "node:fs";
import { ridText } from "../../format/mount_name.ts";
import { DEFAULT_MOUNT_OPTIONS } from "../../fs/engine/options.ts";
import { ROOT_NODE } from "../../fs/fuse/abi.ts";
import { HostRecords } from "../../fs/sys/host_record.ts";
import { exists } from "../../fs/sys/paths.ts";
import { DISK_HEARTBEAT_MS } from "../../net/quorum/disk_heartbeat.ts";
import type { FenceRequest } from "../../net/fencing/requests.ts";
import { checkVolume } from "../helpers/check_volume.ts";
import { FSID, SimCluster, type SimNode, slotAddr } from "../helpers/sim_cluster.ts";
import { SeededRandom } from "../helpers/sim_reactor.ts";
import { Machine, type Site, vouch, wait, type Written } from "./machine.ts";
import { ipv4Text } from "../../format/block.ts";
import { PATH_FAULTS, type PathFault } from "../helpers/sim_path.ts";
import { statusOn } from "../helpers/sim_status.ts";

export const EVENTS = [
  "poweroff",
  "one by one",
  "reboot",
  "power cut of all",
  "power cut",
  "kill",
  "clone",
  "mixed",
  "stop",
  "device wait",
  "failing fence",
  "lost path",
  "array outage",
  "short outage",
] as const;
export type OutageEvent = typeof EVENTS[number];

const ROUNDS = 2;
const FENCE_MS = 3_100;
/** For all to be mounted again, from the beginning of a round. */
const RETURN_MS = 900_000;
/** A server looks for proofs once a second. */
const NOTICE_MS = 1_500;
/** A round of the server can have begun just before a mount stops. */
const LATE_MS = 100;
const STALL_MS = 160_000;
/** After so long a wait, `status` must name its cause. */
const NAMED_MS = 60_000;
const { quorumDeviceTimeoutMs: DEVICE_TIMEOUT_MS } = DEFAULT_MOUNT_OPTIONS;
/** A leader that has lost its path must have a successor after this time. */
const REPLACED_MS = 60_000;
/** After an outage of the array, the hosts' paths come back within this time. */
const FAILOVER_MS = 30_000;
/** No host may be fenced for losing its network for this long (docs/filesystem/cluster.md). */
const SHORT_OUTAGE_MS = 19_000;
/** Stands for a path that is not repaired before its host is fenced. */
const FOR_EVER_MS = 400_000;

class Outages implements Site {
  readonly cluster: SimCluster;
  readonly bootWaitMs: number;
  readonly evictMs: number;
  readonly written: Written[] = [];
  readonly exposed = new Set<bigint>();
  readonly seen = new Set<string>();
  readonly #random: SeededRandom;
  readonly #machines: Machine[];
  /** Since when the host of an exposed mount has been able to vouch for it. */
  readonly #backSince = new Map<bigint, number>();

  constructor(seed: number, private readonly dir: string) {
    const random = this.#random = new SeededRandom(seed * 7919 + 17);
    this.bootWaitMs = random.oneIn(4) ? 90_000 : DEFAULT_MOUNT_OPTIONS.fenceBootWaitMs;
    this.evictMs = [0, 30_000, 90_000, 90_000][random.below(4)];
    const members = [2, 3, 3, 3, 3, 3, 3, 5][random.below(8)], nodes = members + random.below(2);
    this.cluster = new SimCluster(seed, { slots: members, metaBytes: 2 ** 30, dataBytes: 2 ** 35 });
    this.cluster.onFenceRequest = (request) => this.#judge(request);
    this.cluster.switchOff = (addr) => this.#switchOff(addr);
    this.#machines = Array.from({ length: nodes }, (_, nr) => {
      const slot = nr < members ? nr : null, addr = slot === null ? 0x0a000101 : slotAddr(slot);
      const hardware = {
        hardwareId: random.oneIn(2) ? `uuid ${nr}` : "",
        cards: random.oneIn(2) ? [`card ${nr}`] : [],
      };
      return new Machine(this, nr, slot, addr, `${dir}/${nr}`, hardware);
    });
  }

  note(seat: number | "-", line: string): void {
    this.cluster.log.push(`${this.cluster.world.now.toFixed(1)} ${seat} ${line}`);
  }

  rewire(): void {
    const { world } = this.cluster;
    world.healAll();
    for (const a of this.#machines) {
      if (a.power !== "off" && !a.isIsolated) continue;
      for (const b of this.#machines) if (a !== b) world.cut(a.addr, b.addr);
    }
    // Whatever has died before is dead on a machine that runs.
    for (const { power, records } of this.#machines) {
      if (power !== "on") continue;
      for (const rid of records.deadMounts()) {
        if (!this.#backSince.has(rid)) this.#backSince.set(rid, world.now);
      }
    }
  }

  /** Does not throw: a server would take that for its own failure, and start again. */
  #judge({ rid }: FenceRequest): void {
    const { world } = this.cluster, backMs = world.now - (this.#backSince.get(rid) ?? Infinity);
    const why = !this.exposed.has(rid) ? "is healthy" : backMs >= NOTICE_MS ? "is back" : null;
    if (why !== null) world.failure ??= new Error(`${ridText(rid)} is fenced, but its host ${why}`);
    this.seen.add("fenced");
  }

  /** The fence command, which switches the machine on again. */
  #switchOff(addr: number): void {
    const machine = this.#machines.find((m) => m.addr === addr)!;
    if (machine.power === "off") return;
    // Two members that stay apart would fence each other in turns.
    for (const any of this.#machines) any.isIsolated = false;
    machine.cutPower();
    void this.#bootAfter(machine, 20_000);
  }

  async #bootAfter(machine: Machine, mostMs: number): Promise<void> {
    await this.#wait(mostMs);
    machine.boot();
  }

  #wait(mostMs: number): Promise<void> {
    return wait(this.cluster, this.#random.below(mostMs));
  }

  /** One or more, in any order; often all. */
  #some(): Machine[] {
    const random = this.#random, rest = [...this.#machines];
    const length = random.oneIn(2) ? rest.length : 1 + random.below(rest.length);
    return Array.from({ length }, () => rest.splice(random.below(rest.length), 1)[0]);
  }

  async #powerOff(machine: Machine, servicesMs: number): Promise<void> {
    assert.ok(await machine.powerOff(servicesMs), `machine ${machine.nr} cannot shut down`);
  }

  /** A paused machine has nothing uncommitted, whatever becomes of it. */
  #cutPaused(): void {
    for (const machine of this.#machines) {
      if (machine.host?.fs.trans.isPaused !== true || this.#random.oneIn(2)) continue;
      machine.keepAll();
      machine.cutPower();
      this.seen.add("cut while paused");
    }
  }

  async #event(what: OutageEvent): Promise<void> {
    const random = this.#random, all = this.#machines, { world } = this.cluster;
    const each = (some: Machine[], act: (m: Machine) => Promise<void>) =>
      Promise.all(some.map(act));
    const bootAll = (mostMs: number) => each(all, (m) => this.#bootAfter(m, mostMs));
    const services = () => random.below(random.oneIn(8) ? 50_000 : 8_000);
    switch (what) {
      case "poweroff": {
        const failures = all.map((m) => m.failures), times = all.map(services), begun = world.now;
        await each(all, (m) => this.#wait(3_000).then(() => this.#powerOff(m, times[m.nr])));
        assert.deepEqual(all.map((m) => m.failures), failures, "a service could not write");
        assert.ok(world.now - begun < Math.max(...times) + 30_000, "the shutdown took long");
        return void await bootAll(random.oneIn(2) ? 60_000 : 1_000);
      }
      case "one by one":
        for (const machine of this.#some()) {
          await this.#powerOff(machine, services());
          await this.#wait(random.oneIn(3) ? 30_000 : 1_000);
        }
        this.#cutPaused();
        return void await bootAll(random.oneIn(2) ? 60_000 : 1_000);
      case "reboot":
        return void await each(this.#some(), async (machine) => {
          await this.#wait(10_000);
          await this.#powerOff(machine, services());
          await this.#bootAfter(machine, 30_000);
        });
      case "power cut of all":
        for (const machine of all) machine.cutPower(true);
        return void await bootAll(this.bootWaitMs);
      case "power cut":
        for (const machine of this.#some()) machine.cutPower();
        return void await bootAll(60_000);
      case "kill":
        return void await each(this.#some(), (m) => this.#wait(2_000).then(() => m.kill()));
      case "clone":
        return await this.#clone(this.#some()[0]);
      case "stop":
        return await this.#stop(this.#some()[0]);
      case "device wait": {
        // The thread of its filesystem is held in a call. Its mount is not exposed to fencing.
        const { node } = this.#some()[0].host!, ms = random.below(STALL_MS);
        node.reactor.pause(ms);
        return await this.#watchStatus(node, ms);
      }
      case "failing fence":
        return await this.#failToFence(this.#some()[0]);
      case "lost path":
        return await this.#losePath(
          random.oneIn(2)
            ? this.#some()[0]
            : all.find((m) => m.host!.node === this.cluster.leader)!,
        );
      case "array outage": {
        // No mount is exposed to fencing.
        const fault = PATH_FAULTS[random.below(PATH_FAULTS.length)], ms = random.below(400_000);
        this.seen.add(`array ${fault}`);
        return void await each(all, async (machine) => {
          await this.#wait(1_000);
          await this.#breakPath(machine, fault, ms + random.below(FAILOVER_MS));
        });
      }
      case "short outage": {
        // No mount is exposed to fencing.
        const leader = all.find((m) => m.host!.node === this.cluster.leader)!;
        const { term } = this.cluster.leader!;
        await this.#isolate(
          random.oneIn(4) ? this.#some()[0] : leader,
          random.below(SHORT_OUTAGE_MS),
        );
        await wait(this.cluster, STALL_MS);
        return void (this.cluster.leader?.term !== term && this.seen.add("replaced, and spared"));
      }
      case "mixed":
        return void await each(this.#some(), async (machine) => {
          await this.#wait(20_000);
          if (random.oneIn(3)) return machine.kill();
          if (random.oneIn(2)) machine.cutPower();
          else await machine.powerOff(services());
          await this.#bootAfter(machine, 60_000);
        });
    }
  }

  /** A leader that stops is replaced and fenced. Any other mount may be fenced only after `evictMs`. */
  async #stop(machine: Machine): Promise<void> {
    const { cluster, evictMs } = this, { node } = machine.host!, ms = this.#random.below(STALL_MS);
    const leads = cluster.leader === node, canFence = !this.#random.oneIn(3);
    this.note(machine.nr, `stops for ${ms} ms`);
    node.stop(ms);
    if (leads) this.exposed.add(node.rid);
    else if (evictMs > 0 && ms >= evictMs - LATE_MS) {
      void wait(cluster, evictMs - LATE_MS).then(() => this.exposed.add(node.rid));
    }
    if (!canFence) cluster.fence = "refuse";
    await this.#watchStatus(node, ms);
    if (!leads && !node.alive) this.seen.add("evicted");
    if (canFence && evictMs > 0 && ms > evictMs + 10_000 && node.alive) {
      assert.deepEqual(this.#longWaiters(node), [], "a mount without life is not evicted");
    }
    cluster.fence = "kill";
    await wait(cluster, FENCE_MS);
  }

  /** Resolves when the path works again, which is after `ms`. */
  async #breakPath(machine: Machine, fault: PathFault, ms: number): Promise<void> {
    const { node } = machine.host!;
    this.note(machine.nr, `its path ${fault} for ${ms} ms`);
    node.path.break(fault);
    // A thread that calls a fast device directly is blocked with it.
    for (const reactor of fault === "hangs" ? [node.reactor, node.serverReactor] : []) {
      if (this.#random.oneIn(2)) reactor.pause(ms);
    }
    await wait(this.cluster, ms);
    node.path.repair();
  }

  /**
   * One host loses its path. A leader must be replaced after the timeout, and a member that blocks
   * others must be evicted. Neither may be fenced any earlier, and a client is never fenced.
   */
  async #losePath(machine: Machine): Promise<void> {
    const { cluster, evictMs } = this, random = this.#random, { node } = machine.host!;
    const leads = cluster.leader === node, { term } = cluster.leader!;
    const limitMs = leads ? DEVICE_TIMEOUT_MS : machine.slot === null ? 0 : evictMs;
    const ms = limitMs > 0 && random.oneIn(2) ? FOR_EVER_MS : random.below(STALL_MS);
    const repaired = this.#breakPath(machine, PATH_FAULTS[random.below(PATH_FAULTS.length)], ms);
    // The last disk heartbeat can be one round older than the loss of the path.
    if (limitMs > 0 && ms >= limitMs - DISK_HEARTBEAT_MS) {
      void wait(cluster, limitMs - DISK_HEARTBEAT_MS).then(() => this.exposed.add(node.rid));
    }
    if (leads) await this.#watchLeaderWithoutPath(node, ms);
    else await this.#watchStatus(node, ms);
    if (ms === FOR_EVER_MS) {
      const others = this.#machines.filter((other) => other !== machine), since = cluster.world.now;
      while (node.path.fault !== null && others.some(({ syncedAt }) => syncedAt <= since)) {
        await wait(cluster, 1_000);
      }
      assert.deepEqual(this.#longWaiters(node), [], "a host without its path blocks the others");
      if (!node.alive) this.seen.add(leads ? "leader gave way" : "evicted without path");
    }
    await repaired;
    if (!this.exposed.has(node.rid)) assert.equal(cluster.leader?.term, term, "the leader changed");
    await wait(cluster, FENCE_MS);
  }

  /** Checks that `status` names only the leader and its device, and that a successor comes in time. */
  async #watchLeaderWithoutPath(leader: SimNode, ms: number): Promise<void> {
    const { cluster } = this, { term } = leader, begun = cluster.world.now;
    const other = this.#machines.find(({ addr }) => addr !== leader.addr)!;
    await wait(cluster, Math.min(ms, 15_000 + this.#random.below(15_000)));
    if (cluster.world.now + 3_000 < begun + ms) {
      const { problems } = await statusOn(other.host!.node);
      assert.match(problems[0] ?? "", /^the leader at .* has not written to the metadata device/);
      assert.deepEqual(problems.filter((problem) => problem.includes("the node at")), []);
    }
    if (ms < REPLACED_MS) return;
    await wait(cluster, begun + REPLACED_MS - cluster.world.now);
    assert.ok((cluster.leader?.term ?? 0) > term, "a leader without its path is not replaced");
  }

  /** It ends when fencing is repaired, the administrator confirms that the host is off, or the host boots. */
  async #failToFence(machine: Machine): Promise<void> {
    const { cluster } = this, { node } = machine.host!, random = this.#random;
    const isReclaimed = () => cluster.reclaimed.has(node.rid);
    cluster.fence = random.oneIn(2) ? "refuse" : "absent";
    machine.cutPower();
    await this.#watchStatus(node, 30_000 + random.below(90_000));
    assert.ok(!isReclaimed(), "a mount is reclaimed although fencing fails");
    const end = ["repaired", "confirmed", "booted"][random.below(3)];
    this.seen.add(`failing fence ${end}`);
    if (end === "repaired") cluster.fence = "kill";
    else if (end === "confirmed") await vouch(cluster, [node.rid]);
    else machine.boot();
    while (!isReclaimed()) await wait(cluster, 1_000);
    cluster.fence = "kill";
    machine.boot();
  }

  /** The other machines whose programs have waited for NAMED_MS. */
  #longWaiters(culprit: SimNode): number[] {
    const { now } = this.cluster.world;
    return this.#machines.filter(({ addr, busySince }) =>
      addr !== culprit.addr && now - (busySince ?? now) >= NAMED_MS
    )
      .map(({ nr }) => nr);
  }

  /** Runs `status` on the other machines for `ms`, or until `culprit` is fenced. */
  async #watchStatus(culprit: SimNode, ms: number): Promise<void> {
    const { cluster } = this, end = cluster.world.now + ms, address = ipv4Text(culprit.addr);
    const others = this.#machines.filter(({ addr }) => addr !== culprit.addr);
    const failure = `fence request for ${ridText(culprit.rid)}: error`, logged = cluster.log.length;
    const lasts = () => cluster.world.now < end && !cluster.fenced.has(culprit.rid);
    while (lasts()) {
      const hasFailed = cluster.log.slice(logged).some((line) => line.endsWith(failure));
      if (hasFailed || this.#longWaiters(culprit).length > 0) {
        const { health, problems } = await statusOn(
          others[this.#random.below(others.length)].host!.node,
        );
        if (!lasts()) return;
        const expected = hasFailed ? `${address} could not be fenced (` : ` at ${address}`;
        assert.ok(problems.some((p) => p.includes(expected)), `status only says: ${problems}`);
        if (hasFailed) assert.equal(health, "critical");
        this.seen.add(hasFailed ? "failure shown" : "culprit named");
      }
      await wait(cluster, Math.min(end - cluster.world.now, this.#random.below(10_000)));
    }
  }

  /** A clone boots, and vouches for what it can. Then the original is missed, but can still write. */
  async #clone(original: Machine): Promise<void> {
    const identity = { ...original.identity(), bootId: "of the clone" };
    const { hardwareId, cards = [] } = identity;
    const differences = [
      "directory",
      ...hardwareId === "" ? [] : ["hardware id"],
      ...cards.length === 0 ? [] : ["cards"],
      ...hardwareId !== "" && cards.length > 0 ? [] : ["address"],
    ];
    const difference = differences[this.#random.below(differences.length)];
    this.note(original.nr, `has a clone, which differs in its ${difference} alone`);
    this.seen.add(`clone with another ${difference}`);
    if (difference === "hardware id") identity.hardwareId = "other";
    if (difference === "cards") identity.cards = ["other"];
    const stateDir = difference === "directory" ? `${this.dir}/copy` : original.stateDir;
    if (difference === "directory") cpSync(original.stateDir, stateDir, { recursive: true });
    const records = new HostRecords(stateDir, FSID, {
      identity: () => identity,
      hasAddress: () => difference !== "address",
      process: () => null,
    });
    await vouch(this.cluster, records.deadForCluster());
    assert.ok(
      !this.cluster.fenced.has(original.host!.node.rid),
      "a clone vouches for its original",
    );
    if (difference === "directory") Deno.removeSync(stateDir, { recursive: true });
    // Of two members that lose each other, either may be fenced.
    const isPair = this.#machines.filter((m) => m.slot !== null).length === 2;
    for (const { host } of isPair ? this.#machines : [original]) this.exposed.add(host!.node.rid);
    await this.#isolate(original, 50_000);
  }

  async #isolate(machine: Machine, ms: number): Promise<void> {
    this.note(machine.nr, `has no network for ${ms} ms`);
    machine.isIsolated = true;
    this.rewire();
    await wait(this.cluster, ms);
    machine.isIsolated = false;
    this.rewire();
  }

  /** Runs the world until `work` is done, and then until all machines are at work. */
  async #during(what: string, work: Promise<unknown>): Promise<void> {
    const { world } = this.cluster;
    let isDone = false;
    work.then(() => isDone = true, (e) => world.failure ??= e);
    await world.until(RETURN_MS, () => isDone, what);
  }

  #untilWell(): Promise<void> {
    const isWell = () =>
      this.#machines.every(({ host }) => host?.mounted && host.node.client.state === "active") &&
      this.cluster.mountedRids().length === this.#machines.length;
    return this.cluster.world.until(RETURN_MS, isWell, "all machines are mounted");
  }

  async #untilOk(): Promise<void> {
    while ((await statusOn(this.#some()[0].host!.node)).health !== "ok") {
      await wait(this.cluster, 1_000);
    }
  }

  async #verify(): Promise<void> {
    const { kernel } = this.#some()[0].host!;
    for (const { name, value } of this.written.filter((file) => file.isKept)) {
      const node = await kernel.lookup(ROOT_NODE, name);
      assert.ok(node !== null, `the file ${name} is lost`);
      const file = await kernel.open(node, false);
      assert.equal(await kernel.read(file, 0), value, `the data of ${name}`);
      await kernel.close(file);
      kernel.put(node);
    }
    const unsure = this.written.filter((file) => !file.isKept);
    this.written.splice(0, Infinity, ...unsure);
  }

  async run(only?: OutageEvent): Promise<string[]> {
    const { world, meta, data } = this.cluster;
    for (const machine of this.#machines) machine.boot();
    await this.#untilWell();
    for (let round = 0; round < ROUNDS; round++) {
      await world.run(this.#random.below(5_000));
      const what = only ?? EVENTS[this.#random.below(EVENTS.length)];
      this.note("-", `ROUND: ${what}`);
      this.seen.add(what);
      await this.#during(what, this.#event(what));
      await this.#untilWell();
      // A fence command that began while a host was off may still be at work.
      await world.run(FENCE_MS);
      await this.#untilWell();
      await this.#during("status is ok", this.#untilOk());
      await this.#during("reading the files", this.#verify());
    }
    await this.#during("the end", Promise.all(this.#machines.map((m) => this.#powerOff(m, 0))));
    return checkVolume(meta, data).problems;
  }
}

export interface OutagesOutcome {
  /** Empty: all is well. */
  readonly problems: string[];
  readonly timeline: readonly string[];
  /** What happened, by name. */
  readonly seen: ReadonlySet<string>;
}

/** The same seed always gives the same outcome. With `only`, every round has that event. */
export async function simulateOutages(seed: number, only?: OutageEvent): Promise<OutagesOutcome> {
  // Each record is flushed.
  const where = exists("/dev/shm") ? { dir: "/dev/shm" } : {};
  const dir = Deno.makeTempDirSync({ ...where, prefix: "scoutfs-outages-" });
  const site = new Outages(seed, dir);
  const problems = await site.run(only).catch((e) => [e instanceof Error ? `${e.stack}` : `${e}`]);
  Deno.removeSync(dir, { recursive: true });
  return { problems, timeline: site.cluster.log, seen: site.seen };
}
