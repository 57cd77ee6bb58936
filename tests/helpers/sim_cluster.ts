/**
 * A cluster in one process: a volume in memory, nodes with the real quorum service, server, store
 * and client connection on a simulated network, a fencing oracle, and model mounts that use the
 * locks and commit. What must never happen is asserted as it would happen (cluster §28).
 */

import assert from "node:assert/strict";
import { QuorumBlock } from "../../format/quorum.ts";
import {
  QUORUM_BLKNO,
  QUORUM_BLOCKS,
  QUORUM_EVENT_BEGIN,
  SM_SIZE,
  SUPER_BLKNO,
} from "../../format/constants.ts";
import { SuperBlock } from "../../format/super.ts";
import type { Key } from "../../format/key.ts";
import type { Device } from "../../fs/io/device.ts";
import type { FsError } from "../../fs/io/errors.ts";
import type { Network } from "../../fs/io/networks.ts";
import { Gate } from "../../fs/io/gate.ts";
import { MemDevice } from "../../fs/io/memory_device.ts";
import { makeFilesystem } from "../../fs/volume/mkfs.ts";
import { ClientConnection, type ClientEnv } from "../../net/client.ts";
import { type FenceAgent, type FenceRequest } from "../../net/fencing/requests.ts";
import { ridText } from "../../format/mount_name.ts";
import {
  isReplaced,
  presentSlots,
  type Slots,
  slotsOf,
  SmallBlocks,
} from "../../net/quorum/blocks.ts";
import { type ClusterKey, Keyring } from "../../net/keys/keyring.ts";
import { KeyedReactor } from "../../net/keys/reactor.ts";
import { withoutRepeats } from "../../net/log.ts";
import type { Grace } from "../../net/quorum/env.ts";
import { QuorumService } from "../../net/quorum/service.ts";
import { Server } from "../../net/server/server.ts";
import { openServerStore, type ServerStore } from "../../net/store/store.ts";
import { compatible, ModelMount } from "./model_mount.ts";
import { SeededRandom, type SimReactor, SimWorld } from "./sim_reactor.ts";
import { SimPath } from "./sim_path.ts";
import { DEFAULT_MOUNT_OPTIONS } from "../../fs/engine/options.ts";
import { ShuffledQueue } from "./shuffled_queue.ts";
import { type Reactor, sleep } from "../../fs/io/env.ts";
import { Pulse, PULSE_MS } from "../../net/health/pulse.ts";
import { HealthResponder } from "../../net/health/responder.ts";

export const FSID = 0x0123456789abcdefn;
export const FMT_VERS = 2;
const PORT = 42000;

export const slotAddr = (slot: number): number => 0x0a000001 + slot;

/**
 * How the fencing oracle answers. "cut path" leaves the mount running without its devices, and
 * "wrong host" reports success without touching it.
 */
export type FenceMode = "kill" | "refuse" | "absent" | "cut path" | "wrong host";

export interface ClusterOptions {
  slots: number;
  fence?: FenceMode;
  chunked?: boolean;
  udpLoss?: number;
  metaBytes?: number;
  dataBytes?: number;
  /** Cluster keys of every node that is not given its own. */
  keys?: readonly ClusterKey[];
  /** Mount option `quorum_device_timeout_ms` of every node that is not given its own. */
  deviceTimeoutMs?: number;
  /** Prints what nodes log. */
  verbose?: boolean;
}

interface Volume {
  readonly meta: MemDevice;
  readonly data: MemDevice;
}
/** Each kind of volume is made once; copies share its pages. */
const volumes = new Map<string, Volume>();

function newVolume(slots: number, metaBytes: number, dataBytes: number): Volume {
  const kind = `${slots} ${metaBytes} ${dataBytes}`;
  const known = volumes.get(kind);
  if (known !== undefined) return known;
  const meta = new MemDevice(metaBytes), data = new MemDevice(dataBytes);
  makeFilesystem(meta, data, {
    fsid: FSID,
    uuid: new Uint8Array(16).fill(7),
    time: { sec: 1_600_000_000, nsec: 0 },
    fmtVers: FMT_VERS,
    metaBytes,
    dataBytes,
    slots: Array.from({ length: slots }, (_, nr) => ({ nr, addr: slotAddr(nr), port: PORT })),
  });
  volumes.set(kind, { meta, data });
  return { meta, data };
}

