/**
 * Starts and stops the server of a quorum member (cluster §15): DOWN → STARTING → UP → STOPPING →
 * DOWN. The quorum service starts the server when this member is elected. The server then fences
 * earlier leaders, opens the store, and passes its clients to a `ServerTerm` (term.ts).
 *
 * Invariants (cluster §28):
 * - The store uses a super block that was read in this server's term, after every earlier leader
 *   was fenced (8).
 * - In the state "down", this server will never write again (9).
 * - A failed start closes its sockets and its store, and drops its fence requests.
 * - After a device has failed, the store writes again only if no later server has come up.
 */

import { QUORUM_EVENT_ELECT, QUORUM_EVENT_FENCE } from "../../format/constants.ts";
import { type QuorumConfig, SuperBlock } from "../../format/super.ts";
import { ipv4Text } from "../../format/block.ts";
import { EBUSY, EIO } from "../../format/errno.ts";
import type { Device } from "../../fs/io/device.ts";
import { DirectQueue } from "../../fs/io/device_queue.ts";
import { type Listener, type Reactor, sleep } from "../../fs/io/env.ts";
import { assert, FsError } from "../../fs/io/errors.ts";
import type { Gate } from "../../fs/io/gate.ts";
import { type Access, isAllowed } from "../access.ts";
import { EndedMounts } from "../ended_mounts.ts";
import { FENCE_LIMIT_MS, type FenceAgent, FenceRequests } from "../fencing/requests.ts";
import { isRegistering } from "../fencing/reservations.ts";
import { ridText } from "../../format/mount_name.ts";
import { type Log, reasonOf } from "../log.ts";
import { type ServerState, votesNeeded } from "../quorum/election.ts";
import {
  followsTerm,
  otherSlotsOf,
  presentSlots,
  type PreviousLeader,
  previousLeaders,
  slotsOf,
  SmallBlocks,
} from "../quorum/blocks.ts";
import { holdsFirstClaim, takeSlots } from "../quorum/claims.ts";
import { DISK_HEARTBEAT_MS, isNotable, type Lapse } from "../quorum/disk_heartbeat.ts";
import { keysReport, MAX_TROUBLED, type Report, type Trouble } from "../quorum/report.ts";
import type { ServerControl } from "../quorum/server_control.ts";
import { Lobby } from "./lobby.ts";
import { type GiverEnv, giveSlots } from "./slot_giver.ts";
import { ServerTerm } from "./term.ts";
import type { ServerStore } from "../store/interface.ts";
import { FenceFailures } from "../fencing/failures.ts";
import { DeviceTimers } from "./device_timers.ts";
import { HeartbeatCheck } from "../fencing/heartbeat_check.ts";
import { LeaderCheck } from "../fencing/leader_check.ts";
import { QueuedBlocks } from "../quorum/queued_blocks.ts";

/**
 * How long a starting server waits for earlier leaders to be fenced (cluster §8). It is longer than
 * each request's own limit, so that limit normally expires first.
 */
export const LEADER_FENCE_WAIT_MS = FENCE_LIMIT_MS + 5_000;
/** The time in which an earlier leader that is alive records the new leader's term. */
const NOTICE_MS = 150;
/** The time in which a replaced leader finishes its commit and stops its server. */
const STOP_MS = 5_000;
/** The time in which a replaced leader that still runs may get its network back, and hear of us. */
const OUTAGE_MS = 10_000;
/**
 * How often the quorum blocks are read while waiting for an earlier leader to stop. If there is a
 * grace period, `PROOF_MS` applies instead.
 */
const LOOK_MS = 20;
/** How often the server checks for proof that an earlier leader is dead. */
const PROOF_MS = 200;

const FENCE_TROUBLES = { pending: "fencing", fenced: "fenced", error: "fencing failed" } as const;

/** The callbacks through which the store reaches the server's clients. */
export interface StoreHooks {
  readonly clientCount: () => number;
  readonly sendSync: (rid: bigint) => void;
}

