/**
 * A simulated machine under a service manager: it boots, mounts, writes files, shuts down, loses its
 * power, and has its mount killed. It keeps real records of its mounts (fs/sys/host_record.ts) in a
 * directory, and leaves its cluster in the order of cli/mount/running.ts.
 */

import { ipv4Text } from "../../format/block.ts";
import { EIO, ENOLINK } from "../../format/errno.ts";
import { ROOT_NODE } from "../../fs/fuse/abi.ts";
import { failWhilePaused } from "../../fs/fuse/paused_calls.ts";
import { sleep, waitAtMost } from "../../fs/io/env.ts";
import { FsError } from "../../fs/io/errors.ts";
import { type HostIdentity, HostRecords, type ProcessTable } from "../../fs/sys/host_record.ts";
import { AT_SHUTDOWN, Departure, PUT_OFF_MS } from "../../net/departure.ts";
import { recordEnded } from "../../net/ended_mounts.ts";
import { graceOf } from "../../net/quorum/env.ts";
import { FSID, type SimCluster } from "../helpers/sim_cluster.ts";
import { Aborted } from "./fuse_channel.ts";
import { SimHost } from "./host.ts";

/** As packaging/scoutfs@.service has them. */
const CUT_OFF_MS = 20_000, KILL_MS = 180_000;
const WRITE_PAUSE_MS = 12_000;

/** A file that a program has written and closed. */
export interface Written {
  readonly name: string;
  readonly value: number;
  /** It must survive from now on. */
  isKept: boolean;
}

/** What machines share. */
export interface Site {
  readonly cluster: SimCluster;
  /** Mount option `fence_boot_wait_ms`. */
  readonly bootWaitMs: number;
  /** Mount option `evict_timeout_ms`. */
  readonly evictMs: number;
  readonly written: Written[];
  /** Mounts that may be fenced: they are not known to have ended, and their host is in trouble. */
  readonly exposed: Set<bigint>;
  /** What happened so far, by name. */
  readonly seen: Set<string>;
  note(seat: number, line: string): void;
  /** Cuts the machines off that are not reachable, and connects the others. */
  rewire(): void;
}

/** Lists mounts as ended; from this moment they count as fenced. */
export function vouch(cluster: SimCluster, rids: readonly bigint[]): Promise<void> {
  for (const rid of rids) cluster.fenced.add(rid);
  return recordEnded(cluster.meta, FSID, rids, (ms) => wait(cluster, ms));
}

export const wait = ({ world }: SimCluster, ms: number): Promise<void> =>
  new Promise((resolve) => world.schedule(null, ms, resolve));

export class Machine implements ProcessTable {
  power: "off" | "on" | "stopping" = "off";
  isIsolated = false;
  host: SimHost | null = null;
  /** Calls of its programs that failed. */
  failures = 0;
  /** When its program began the file that it is at; null between files. */
  busySince: number | null = null;
  /** When its program last finished an `fsync`. */
  syncedAt = 0;
  readonly records: HostRecords;
  #boots = 0;
  #pid = 0;
  /** What the present mount has written. */
  #own: Written[] = [];
  #writer = Promise.resolve();

  constructor(
    private readonly site: Site,
    readonly nr: number,
    readonly slot: number | null,
    readonly addr: number,
    readonly stateDir: string,
    readonly hardware: Pick<HostIdentity, "hardwareId" | "cards">,
  ) {
    this.records = new HostRecords(stateDir, FSID, this);
  }

  identity(): HostIdentity {
    const bootId = `${this.nr}.${this.#boots}`;
    return { machineId: `${this.nr}`, ...this.hardware, bootId, pidNamespace: "" };
  }

  hasAddress(address: string): boolean {
    return address === ipv4Text(this.addr);
  }

  process(pid: number): ReturnType<ProcessTable["process"]> {
    const runs = pid === this.#pid && this.host !== null;
    return runs ? { startTime: "0", state: "S", threads: 4 } : null;
  }

  boot(): void {
    if (this.power !== "off") return;
    this.site.note(this.nr, "boots");
    this.power = "on";
    this.#boots++;
    this.site.rewire();
    void this.#mount();
  }

  /** Its mount is exposed to fencing unless `isSpared`. */
  cutPower(isSpared = false): void {
    if (this.power === "off") return;
    this.site.note(this.nr, "loses its power");
    const { host } = this;
    if (host !== null && !isSpared) this.site.exposed.add(host.node.rid);
    this.power = "off";
    this.site.rewire();
    host?.node.crash();
  }

  kill(): void {
    this.site.note(this.nr, "has its mount killed");
    this.host?.node.crash();
  }