export class SimCluster {
  readonly world: SimWorld;
  readonly meta: MemDevice;
  readonly data: MemDevice;
  readonly slots: Slots;
  readonly nodes = new Map<bigint, SimNode>();
  fence: FenceMode;
  readonly verbose: boolean;
  readonly keys: readonly ClusterKey[] | undefined;
  readonly deviceTimeoutMs: number;
  readonly log: string[] = [];
  /** Rids that completed a farewell, that were fenced, and that were reclaimed. */
  readonly farewells = new Set<bigint>();
  readonly fenced = new Set<bigint>();
  readonly reclaimed = new Set<bigint>();
  /** While false, a server's reclaim of a mount never ends. */
  reclaims = true;
  /** Greatest term of a server that was up (invariant 7). */
  maxUpTerm = 0;
  onFenceRequest: (request: FenceRequest) => void = () => {};
  /** What fencing does to the host at an address, besides ending the mount. */
  switchOff: (addr: number) => void = () => {};
  #superSeq: bigint;
  readonly #paths = new Map<number, SimPath>();

  constructor(seed: number, options: ClusterOptions) {
    this.world = new SimWorld(seed, {
      chunked: options.chunked ?? true,
      udpLoss: options.udpLoss ?? 0,
    });
    this.fence = options.fence ?? "kill";
    this.verbose = options.verbose ?? false;
    const metaBytes = options.metaBytes ?? 256 << 20;
    this.keys = options.keys;
    this.deviceTimeoutMs = options.deviceTimeoutMs ?? DEFAULT_MOUNT_OPTIONS.quorumDeviceTimeoutMs;
    const dataBytes = options.dataBytes ?? 1 << 30;
    this.meta = new MemDevice(metaBytes, { name: "meta" });
    this.data = new MemDevice(dataBytes, { name: "data" });
    const made = newVolume(options.slots, metaBytes, dataBytes);
    made.meta.copyTo(this.meta);
    made.data.copyTo(this.data);
    const sb = new SmallBlocks(this.meta, FSID).readSuper();
    this.slots = slotsOf(sb.qconf);
    this.#superSeq = sb.hdr.seq;
  }

  /** A new mount: of a quorum slot, or a plain client on host `addr`. */
  node(slot: number | null, options: Partial<NodeOptions> = {}): SimNode {
    const addr = slot === null ? options.addr ?? 0x0a000101 : slotAddr(slot);
    const node = new SimNode(this, slot, addr, options);
    this.nodes.set(node.rid, node);
    return node;
  }