export interface ServerEnv extends Access, GiverEnv {
  readonly reactor: Reactor;
  /** Metadata device: the super block and quorum blocks are read from it. */
  readonly device: Device;
  readonly fsid: bigint;
  /** Our slot: its address is where the server listens. */
  readonly slot: number;
  /** This mount's rid. */
  readonly rid: bigint;
  readonly gate: Gate;
  /** Mount option `tcp_keepalive_timeout_ms`. */
  readonly keepaliveMs: number;
  /** Mount option `evict_timeout_ms`. Without it, nobody is evicted. */
  readonly evictMs?: () => number;
  /**
   * Mount option `quorum_device_timeout_ms`. Without it, a server keeps running even if its commits
   * fail.
   */
  readonly deviceTimeoutMs?: (() => number) | undefined;
  /** Opens the store. `superBuf` is a private copy of the super block, read after fencing. */
  readonly openStore: (superBuf: Uint8Array, hooks: StoreHooks) => ServerStore;
  readonly fenceAgents: readonly FenceAgent[];
  /** True only if that mount can certainly never write again. */
  readonly knownDead: (rid: bigint) => boolean;
  readonly log: Log;
  /** Called when a mount has been fenced and all its resources have been reclaimed. */
  readonly onReclaimed?: (rid: bigint) => void;
  /** Called when the server has closed the gate, because a later server has fenced this mount. */
  readonly onFenced?: () => void;
}

export class Server implements ServerControl {
  onState: () => void = () => {};
  /**
   * Called with the error when the server fails to start, before the state becomes "down". It is
   * not called if the server had been asked to stop.
   */
  onStartFailed: (error: unknown) => void = () => {};
  readonly #env: ServerEnv;
  readonly #fences: FenceRequests;
  readonly #heartbeatCheck: HeartbeatCheck;
  readonly #deviceTimers: DeviceTimers;
  #state: ServerState = "down";
  #term: ServerTerm | null = null;
  #store: ServerStore | null = null;
  #listener: Listener | null = null;
  #lobby: Lobby | null = null;
  #stopRequested = false;
  /** True once `handOver` has been called. Later terms then accept no clients. */
  #isLeaving = false;
  readonly #ended: EndedMounts;
  readonly #failures: FenceFailures;
  /** Whether the super block listed this member's slot when the term began. */
  #isRecorded = false;
  /**
   * The last term for which this server was started (Infinity after `retire`), and the last term
   * that its mount followed. See `standBy`.
   */
  #ledTerm = 0;
  #followedTerm = 0;
  #standby: Listener | null = null;
  /** For how long our commits have failed while another member wrote its disk heartbeats. */
  #failingMs = 0;
  readonly #knownDead = (rid: bigint): boolean => this.#env.knownDead(rid) || this.#ended.has(rid);

