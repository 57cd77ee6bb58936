/**
 * One simulated host: a node of the cluster (quorum, server, connection), the real filesystem over
 * it, its kernel, and processes that work on files and tell the history what they did.
 */

import type { Key } from "../../format/key.ts";
import { CMD_LOCK, CMD_NAMES, NetLock } from "../../format/wire.ts";
import { DEFAULT_ENGINE_LIMITS, DEFAULT_MOUNT_OPTIONS } from "../../fs/engine/options.ts";
import { assembleFront } from "../../fs/fuse/front.ts";
import { NameLeases } from "../../fs/fuse/name_leases.ts";
import type { Device } from "../../fs/io/device.ts";
import { DeviceError } from "../../fs/io/errors.ts";
import type { ServerLink } from "../../fs/io/link.ts";
import { MountedFs } from "../../fs/mounted.ts";
import { SmallBlocks } from "../../net/quorum/blocks.ts";
import { FSID, type SimCluster, type SimNode } from "../helpers/sim_cluster.ts";
import { SeededRandom } from "../helpers/sim_reactor.ts";
import { FuseChannel } from "./fuse_channel.ts";
import { Kernel } from "./kernel.ts";

/** A device as one host reaches it: failing for a while. */
class HostDevice implements Device {
  constructor(private readonly inner: Device, private readonly host: SimHost) {}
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
    this.#pass("read");
    this.host.node.usePath((path) => path.checkRead(this.name, off, buf.length));
    this.inner.read(buf, off);
  }
  write(buf: Uint8Array, off: number): void {
    this.#pass("write");
    this.inner.write(buf, off);
  }
  writev(bufs: readonly Uint8Array[], off: number): void {
    this.#pass("write");
    this.inner.writev(bufs, off);
  }
  discard(off: number, bytes: number): void {
    this.#pass("discard");
    this.inner.discard!(off, bytes);
  }
  flush(): void {
    this.#pass("flush");
    this.host.node.usePath((path) => path.checkWrite(this.name));
    this.inner.flush();
  }
  close(): void {}

  #pass(what: string): void {
    const { host } = this;
    if (what === "write" || what === "discard") host.node.checkWrite();
    else host.node.gate.check();
    if (host.diskFails && what !== "read") {
      throw new DeviceError(this.name, `${what} fails (injected)`);
    }
  }
}

export class SimHost {
  readonly kernel: Kernel;
  readonly fs: MountedFs;
  /** While the devices are slow: the longest request of metadata; data takes ten times as long. */
  diskMs = 0;
  diskFails = false;
  /** Requests to the server that were not answered. */
  readonly #requests = new Set<{ cmd: number }>();
  mounted = false;
  /** Its processes may go on. */
  ready = false;

  constructor(
    readonly cluster: SimCluster,
    readonly node: SimNode,
    log: (line: string) => void,
    suspendPerMille: number,
    /** Of its kernel; null: the newest. */
    release: string | null = null,
  ) {
    const { reactor } = node;
    this.kernel = new Kernel(reactor, release);
    const superBlock = new SmallBlocks(cluster.meta, FSID).readSuper();
    const meta = new HostDevice(cluster.meta, this), data = new HostDevice(cluster.data, this);
    // Now and then a path fails over: long enough for a commit to let changes go on.
    const dataMs = () => node.random.oneIn(200) ? 2000 : this.diskMs * 10 || 5;
    node.commitUnderWay = () => this.fs.trans.commitUnderWay;
    this.fs = new MountedFs({
      meta,
      data,
      metaQueue: node.newQueue(meta, reactor, () => this.diskMs || 1),
      dataQueue: node.newQueue(data, reactor, dataMs),
      superBlock,
      rid: node.rid,
      link: this.#judged(node.client),
      clock: reactor,
      random: new SeededRandom(node.random.u32()),
      options: { ...DEFAULT_MOUNT_OPTIONS, quorumSlotNr: node.slot ?? -1 },
      limits: {
        ...DEFAULT_ENGINE_LIMITS,
        itemCacheBytes: 1 << 20,
        blockCacheBytes: 8 << 20,
        dataCacheBytes: 1 << 20,
      },
      log,
      onDefect: (e) => {
        if (node.alive) cluster.world.failure ??= e;
      },
      paranoid: suspendPerMille === 0
        ? null
        : { random: new SeededRandom(node.random.u32()), suspendPerMille },
    });
    node.lockMode = (key) => {
      const lock = this.fs.locks.all().find((l) => l.start.equals(key));
      return lock === undefined ? 0 : lock.invalidatingMode || lock.mode;
    };
    node.onCrash = () => this.kernel.channel.abort();
  }

  /** Joins the cluster and serves its kernel. */
  async start(): Promise<void> {
    await this.fs.start();
    const { fs, kernel } = this;
    const front = assembleFront({
      fs,
      kernel: kernel.features,
      notifier: kernel,
      refresher: kernel,
      // Short pauses, or nodes that share everything would never keep a name.
      leases: new NameLeases(fs.clock, fs.refs, kernel.names, { sharedMs: 20, recalledMs: 100 }),
      remounts: { readOnly: false, options: () => [] },
      getsSync: true,
      hiddenFiles: new Map(),
      threads: kernel.threads,
      copyMemory: (copy) => kernel.threads.copy(copy),
      parked: (unique) => kernel.channel.parked.get(unique),
      allParked: () => kernel.channel.parked.values(),
      takeData: FuseChannel.takeData,
      receive: () => kernel.channel.receive(),
      onWaiters: () => {},
    });
    Object.assign(kernel.channel, front);
    this.mounted = this.ready = true;
  }

  /** What it is at, for whoever finds it stuck. */
  get state(): string {
    const { fs, node, kernel } = this;
    const busy = fs.locks.all().filter((l) => !l.idle).map((l) => {
      const doing = l.working
        ? "is being taken away"
        : l.requestPending
        ? "was asked for"
        : "in use";
      return `${l} in mode ${l.mode} ${doing}`;
    });
    return `transaction ${fs.trans.state}, connection ${node.client.state}, server ` +
      `${node.server.state}, ${fs.orphans.pending} deletions, ${fs.runner.active} operations, ` +
      `${kernel.channel.pending} requests of the kernel, to the server ` +
      `${[...this.#requests].map((r) => CMD_NAMES[r.cmd]).join(" ")}; ${busy.join("; ")}`;
  }

  /** Unmounts: all is committed, the cluster is left. */
  leave(): Promise<void> {
    return this.#left ??= this.#leave();
  }

  #left: Promise<void> | null = null;

  async #leave(): Promise<void> {
    this.ready = false;
    this.fs.refs.forgetAll();
    await this.fs.stop();
    await this.node.unmount();
  }

  /** The connection, with everybody's modes compared whenever those of a lock change (19). */
  #judged(link: Required<ServerLink>): ServerLink {
    const judge = (payload: Uint8Array): void => {
      if (payload.length === NetLock.SIZE) this.cluster.judge(NetLock.at(payload).key as Key);
    };
    return {
      get ownServer() {
        return link.ownServer;
      },
      fileLocks: link.fileLocks,
      request: (cmd, payload) => {
        const waiting = { cmd };
        this.#requests.add(waiting);
        return link.request(cmd, payload).finally(() => this.#requests.delete(waiting));
      },
      submit: (cmd, payload, complete) =>
        link.submit(cmd, payload, (errno, answer) => {
          complete(errno, answer);
          if (cmd === CMD_LOCK && errno === 0) judge(answer);
        }),
      setHandler: (cmd, fn) => link.setHandler(cmd, fn),
    };
  }
}