  /** The path of the host at `addr` to both devices. */
  pathOf(addr: number): SimPath {
    if (!this.#paths.has(addr)) this.#paths.set(addr, new SimPath());
    return this.#paths.get(addr)!;
  }

  get leader(): SimNode | null {
    let best: SimNode | null = null;
    for (const node of this.nodes.values()) {
      if (node.alive && node.server.state === "up" && node.term > (best?.term ?? 0)) best = node;
    }
    return best;
  }

  mountedRids(): bigint[] {
    return this.leader?.store?.mountedClients().map((m) => m.rid) ?? [];
  }

  /** Invariants of super writes: 7 and 10. */
  superWritten(node: SimNode, bytes: Uint8Array): void {
    const { hdr } = SuperBlock.at(bytes);
    assert.equal(hdr.seq, this.#superSeq + 1n, "super.hdr.seq grows by one per write (10)");
    this.#superSeq = hdr.seq;
    assert.ok(node.term >= this.maxUpTerm, `super written in term ${node.term} (7)`);
  }

  /** Invariant 19: what mounts may do under one lock is compatible, until they are reclaimed. */
  judge(key: Key): void {
    const holders: SimNode[] = [];
    for (const node of this.nodes.values()) {
      if (!node.left && !this.reclaimed.has(node.rid) && node.lockMode(key) > 0) holders.push(node);
    }
    for (const a of holders) {
      for (const b of holders) {
        if (a.rid >= b.rid) continue;
        const modes = [a, b].map((n) => n.lockMode(key));
        assert.ok(
          compatible(modes[0], modes[1]),
          `lock ${key}: ${ridText(a.rid)} has ${modes[0]}, ${ridText(b.rid)} has ${modes[1]} (19)`,
        );
      }
    }
  }

  /** Invariant 12: who is reclaimed said farewell or was fenced. */
  reclaiming(rid: bigint): void {
    assert.ok(
      this.farewells.has(rid) || this.fenced.has(rid),
      `reclaim of ${ridText(rid)} without farewell or fencing (12)`,
    );
    this.reclaimed.add(rid);
  }
}

export interface NodeOptions {
  addr: number;
  knownDead: (rid: bigint) => boolean;
  grace: Grace;
  /** Mount option `evict_timeout_ms`. Without it the node ignores health, as version 0.3 does. */
  evictMs: number;
  /** Mount option `quorum_device_timeout_ms`. Null: no disk heartbeats, as in version 0.4. */
  deviceTimeoutMs: number | null;
  hasAddress: () => boolean;
  /** Does not start a client: only quorum and server. */
  noClient: boolean;
  /** Longest pause of the model mount between two locks. */
  pauseMs: number;
  /** Its metadata device, if not the cluster's. */
  meta: MemDevice;
  allowFrom: Network[];
  keys: readonly ClusterKey[];
}

/** A device whose writes pass a node's gate and are watched. */
class NodeDevice implements Device {
  constructor(readonly inner: MemDevice, readonly node: SimNode) {}
  get name(): string {
    return this.inner.name;
  }
  get size(): number {
    return this.inner.size;
  }
  allocBuffer(bytes: number): Uint8Array {
    return this.inner.allocBuffer(bytes);
  }
  read(buf: Uint8Array, off: number): void {
    this.node.usePath((path) => path.checkRead(this.name, off, buf.length));
    this.inner.read(buf, off);
  }
  write(buf: Uint8Array, off: number): void {
    this.node.checkWrite();
    this.#check(buf, off);
    this.inner.write(buf, off);
  }
  writev(bufs: readonly Uint8Array[], off: number): void {
    this.node.checkWrite();
    assert.ok(off >= 1 << 17, "vectored writes go to large blocks");
    this.inner.writev(bufs, off);
  }
  discard(off: number, bytes: number): void {
    this.node.checkWrite();
    this.inner.discard(off, bytes);
  }
  flush(): void {
    this.node.usePath((path) => path.checkWrite(this.name));
    this.inner.flush();
  }
  close(): void {}

  #check(buf: Uint8Array, off: number): void {
    const { cluster, slot } = this.node;
    if (this.inner !== cluster.meta) return;
    const blkno = off / SM_SIZE;
    if (blkno === SUPER_BLKNO) cluster.superWritten(this.node, buf);
    if (blkno >= QUORUM_BLKNO && blkno < QUORUM_BLKNO + QUORUM_BLOCKS) {
      const owner = QuorumBlock.at(buf).events(QUORUM_EVENT_BEGIN).rid;
      assert.ok(
        blkno - QUORUM_BLKNO === slot || cluster.fenced.has(owner),
        "a mount writes its own block, or the end of a fenced one (3)",
      );
    }
  }
}

class FenceOracle implements FenceAgent {
  constructor(readonly node: SimNode) {}
  publish(request: FenceRequest, answer: (ok: boolean) => void): void {
    const { cluster, serverReactor: reactor } = this.node;
    const { rid } = request;
    cluster.onFenceRequest(request);
    if (cluster.fence === "absent") return;
    reactor.setTimer(10 + cluster.world.random.below(3_000), () => {
      if (cluster.fence === "refuse") {
        request.why = "the oracle refuses";
        return answer(false);
      }
      if (cluster.fence === "wrong host") return answer(true);
      if (cluster.fence === "cut path") {
        cluster.pathOf(request.ip).break("fails");
        cluster.fenced.add(rid);
        return answer(true);
      }
      if (request.state !== "fenced") cluster.switchOff(request.ip);
      cluster.nodes.get(rid)?.crash();
      cluster.fenced.add(rid);
      answer(true);
    });
  }
  withdraw(): void {}
}

export class SimNode {
  readonly rid: bigint;
  /** The client's; server and quorum have loops of their own. */
  readonly reactor: SimReactor;
  readonly serverReactor: SimReactor;
  readonly quorumReactor: SimReactor;
  readonly random: SeededRandom;
  readonly gate = new Gate();
  readonly path: SimPath;
  readonly device: Device;
  readonly quorumQueue: ShuffledQueue;
  /** The server's, for hosts that ask for a slot. */
  readonly claimsQueue: ShuffledQueue;
  readonly server: Server;
  readonly quorum: QuorumService | null;
  readonly client: ClientConnection;
  readonly mount: ModelMount;
  /** The store of the running server. */
  store: ServerStore | null = null;
  term = 0;
  alive = true;
  /** Left cleanly. */
  left = false;
  quorumFailed = false;
  /** It has ended itself, because it found that it counts as fenced. */
  noticedFencing = false;
  /** Of the last server that has sent it HEALTH. */
  watchedTerm = 0;
  /** Why the cluster does not take this mount. */
  rejected: FsError | null = null;
  /** One for each loop. */
  readonly #keyrings: Keyring[] = [];