  constructor(env: ServerEnv) {
    this.#env = env;
    const queue = env.queue ?? new DirectQueue(env.device),
      blocks = new QueuedBlocks(queue, env.fsid);
    this.#ended = new EndedMounts(queue, env.fsid, env.log);
    this.#deviceTimers = new DeviceTimers(env.reactor, () => blocks.readSuper());
    const checked = new LeaderCheck({
      timers: env.reactor,
      agents: env.fenceAgents,
      term: () => this.#ledTerm,
      otherSlots: () => otherSlotsOf(env),
      readSlot: (slot) => blocks.readSlot(slot),
      onReplaced: () => {
        env.log(`server of term ${this.#ledTerm} stops: another member leads a later term`);
        this.stop();
      },
    });
    this.#heartbeatCheck = new HeartbeatCheck(checked);
    env.gate.fenceChecks.push(() => this.#endIfSucceeded());
    this.#failures = new FenceFailures(env.device, env.fsid, env.log);
    this.#fences = new FenceRequests({
      timers: env.reactor,
      agents: [this.#heartbeatCheck],
      knownDead: this.#knownDead,
      log: env.log,
      onFailed: (failure) => {
        // Only a member whose slot is in the super block may write the record of failures. The
        // commit that admits the first client also stores the slot.
        if (this.#isRecorded || (this.#term?.clientCount ?? 0) > 0) this.#failures.add(failure);
      },
    });
  }

  get state(): ServerState {
    return this.#state;
  }

  /** The running term, for status displays and tests. Null unless the server is up. */
  get running(): ServerTerm | null {
    return this.#state === "up" ? this.#term : null;
  }

  /** Describes the server and its troubled mounts for `scoutfs status`. */
  report(): Report {
    const troubled = new Map<bigint, { addr: number; trouble: Trouble }>();
    for (const { rid, ip, state } of this.#fences.all) {
      troubled.set(rid, { addr: ip, trouble: FENCE_TROUBLES[state] });
    }
    const term = this.running, connected = this.#lobby?.connected();
    for (const { rid, addr: { addr } } of term === null ? [] : this.#store!.mountedClients()) {
      if (troubled.has(rid)) continue;
      if (!connected!.has(rid)) troubled.set(rid, { addr, trouble: "disconnected" });
      else if (term!.recovery.hasLocksPending(rid)) {
        troubled.set(rid, { addr, trouble: "recovering" });
      }
    }
    const listed = [...troubled].slice(0, MAX_TROUBLED);
    return {
      server: this.#state,
      troubled: listed.map(([rid, t]) => ({ rid: ridText(rid), ...t })),
      keys: keysReport(this.#lobby?.keys() ?? []),
      health: term?.health.summary(),
    };
  }

  /** Called after each successful round of disk heartbeats, with the other members' lapses. */
  noteLapses(lapses: readonly Lapse[]): void {
    this.#heartbeatCheck.noteRound(lapses);
    this.running?.health.noteLapses(lapses.filter(isNotable));
    this.#resignIfCommitsFail(lapses);
  }

  /**
   * Stops a server that can write its disk heartbeats but not its commits, as when the device spans
   * two disks and one is lost. The other members would see no lapse, and never replace it.
   */
  #resignIfCommitsFail(lapses: readonly Lapse[]): void {
    const isFailing = this.#state === "up" && this.#store!.hasCommitFailed &&
      lapses.some(({ ms }) => ms === 0);
    this.#failingMs = isFailing ? this.#failingMs + DISK_HEARTBEAT_MS : 0;
    const timeoutMs = this.#env.deviceTimeoutMs?.() ?? 0;
    if (timeoutMs === 0 || this.#failingMs < timeoutMs) return;
    this.#env.log(
      `server of term ${this.#ledTerm} stops: this host has failed to commit to ` +
        `${this.#env.device.name} for ${this.#failingMs / 1000} s, so another member should lead`,
    );
    this.stop();
  }

  /**
   * Prepares for the end of this mount's quorum service. Resolves when no other mount needs this
   * server for a commit. If the server starts another term after this call, it accepts no clients.
   */
  handOver(): Promise<void> {
    this.#isLeaving = true;
    return this.#lobby?.isOpen ? this.#term!.handOver() : Promise.resolve();
  }

  /**
   * Called when this member's mount has become a client of the server of `term`. Until the member
   * leads, it accepts connections and closes them, so that other mounts can probe its port. It must
   * not listen any earlier, because a refused connection tells the others that a leader at this
   * address has died.
   */
  standBy(term: number): void {
    const { reactor, slots, slot, keepaliveMs, log } = this.#env;
    this.#followedTerm = term;
    if (term <= this.#ledTerm || this.#state !== "down") return;
    try {
      this.#standby ??= reactor.listenTcp(slots[slot]!, { keepaliveMs }, (probe) => probe.close());
    } catch (e) {
      if (!(e instanceof FsError)) throw e;
      log(`warning: this member could not lead: ${e.message}`);
    }
  }

  /** Stops listening for good, which frees the port for this host's next mount. */
  retire(): void {
    this.#stopStandingBy(Infinity);
  }

  #stopStandingBy(ledTerm: number): void {
    this.#ledTerm = Math.max(this.#ledTerm, ledTerm);
    this.#standby?.close();
    this.#standby = null;
  }

  start(term: number, inherited: readonly bigint[], graceMs = 0): void {
    assert(this.#state === "down", `server start while ${this.#state}`);
    this.#stopStandingBy(term);
    this.#stopRequested = false;
    this.#enter("starting");
    this.#start(term, inherited, graceMs).catch((e) => {
      this.#env.log(`server of term ${term} failed to start: ${reasonOf(e)}`);
      if (!this.#stopRequested) this.onStartFailed(e);
      void this.#tearDown();
    });
  }

  stop(): void {
    if (this.#state === "down" || this.#stopRequested) return;
    this.#stopRequested = true;
    if (this.#state === "starting") {
      this.#fences.clear(); // Ends the wait for fencing. `#start` then sees `#stopRequested`.
      return;
    }
    this.#enter("stopping");
    void this.#tearDown();
  }

  /** Performs the steps of starting a server (cluster §15.2). */
  async #start(term: number, inherited: readonly bigint[], graceMs: number): Promise<void> {
    const { reactor, slots, slot, log, fsid, keepaliveMs } = this.#env;
    const addr = slots[slot]!, graceEnd = reactor.now() + graceMs;
    log(`server of term ${term} starting at ${ipv4Text(addr.addr)}:${addr.port}`);
    const blocks = new SmallBlocks(this.#env.device, fsid);
    this.#isRecorded = this.#takeSlots(blocks.readSuper().qconf);
    this.#failures.load();
    await this.#fencePreviousLeaders(blocks, term, inherited, graceMs);
    const lobby = this.#lobby = new Lobby(reactor, log);
    this.#listener = reactor.listenTcp(addr, { keepaliveMs }, (stream) => lobby.accept(stream));
    blocks.readSuper();
    const superBuf = blocks.copy();
    this.#fillOwnSlot(superBuf);
    const store = this.#env.openStore(superBuf, {
      clientCount: () => this.#term?.clientCount ?? 0,
      sendSync: (client) => this.#term?.sendSync(client),
    });
    this.#store = store;
    await store.start();
    await this.#ended.refresh();
    this.#checkNotStopped();
    this.#term = new ServerTerm({
      reactor,
      gate: this.#env.gate,
      log,
      term,
      store,
      fences: this.#fences,
      allows: (peer) => isAllowed(this.#env, peer),
      knownDead: this.#knownDead,
      deviceTimers: this.#deviceTimers,
      lookForProofs: () => this.#ended.refresh(),
      rid: this.#env.rid,
      onReclaimed: (client) => this.#env.onReclaimed?.(client),
      onRecovered: () => this.#failures.clear(),
      slots,
      unfenced: () => this.#failures.count,
      evictMs: () => this.#env.evictMs?.() ?? 0,
      get votesNeeded() {
        return votesNeeded(presentSlots(slots).length);
      },
      fatal: (e) => {
        log(`server of term ${term} stops: ${reasonOf(e)}`);
        this.stop();
      },
    });
    this.#enter("up");
    this.#term.begin(graceEnd - reactor.now());
    log(`server of term ${term} ready at ${ipv4Text(addr.addr)}:${addr.port}`);
    if (!this.#isLeaving) lobby.open(this.#term);
    void giveSlots(this.#env, store, () => this.#store === store && this.#state === "up");
  }

  /**
   * Adopts the slots that other servers have granted, and returns whether the super block lists
   * ours. Throws if another host has taken our slot, so that we do not fence the new owner.
   */
  #takeSlots(qconf: QuorumConfig): boolean {
    const { slots, slot, device, fsid } = this.#env;
    const own = slots[slot]!, recorded = slotsOf(qconf)[slot];
    if (recorded?.addr === own.addr && recorded.port === own.port) {
      takeSlots(slots, slotsOf(qconf), slot);
      return true;
    }
    if (qconf.presentSlots().length === 0 && holdsFirstClaim(device, fsid, own)) return false;
    throw new FsError(EBUSY, "another host has become the volume's first member: mount again");
  }