  /** Its programs write for `servicesMs` more. Resolves with whether the mount ended by itself. */
  async powerOff(servicesMs: number): Promise<boolean> {
    const { site, host } = this, boots = this.#boots;
    if (host === null || !host.mounted) return false;
    site.note(this.nr, `shuts down; its services take ${servicesMs} ms`);
    this.power = "stopping";
    await wait(site.cluster, servicesMs);
    const killed = wait(site.cluster, KILL_MS).then(() => false);
    const isClean = host.node.alive && await Promise.race([this.#leave(host), killed]);
    if (this.#boots === boots) this.cutPower(isClean);
    return isClean;
  }

  /** All that its mount has written so far must survive. */
  keepAll(): void {
    for (const file of this.#own) file.isKept = true;
  }

  async #mount(): Promise<void> {
    const { site, records, nr } = this, { cluster } = site, boots = this.#boots;
    const path = cluster.pathOf(this.addr);
    // The service manager tries again until the devices are there.
    while (path.fault !== null) await path.back;
    if (this.power !== "on" || this.#boots !== boots) return;
    await vouch(cluster, records.deadForCluster());
    if (this.power !== "on" || this.#boots !== boots) return;
    const knownDead = (rid: bigint) => records.provablyDead(rid);
    const grace = graceOf(site.bootWaitMs);
    const node = cluster.node(this.slot, {
      addr: this.addr,
      knownDead,
      grace,
      evictMs: site.evictMs,
    });
    const host = this.host = new SimHost(cluster, node, (line) => site.note(nr, line), 0);
    records.record(node.rid, ++this.#pid, this.addr);
    this.#own = [];
    const { trans } = host.fs, abort = node.onCrash;
    node.client.obeyPauses(trans, async () => {
      if (this.power === "stopping") await sleep(node.reactor, PUT_OFF_MS);
    });
    node.onFatal = () => {
      site.note(nr, "has its mount ended by an error");
      site.seen.add("fatal error");
      node.crash();
    };
    node.onCrash = () => {
      abort();
      this.host = this.busySince = null;
      // The service manager starts it again.
      void wait(cluster, 1_000 + node.random.below(4_000)).then(() => {
        if (this.power === "on" && this.#boots === boots) void this.#mount();
      });
    };
    const { parked } = host.kernel.channel;
    failWhilePaused(host.fs, { allParked: () => parked.values() });
    this.#writer = host.start().then(() => this.#write(host)).catch((e) => {
      if (node.alive && !(e instanceof Aborted)) cluster.world.failure ??= e;
    });
  }

  /** Into the root directory, whose lock all machines take turns in. */
  async #write(host: SimHost): Promise<void> {
    const { kernel, fs, node: { random, reactor, rid } } = host, { site } = this;
    for (let nr = 1; host.ready; nr++) {
      const written = { name: `${rid}.${nr}`, value: 1 + random.below(1 << 30), isKept: false };
      this.busySince = reactor.now();
      try {
        const made = await kernel.create(ROOT_NODE, written.name);
        const file = await kernel.open(made, true);
        await kernel.write(file, 0, written.value);
        if (random.oneIn(4)) written.isKept = await kernel.fsync(file).then(() => true);
        if (written.isKept) this.syncedAt = reactor.now();
        await kernel.close(file);
        kernel.put(made);
        site.written.push(written);
        this.#own.push(written);
      } catch (e) {
        if (!(e instanceof FsError)) throw e;
        if (e.errno === ENOLINK && fs.trans.isPaused) site.seen.add("refused");
        else if (e.errno === EIO && host.node.path.fault === "fails") site.seen.add("read failed");
        else throw e;
        this.failures++;
      }
      this.busySince = null;
      await sleep(reactor, random.below(WRITE_PAUSE_MS));
    }
  }

  async #leave(host: SimHost): Promise<boolean> {
    const { fs, node } = host, { site } = this, { cluster } = site;
    const departure = new Departure({
      clock: node.reactor,
      link: node.client,
      handOver: () => node.slot === null ? Promise.resolve() : node.server.handOver(),
      heartbeatTimeoutMs: () => 10_000,
      log: (line) => site.note(this.nr, line),
    });
    departure.hurry(AT_SHUTDOWN);
    host.ready = false;
    await waitAtMost(node.reactor, CUT_OFF_MS, this.#writer);
    host.kernel.channel.abort();
    try {
      fs.refs.forgetAll();
      await departure.commit(fs);
      this.keepAll();
      cluster.farewells.add(node.rid);
      const parting = await departure.leave();
      await node.quorum?.stop();
      if (!node.alive) return false;
      if (parting === "abandoned") node.gate.close();
      if (parting !== "answered" && node.quorum?.accounted !== false) {
        await vouch(cluster, [node.rid]);
      }
      site.note(this.nr, `has left: ${parting}`);
      site.seen.add(parting);
      return node.left = true;
    } catch (e) {
      if (node.alive) cluster.world.failure ??= e;
      return false;
    }
  }
}