  constructor(
    readonly cluster: SimCluster,
    readonly slot: number | null,
    readonly addr: number,
    options: Partial<NodeOptions>,
  ) {
    const { world } = cluster, { qconf } = new SmallBlocks(cluster.meta, FSID).readSuper();
    const slots = slotsOf(qconf);
    this.random = new SeededRandom(world.random.u32());
    this.rid = this.random.u64() | 1n;
    this.path = cluster.pathOf(addr);
    this.reactor = world.process(addr);
    this.serverReactor = world.process(addr);
    this.quorumReactor = world.process(addr);
    this.device = new NodeDevice(options.meta ?? cluster.meta, this);
    const { allowFrom = [], deviceTimeoutMs = cluster.deviceTimeoutMs } = options;
    const onRejected = (why: FsError) => this.rejected ??= why;
    const tellQuorum = (say: () => void) => this.quorumReactor.setTimer(0, say);
    const onFenced = () => {
      if (!cluster.fenced.has(this.rid)) {
        world.failure ??= new Error(`${ridText(this.rid)} ends, although nobody has fenced it`);
      }
      this.noticedFencing = true;
      this.crash();
    };
    this.gate.lookout = { clock: this.reactor, replaced: () => this.#replaced() };
    const log = (line: string): void => {
      const text = `${world.now.toFixed(1)} ${slot ?? "c"} ${
        ridText(this.rid).slice(0, 6)
      } ${line}`;
      cluster.log.push(text);
      if (cluster.verbose) console.log(text);
    };
    const knownDead = (rid: bigint): boolean => {
      const dead = options.knownDead?.(rid) ?? false;
      if (dead) {
        assert.ok(!cluster.nodes.get(rid)?.alive, "known dead, yet alive");
        cluster.fenced.add(rid);
      }
      return dead;
    };
    // Nonces of their own, so that a seed gives the same history with and without this layer.
    const nonces = new SeededRandom(Number(this.rid >> 32n));
    const keyed = (reactor: Reactor): Reactor => {
      const keyring = new Keyring(options.keys ?? cluster.keys);
      this.#keyrings.push(keyring);
      const onRefused = (why: FsError) => this.client.serverTerm === 0 && onRejected(why);
      const env = { keyring, random: nonces, log: withoutRepeats(log), onRefused };
      return new KeyedReactor(reactor, {
        ...env,
        onStranger: (from) => this.quorum?.heardStranger(from),
      });
    };
    const serverSlots = [...slots];
    this.claimsQueue = this.newQueue(this.device, this.serverReactor);
    this.server = new Server({
      reactor: keyed(this.serverReactor),
      device: this.device,
      queue: this.claimsQueue,
      fsid: FSID,
      slots: serverSlots,
      onSlotGiven: () => tellQuorum(() => this.quorum?.takeSlots(serverSlots)),
      slot: slot ?? 0,
      rid: this.rid,
      gate: this.gate,
      keepaliveMs: 24_000,
      openStore: (superBuf, hooks) => {
        this.store = this.#watch(openServerStore(this.device, superBuf, {
          queue: this.newQueue(this.device, this.serverReactor),
          random: this.random,
          cacheBytes: 8 << 20,
          discards: {
            clock: this.serverReactor,
            dataQueue: this.newQueue(
              new NodeDevice(cluster.data, this),
              this.serverReactor,
              () => 20,
            ),
          },
          ...hooks,
          log,
          onDamage: () => this.onFatal(),
        }));
        return this.store;
      },
      keyring: this.#keyrings[0],
      silentMembers: () => this.quorum!.silentMembers(),
      evictMs: () => options.evictMs ?? 0,
      deviceTimeoutMs: () => deviceTimeoutMs ?? 0,
      fenceAgents: [new FenceOracle(this)],
      allowFrom,
      onReclaimed: (rid) => tellQuorum(() => this.quorum?.fenced(rid)),
      onFenced,
      knownDead,
      log,
    });
    this.quorumQueue = this.newQueue(this.device, this.quorumReactor);
    this.quorum = slot === null ? null : new QuorumService({
      queue: this.quorumQueue,
      reactor: keyed(this.quorumReactor),
      random: this.random,
      device: this.device,
      fsid: FSID,
      slots,
      slot,
      rid: this.rid,
      gate: this.gate,
      heartbeatTimeoutMs: () => 10_000,
      deviceTimeoutMs: deviceTimeoutMs === null ? undefined : () => deviceTimeoutMs,
      hasAddress: options.hasAddress,
      onLapses: (lapses) => this.serverReactor.setTimer(0, () => this.server.noteLapses(lapses)),
      server: this.#watchServer(),
      report: () => Promise.resolve(this.server.report()),
      knownDead,
      log,
      onFailure: () => {
        this.quorumFailed = true;
        this.onFatal();
      },
      ...options.grace === undefined ? {} : { grace: options.grace },
      allowFrom,
      onRejected,
      onFenced,
    });
    this.quorum?.start();
    this.client = new ClientConnection({
      reactor: keyed(this.reactor),
      device: this.device,
      queue: this.newQueue(this.device, this.reactor),
      random: this.random,
      fsid: FSID,
      fmtVers: FMT_VERS,
      rid: this.rid,
      slot: slot ?? -1,
      ...options.evictMs === undefined
        ? {}
        : { onHealth: this.#showHealth(keyed(this.quorumReactor)) },
      onRefused: (leader) => tellQuorum(() => this.quorum?.leaderRefuses(leader)),
      onRejected,
      onFenced,
      keepaliveMs: 24_000,
      gate: this.gate,
      log,
    });
    this.mount = new ModelMount(
      this.client,
      this.reactor,
      this.random,
      (key) => cluster.judge(key),
      options.pauseMs ?? 100,
    );
    if (options.noClient !== true) this.client.start();
  }