  /** Adds the first member's slot to the super block. The server's first commit then stores it. */
  #fillOwnSlot(superBuf: Uint8Array): void {
    const { slots, slot } = this.#env;
    const { qconf } = SuperBlock.at(superBuf), own = slots[slot]!;
    if (!this.#takeSlots(qconf)) qconf.slots(slot).addr.setIpv4(own.addr, own.port);
  }

  /**
   * Fences the earlier leaders (cluster §8). If that fails, the start fails before the super block
   * is used (cluster H4).
   */
  async #fencePreviousLeaders(
    blocks: SmallBlocks,
    term: number,
    inherited: readonly bigint[],
    graceMs: number,
  ): Promise<void> {
    const { reactor, slots, slot, log } = this.#env;
    for (const old of await this.#unstopped(blocks, term, graceMs)) {
      log(`previous leader of term ${old.term} in slot ${old.slot} did not record its stop`);
      this.#fences.start(old.rid, slots[old.slot]!.addr, "quorum_block_leader");
    }
    for (const old of inherited) {
      this.#fences.start(old, slots[slot]!.addr, "quorum_block_leader");
    }
    const lookForProofs = async (): Promise<void> => {
      while (this.#state === "starting" && this.#fences.anyPending) {
        await sleep(reactor, PROOF_MS);
        await this.#ended.refresh();
        this.#fences.recheck();
      }
    };
    void lookForProofs();
    const fenced = await this.#fences.untilAllFenced(LEADER_FENCE_WAIT_MS);
    this.#checkNotStopped();
    if (!fenced) throw new FsError(EIO, "previous leaders could not be fenced");
  }

  /**
   * Returns the earlier leaders that have not recorded STOP, after waiting for them. A healthy
   * leader that has just learned of its replacement gets time to stop, so that it need not be
   * fenced. The host of a dead leader gets `graceMs` to prove the death, and a leader that cannot
   * hear us gets that time to find our election on the device. A leader with `fence=scsi` gets no
   * such grace, because fencing it does not harm its host. A leader whose disk heartbeats go on has
   * only lost its network, and gets `OUTAGE_MS` more.
   */
  async #unstopped(blocks: SmallBlocks, term: number, graceMs: number): Promise<PreviousLeader[]> {
    const { reactor, slots, slot, rid } = this.#env;
    const begun = reactor.now();
    for (;;) {
      await this.#ended.refresh();
      this.#checkNotStopped();
      const records = presentSlots(slots).map((nr) => blocks.readSlot(nr));
      // Nobody would fence this server once a later leader has recorded FENCE. Two members that do
      // not hear each other can be elected out of order.
      const later = records.find((r) => r.events[QUORUM_EVENT_ELECT].term > term);
      if (later !== undefined) throw new FsError(EIO, `slot ${later.slot} has led a later term`);
      const all = previousLeaders(records, term, rid);
      const others = all.filter((old) => old.slot !== slot && !this.#knownDead(old.rid));
      const stopping = others.some((old) => followsTerm(records, old, term));
      const mayLoseHost = others.some((old) => !isRegistering(old.rid));
      // An election with a grace can follow a death at once, before any heartbeat is missed.
      const isCutOff = (mayLoseHost || graceMs === 0) &&
        others.some((old) => this.#heartbeatCheck.isWriting(old.rid));
      const patience = Math.max(stopping ? STOP_MS : NOTICE_MS, mayLoseHost ? graceMs : 0) +
        (isCutOff ? OUTAGE_MS : 0);
      if (others.length === 0 || reactor.now() - begun >= patience) return all;
      await sleep(reactor, graceMs === 0 ? LOOK_MS : PROOF_MS);
    }
  }

  /**
   * Closes the gate if a later server has come up while our store is open. We have recorded no
   * STOP, so that server has fenced this mount. Throws DeviceError if the device cannot be read.
   */
  #endIfSucceeded(): void {
    if (this.#store === null) return;
    const { device, fsid, slots, gate, onFenced } = this.#env;
    const records = new SmallBlocks(device, fsid).readIntactSlots(presentSlots(slots));
    if (records.every((r) => r.events[QUORUM_EVENT_FENCE].term <= this.#ledTerm)) return;
    gate.close();
    onFenced?.();
  }

  #checkNotStopped(): void {
    if (this.#stopRequested) throw new FsError(EIO, "asked to stop while starting");
  }

  /** Stops the server (cluster §15.3). Also cleans up after a failed start. */
  async #tearDown(): Promise<void> {
    this.#listener?.close();
    this.#listener = null;
    this.#lobby?.close();
    this.#lobby = null;
    try {
      if (this.#term !== null) await this.#term.stop();
    } catch (e) {
      this.#env.log(`server stop: ${reasonOf(e)}`);
    }
    await this.#store?.stop();
    this.#fences.onChange = () => {};
    this.#fences.clear();
    this.#store = null;
    this.#term = null;
    this.#enter("down");
    this.standBy(this.#followedTerm);
  }

  #enter(state: ServerState): void {
    this.#state = state;
    this.onState();
  }
}