  /** Of the filesystem on this node, if it has one. */
  commitUnderWay = (): number => 0;

  /** As cli/mount/health.ts does. `main` stands for the thread that uses no device. */
  #showHealth(main: Reactor): NonNullable<ClientEnv["onHealth"]> {
    const responder = new HealthResponder(this.reactor, this.slot ?? -1),
      pulse = new Pulse(this.rid);
    const beat = () => {
      if (pulse.isDue()) void pulse.send(main);
      if (this.alive) main.setTimer(PULSE_MS, beat);
    };
    beat();
    return (summary, server) => {
      const term = this.watchedTerm = this.client.serverTerm;
      if (this.slot !== null) this.serverReactor.setTimer(0, () => this.server.standBy(term));
      pulse.answered(server, term);
      return responder.answer(summary, this.commitUnderWay());
    };
  }

  /** No thread runs for `ms`, as after SIGSTOP. Its host keeps its connections. */
  stop(ms: number): void {
    for (const r of [this.reactor, this.serverReactor, this.quorumReactor]) r.pause(ms);
  }

  /** Throws as a closed gate or a broken path does. A mount that counts as fenced must not pass. */
  checkWrite(): void {
    this.gate.beginWrite();
    this.gate.endWrite();
    this.usePath((path) => path.checkWrite("device"));
    if (!this.cluster.fenced.has(this.rid)) return;
    throw this.cluster.world.failure ??= new Error(`${ridText(this.rid)} writes although fenced`);
  }

  /** Tells the gate of a failure, as a real device does. */
  usePath(use: (path: SimPath) => void): void {
    try {
      use(this.path);
    } catch (e) {
      this.gate.noteFailure();
      throw e;
    }
  }

  setKeys(keys: readonly ClusterKey[]): void {
    for (const keyring of this.#keyrings) keyring.replace(keys);
  }

  /** A queue of one of its loops, whose requests take up to `mostMs` each. */
  newQueue(dev: Device, reactor: SimReactor, mostMs = () => 1): ShuffledQueue {
    const latency = async () => {
      do {
        if (this.path.fault === "hangs") await this.path.back;
        await sleep(reactor, mostMs() * this.random.below(1000) / 1000);
      } while (this.path.fault === "hangs");
    };
    return new ShuffledQueue(dev, this.random, latency);
  }

  /** A leader's lease ran out: as a real mount does, it ends if another has taken its place. */
  #replaced(): boolean {
    const blocks = new SmallBlocks(this.device, FSID);
    const records = presentSlots(this.cluster.slots).map((nr) => blocks.readSlot(nr));
    if (!isReplaced(records, this.slot!, this.rid)) return false;
    this.crash();
    return true;
  }

  #watchServer(): Server {
    const { server, cluster } = this;
    const { start } = server;
    server.start = (term: number, inherited: readonly bigint[], graceMs?: number): void => {
      this.term = term;
      start.call(server, term, inherited, graceMs);
    };
    return Object.defineProperty(server, "onState", {
      get: () => this.#onState,
      set: (fn: () => void) => {
        this.#onState = () => {
          if (server.state === "up") cluster.maxUpTerm = Math.max(cluster.maxUpTerm, this.term);
          if (server.state === "down") this.store = null;
          fn();
        };
      },
    });
  }
  #onState: () => void = () => {};

  #watch(store: ServerStore): ServerStore {
    const { cluster } = this;
    const { reclaim } = store;
    store.reclaim = (rid: bigint): Promise<void> => {
      if (!cluster.reclaims) return new Promise(() => {});
      cluster.reclaiming(rid);
      return reclaim.call(store, rid);
    };
    return store;
  }

  /** What the mount may do under a lock: the model's, or that of a real one. */
  lockMode = (key: Key): number => this.mount.lockOf(key)?.effective ?? 0;
  onCrash = (): void => {};
  /** Called at an error that ends a real mount. */
  onFatal = (): void => {};

  /** The process dies. */
  crash(): void {
    if (!this.alive) return;
    this.alive = false;
    this.gate.close();
    for (const r of [this.reactor, this.serverReactor, this.quorumReactor]) r.crash();
    this.onCrash();
  }

  /** Leaves cleanly: farewell, then the quorum service and the server. */
  async unmount(): Promise<void> {
    this.mount.stop();
    this.cluster.farewells.add(this.rid);
    await this.client.farewell();
    await this.quorum?.stop();
    this.server.retire();
    this.left = true;
    if (this.alive) {
      this.alive = false;
      this.gate.close();
    }
  }
}
