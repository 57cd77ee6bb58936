/**
 * The quorum service of a member (cluster §6). It drives the state machine of election.ts, and
 * connects it to a UDP socket, timers, the slot's block on the device, and this mount's server.
 * Nothing may delay the service for long, so it has its own worker, socket and device handle.
 * starting_state.ts reads the quorum blocks at the start, and event_recorder.ts writes the events.
 * disk_heartbeat.ts finds the members that cannot write, whose heartbeats are then ignored.
 *
 * Invariants:
 * - After the start, the service does not block on the device, because a leader whose heartbeats
 *   stopped during a path failover would be fenced. Events are recorded through the device's queue.
 *   Only the gate reads the device synchronously, if its lease has expired.
 * - Effects are carried out in order, so an effect that follows a record waits until that record is
 *   durable. If the record fails, the service ends. Three effects depend on no pending record and
 *   do not wait: logging, stopping the server, and heartbeats of a term whose ELECT is durable.
 * - STOP is recorded only when the server is down.
 * - Once the gate is closed, nothing is sent or written, not even STOP and END (cluster §6.5).
 */

import { QUORUM_EVENT_END } from "../../format/constants.ts";
import { ridText } from "../../format/mount_name.ts";
import {
  QUORUM_MSG_HEARTBEAT,
  QUORUM_MSG_RESIGNATION,
  QUORUM_MSG_VOTE,
  QuorumMessage,
} from "../../format/quorum.ts";
import type { Device } from "../../fs/io/device.ts";
import { type DeviceQueue, DirectQueue } from "../../fs/io/device_queue.ts";
import {
  type Ipv4Addr,
  type Random,
  type Reactor,
  type TimerId,
  type UdpSocket,
} from "../../fs/io/env.ts";
import { assert, FsError } from "../../fs/io/errors.ts";
import type { Gate } from "../../fs/io/gate.ts";
import { type Access, isAllowed } from "../access.ts";
import { fenceDelayMs } from "../fencing/leader_check.ts";
import { type Log, reasonOf, withoutRepeats } from "../log.ts";
import {
  type Effect,
  ELECTION_JITTER_MS,
  ELECTION_TIMEOUT_MS,
  OBJECTION_MS,
  Quorum,
  type Received,
  type Role,
  votesNeeded,
} from "./election.ts";
import { Canvass, CANVASS_ASK, CANVASS_MS, CANVASS_NO, CANVASS_YES, MISSED_MS } from "./canvass.ts";
import { copyError, HELLO, Newcomers, STRANGER, tagged, tagOf, untagged } from "./introduction.ts";
import { encodeReport, type Report, Reporter, STATUS } from "./report.ts";
import { RollCall } from "./roll_call.ts";
import { SlotWatch } from "./slot_watch.ts";
import { QuorumTraffic } from "./status.ts";
import { checkSlots, presentSlots, type Slots } from "./blocks.ts";
import { takeSlots } from "./claims.ts";
import { parseDatagram, saneNumber } from "./datagram.ts";
import { Deference } from "./deference.ts";
import { DiskHeartbeat, isNotable, type Lapse } from "./disk_heartbeat.ts";
import { EventRecorder } from "./event_recorder.ts";
import type { ServerControl } from "./server_control.ts";
import { readStartingState } from "./starting_state.ts";
import { QueuedBlocks } from "./queued_blocks.ts";
import { TaskQueue } from "./task_queue.ts";

/**
 * How long a new leader delays fencing its predecessor, in cases where the predecessor's host is
 * likely to prove soon that the mount is dead.
 */
export interface Grace {
  /** The delay if the predecessor's host refuses connections, which shows that the host is up. */
  readonly processMs: number;
  /**
   * The delay if a member has just mounted again, perhaps after a reboot, and has not heard from a
   * leader since. The old leader's host may then still be booting.
   */
  readonly bootMs: number;
}

/**
 * Returns the delays for a given `bootMs`. `processMs` is short, because a service manager restarts
 * a dead mount within a few seconds.
 */
export const graceOf = (bootMs: number): Grace => ({ processMs: 10_000, bootMs });

export interface QuorumEnv extends Access {
  readonly reactor: Reactor;
  readonly random: Random;
  /** Metadata device. */
  readonly device: Device;
  /** The queue of `device`. Without a queue, every read and write blocks the thread. */
  readonly queue?: DeviceQueue;
  readonly fsid: bigint;
  /** Mount option `quorum_slot_nr`. */
  readonly slot: number;
  readonly rid: bigint;
  readonly gate: Gate;
  /** Mount option `quorum_heartbeat_timeout_ms`, read anew whenever it matters. */
  readonly heartbeatTimeoutMs: () => number;
  /**
   * Mount option `quorum_device_timeout_ms`, read anew whenever it matters. Without this function,
   * the member neither writes nor reads disk heartbeats, like a member of the reference.
   */
  readonly deviceTimeoutMs?: (() => number) | undefined;
  /** Whether this host still has the slot's address. By default it has. */
  readonly hasAddress?: (() => boolean) | undefined;
  /** Receives the other members' lapses after each successful round of disk heartbeats. */
  readonly onLapses?: (lapses: readonly Lapse[]) => void;
  readonly server: ServerControl;
  /**
   * Returns true only if mount `rid` can certainly never write again. The proof comes from
   * fs/sys/host_record.ts or from the mount option `assume_fenced`.
   */
  readonly knownDead: (rid: bigint) => boolean;
  readonly log: Log;
  /**
   * Called when an error has ended the service. This member can neither vote nor lead
   * (cluster §6.6).
   */
  readonly onFailure: (error: unknown) => void;
  /**
   * Called when the service has stopped because the other members use another copy of the volume.
   */
  readonly onRejected?: (why: FsError) => void;
  /** Called when the service has closed the gate, because a later server has fenced this mount. */
  readonly onFenced?: () => void;
  /** Delays before an earlier leader is fenced. By default there is no delay. */
  readonly grace?: Grace;
  /** Returns the state of this mount's server, for `scoutfs status`. */
  readonly report?: () => Promise<Report>;
}

/** How often a member that wants to stand checks whether its pending device I/O has finished. */
const LOOK_WAIT_MS = 10;

type Phase = "new" | "running" | "leaving" | "ended";

export class QuorumService {
  readonly #env: QuorumEnv;
  readonly #blocks: QueuedBlocks;
  /** The pending writes to quorum blocks, and the effects that must wait for them. */
  readonly #tasks = new TaskQueue((error) => this.#fail(error));
  readonly #recorder: EventRecorder;
  readonly #disk: DiskHeartbeat;
  readonly #deference: Deference;
  readonly #newcomers: Newcomers;
  readonly #slotWatch: SlotWatch;
  readonly #reporter: Reporter | null;
  readonly #message = QuorumMessage.alloc();
  #quorum: Quorum | null = null;
  #phase: Phase = "new";
  #socket: UdpSocket | null = null;
  #timer: TimerId | null = null;
  #timerAt = 0;
  readonly #canvass: Canvass;
  readonly #rollCall: RollCall;
  /** When we last accepted a heartbeat, or when this service started if we have accepted none. */
  #leaderHeard = 0;
  /**
   * The slot that sent the last accepted heartbeat. It is −1 if there was none, or if that leader
   * has resigned or has lost its device.
   */
  #leaderSlot = -1;
  #serverDown: (() => void)[] = [];
  /** True while the server's start is waiting for ELECT to become durable. */
  #isStartPending = false;
  /** How long the next server that we start will wait before it fences the previous leader. */
  #graceMs = 0;
  readonly #traffic = new QuorumTraffic();
  readonly #logRefusal: Log;

  constructor(env: QuorumEnv) {
    this.#env = env;
    this.#logRefusal = withoutRepeats(env.log);
    const queued = this.#blocks = new QueuedBlocks(
      env.queue ?? new DirectQueue(env.device),
      env.fsid,
    );
    this.#recorder = new EventRecorder(env, queued, () => {
      // Extend a candidate's timeout once its new term is recorded. Its request for votes is sent
      // only now, and the answers need time to arrive.
      if (this.role === "candidate") this.#putOffTimeout();
    });
    this.#disk = new DiskHeartbeat(env, queued, () => this.#roundEnded());
    this.#deference = new Deference(env.slot, this.#disk);
    this.#newcomers = new Newcomers(queued, env.log, (slot, tag) => this.#refuse(slot, tag));
    this.#slotWatch = new SlotWatch(queued, env.reactor, (filled) => this.takeSlots(filled));
    this.#reporter = env.report === undefined
      ? null
      : new Reporter(env.reactor, queued, env.report);
    this.#canvass = new Canvass(env.slot);
    this.#rollCall = new RollCall({
      timers: env.reactor,
      others: () => Promise.all(this.#otherSlots().map((nr) => queued.readSlot(nr))),
      ask: (slot) => this.#sendCanvass(CANVASS_ASK, slot),
    });
  }

  get role(): Role {
    return this.#quorum?.role ?? "follower";
  }
  get term(): number {
    return this.#quorum?.term ?? 0;
  }
  /**
   * Whether this mount has recorded STOP for every term that it led, so that it needs no fencing.
   */
  get accounted(): boolean {
    return !this.#recorder.unaccounted;
  }

  /** The content of the control file `quorum/status` (interfaces §4.4). */
  statusText(): string {
    const quorum = this.#quorum;
    assert(quorum !== null, "the status of a quorum service that was not started");
    return this.#traffic.text({
      slot: this.#env.slot,
      role: quorum.role,
      term: quorum.term,
      serverTerm: quorum.serverTerm,
      serverEvent: this.#recorder.serverEvent,
      voteFor: quorum.voteFor,
      voteBits: quorum.voteBits,
      deadline: quorum.deadline,
    }, this.#env.reactor.now());
  }

  /** Binds the slot's address and records BEGIN; throws FsError when the mount must fail. */
  start(): void {
    assert(this.#phase === "new", "quorum service started twice");
    const { slots, slot, reactor, server } = this.#env;
    const hasDiskHeartbeat = this.#env.deviceTimeoutMs !== undefined;
    checkSlots(slots, slot);
    this.#socket = this.#bind();
    try {
      const { term, inherited, hasDied, mayHaveLeader } = readStartingState(this.#env);
      this.#recorder.inherit(inherited);
      this.#deference.mayHaveHadLeader = mayHaveLeader;
      if (hasDied) this.#graceMs = this.#env.grace?.bootMs ?? 0;
      this.#quorum = new Quorum({
        slot,
        votesNeeded: votesNeeded(presentSlots(slots).length),
        alone: presentSlots(slots).length === 1,
        term,
        deadline: reactor.now() +
          (mayHaveLeader ? this.#env.heartbeatTimeoutMs() : this.#electionTimeout()),
      });
      this.#env.gate.check();
      this.#blocks.beginNow(slot, term, this.#env.rid, reactor, hasDiskHeartbeat);
    } catch (e) {
      this.#socket.close();
      throw e;
    }
    this.#phase = "running";
    if (hasDiskHeartbeat) this.#disk.start();
    server.onState = () => this.#serverChanged();
    this.#leaderHeard = reactor.now();
    this.#sendCanvass(tagged(HELLO, tagOf(this.#env.rid)), "others");
    this.#arm();
  }

  #bind(): UdpSocket {
    const { reactor, slots, slot } = this.#env;
    return reactor.bindUdp(slots[slot]!, (bytes, from) => {
      if (isAllowed(this.#env, from.addr)) this.#receive(bytes, from);
    });
  }

  /**
   * Called when the leader in `slot` refuses a TCP connection: its host is up, but nothing listens.
   * Unless the leader still sends heartbeats, start an election without waiting for the timeout.
   */
  leaderRefuses(slot: number): void {
    const quorum = this.#quorum;
    if (this.#phase !== "running" || quorum === null || quorum.role !== "follower") return;
    const now = this.#env.reactor.now();
    this.#graceMs = Math.max(this.#graceMs, this.#env.grace?.processMs ?? 0);
    if (slot === this.#env.slot || now - this.#leaderHeard < MISSED_MS) return;
    if (quorum.deadline <= now || this.#canvass.open) return;
    quorum.deadline = now;
    this.#turn(null);
  }

  /**
   * Called when a datagram was refused because of its key. If it came from a member, and we have
   * never accepted a member's message, our own key is probably the wrong one. So we delay standing:
   * with two slots, we would elect ourselves and fence a healthy leader.
   */
  heardStranger({ addr, port }: Ipv4Addr): void {
    const quorum = this.#quorum, { slots, reactor, heartbeatTimeoutMs } = this.#env;
    if (this.#phase !== "running" || quorum?.role !== "follower" || !this.#deference.isAlone) {
      return;
    }
    if (!this.#otherSlots().some((nr) => slots[nr]!.addr === addr && slots[nr]!.port === port)) {
      return;
    }
    quorum.deadline = Math.max(quorum.deadline, reactor.now() + heartbeatTimeoutMs());
  }

  /**
   * Leaves the quorum cleanly (cluster §6.5, H17). Stops the server and waits until it is down. If
   * we were the leader, records STOP and announces our resignation. Finally records END. Does
   * nothing if the service is not running, and records nothing if the gate is closed.
   */
  async stop(): Promise<void> {
    if (this.#phase !== "running") return;
    this.#phase = "leaving";
    this.#env.server.stop();
    await this.#untilServerDown();
    if (!this.#env.gate.open || this.#phase !== "leaving") return this.#end();
    this.#carryOut(this.#quorum!.leave());
    await this.#tasks.idle();
    if (this.#phase !== "leaving") return;
    this.#disk.stop();
    await this.#recorder.record(QUORUM_EVENT_END, this.#quorum!.term);
    this.#end();
  }

  /**
   * Called when our server has fenced and reclaimed mount `rid`. If that mount was a quorum member,
   * records its end in its quorum block.
   */
  fenced(rid: bigint): void {
    if (this.#phase !== "running" || !this.#env.gate.open || this.role !== "leader") return;
    this.#tasks.add(() => this.#recorder.recordFenced(rid));
  }

  /** Copies the addresses of new members from `filled`, and updates the number of votes needed. */
  takeSlots(filled: Slots): void {
    const { slots, slot } = this.#env;
    takeSlots(slots, filled, slot);
    const count = presentSlots(slots).length;
    this.#quorum?.reconfigure(votesNeeded(count), count === 1);
  }

  /**
   * Reloads the slots from the super block. Returns whether any slot is still waiting for a host to
   * claim it. Throws FsError.
   */
  lookAtSlots(): Promise<boolean> {
    return this.#slotWatch.look();
  }

  /**
   * Returns the slots whose members might not notice a new slot (roll_call.ts). If the device
   * cannot be read, returns all slots except our own.
   */
  async silentMembers(): Promise<number[]> {
    try {
      await this.lookAtSlots();
      return await this.#rollCall.silent();
    } catch (e) {
      if (!(e instanceof FsError)) throw e;
      this.#env.log(`quorum: ${e.message}`);
      return this.#otherSlots();
    }
  }

  #otherSlots(): number[] {
    return presentSlots(this.#env.slots).filter((nr) => nr !== this.#env.slot);
  }

  #electionTimeout(): number {
    return ELECTION_TIMEOUT_MS + this.#env.random.below(ELECTION_JITTER_MS);
  }

  /** Handles a datagram. An invalid datagram (cluster §5) is ignored. */
  #receive(bytes: Uint8Array, source: Ipv4Addr): void {
    if (this.#phase !== "running") return;
    const message = parseDatagram(bytes, this.#env.fsid, this.#env.slots);
    if (message === null) return;
    const { term } = message;
    if (message.from !== this.#env.slot) this.#deference.heardMember();
    const now = this.#env.reactor.now();
    if (term === 0 && message.type === QUORUM_MSG_VOTE && this.#heardCanvass(message, source)) {
      return;
    }
    this.#traffic.received(message.from, term, message.type, now);
    if (message.type === QUORUM_MSG_HEARTBEAT && this.#hasLostDevice(message.from)) return;
    this.#canvass.heard(message.from, message.type === QUORUM_MSG_HEARTBEAT);
    if (message.type === QUORUM_MSG_HEARTBEAT) this.#traffic.heartbeat(now);
    else this.#traffic.leaderless();
    if (term >= this.#quorum!.term) this.#noteLeader(message, now);
    // Cancel our canvass if another member has already begun a newer term. If we stood for election
    // too, our still higher term would depose that member.
    if (term > this.#quorum!.term) this.#canvass.cancel();
    this.#turn({ type: message.type, term, from: message.from });
  }

  /**
   * Whether the member in `slot` has not written for `quorum_device_timeout_ms`, while we could. We
   * ignore such a member's heartbeats and its objections to an election, as if it were down.
   */
  #hasLostDevice(slot: number): boolean {
    const timeoutMs = this.#env.deviceTimeoutMs?.() ?? 0;
    return timeoutMs > 0 && this.#disk.lapseMs(slot) >= timeoutMs;
  }

  /** Called after each round of disk heartbeats. */
  #roundEnded(): void {
    const { gate, server, onFenced, onLapses } = this.#env;
    // A later server comes up beside ours only after it has fenced this mount.
    if (server.state === "up" && this.#disk.greatestServerTerm > this.#recorder.ledTerm) {
      gate.close();
      this.#end();
      return onFenced?.();
    }
    if (!this.#disk.cannotWrite) onLapses?.(this.#disk.lapses);
    this.#replaceLapsedLeader();
  }

  /** If the leader has lost its device, shortens our wait for its heartbeats to an election timeout. */
  #replaceLapsedLeader(): void {
    const { reactor, log } = this.#env, quorum = this.#quorum!, slot = this.#leaderSlot;
    if (this.#phase !== "running" || this.role !== "follower" || !this.#hasLostDevice(slot)) return;
    const seconds = this.#disk.lapseMs(slot) / 1000;
    log(
      `quorum: the leader in slot ${slot} has not written to the metadata device for ` +
        `${seconds} s, although this member could: electing another leader`,
    );
    this.#leaderSlot = -1;
    quorum.deadline = Math.min(quorum.deadline, reactor.now() + this.#electionTimeout());
    this.#arm();
  }

  get #isLeaderMissed(): boolean {
    return this.#env.reactor.now() - this.#leaderHeard >= MISSED_MS;
  }

  #noteLeader({ type, from }: QuorumMessage, now: number): void {
    if (type === QUORUM_MSG_HEARTBEAT) {
      this.#leaderHeard = now;
      this.#leaderSlot = from;
      this.#graceMs = 0;
      this.#canvass.cancel();
    } else if (type === QUORUM_MSG_RESIGNATION) this.#leaderSlot = -1;
  }

  /**
   * Handles the messages of canvass.ts, introduction.ts and report.ts. Returns false for an
   * ordinary vote of term 0.
   */
  #heardCanvass(message: QuorumMessage, source: Ipv4Addr): boolean {
    const { from } = message;
    const { kind, tag } = untagged(saneNumber(message, "version") ?? 0);
    switch (kind) {
      case HELLO:
        // Delay fencing if a member mounts while the leader is missing. Several hosts may have gone
        // down together with the leader, and the others may still be booting.
        if (this.#leaderSlot >= 0 && this.role !== "leader" && this.#isLeaderMissed) {
          this.#graceMs = Math.max(this.#graceMs, this.#env.grace?.bootMs ?? 0);
        }
        this.#disk.forget(from);
        void this.#newcomers.check(from, tag);
        return true;
      case STRANGER:
        if (tag === tagOf(this.#env.rid)) this.#tasks.add(() => this.#leaveAsStranger(from));
        return true;
      case STATUS:
        void this.#answerStatus(source, tag);
        return true;
      case CANVASS_ASK: {
        const there = this.role === "leader" || (this.#leaderSlot >= 0 && !this.#isLeaderMissed);
        this.#sendCanvass(this.#canvass.asked(from, there) ? CANVASS_YES : CANVASS_NO, from);
        break;
      }
      case CANVASS_YES:
      case CANVASS_NO:
        this.#rollCall.answered(from);
        if (!this.#hasLostDevice(from)) this.#canvass.answered(from, kind === CANVASS_YES);
        break;
      default:
        return false;
    }
    if (this.#canvass.open) this.#turn(null);
    return true;
  }

  async #answerStatus(to: Ipv4Addr, wanted: number): Promise<void> {
    if (this.#reporter === null) return;
    const report = await this.#reporter.report();
    const lapses = [{ rid: this.#env.rid, ms: this.#disk.ownLapseMs }, ...this.#disk.lapses]
      .filter(isNotable)
      .map(({ rid, ms }) => ({ rid: ridText(rid), seconds: Math.floor(ms / 1000) }));
    if (this.#phase === "ended" || !this.#env.gate.open) return;
    this.#socket!.send(encodeReport({ ...report, lapses }, wanted), to);
  }

  #refuse(slot: number, tag: number): void {
    if (this.#phase !== "running") return;
    this.#logRefusal(`quorum: refused a member in slot ${slot}: it uses a copy of this volume`);
    this.#sendCanvass(tagged(STRANGER, tag), slot);
  }

  /**
   * Leaves because the member in slot `told` has not found our BEGIN. Stays if the cause is that
   * the leader has overwritten our block (blocks.ts), since that write shows that we share its
   * device.
   */
  async #leaveAsStranger(told: number): Promise<void> {
    const { device, slot, rid, reactor, onRejected, onFailure } = this.#env;
    if (this.#phase !== "running") return;
    await this.#blocks.beat(slot, rid, reactor);
    if (this.#blocks.hasRestored) return;
    const why = copyError(device, `the member in quorum slot ${told}`);
    this.stop().then(() => onRejected?.(why), onFailure);
  }

  /**
   * Whether this member may stand for election now. If not, sets the deadline for the next try. A
   * member stands only if the others have lost the leader too, because standing raises the term and
   * would depose a healthy leader.
   */
  #mayStand(quorum: Quorum, now: number): boolean {
    if (now < this.#deference.yieldsUntil) {
      this.#canvass.cancel();
      quorum.deadline = this.#deference.yieldsUntil;
      return false;
    }
    // Do not stand until the pending device I/O has finished. While the device hangs, we cannot see
    // whether new slots have changed the majority, and we cannot record our candidacy.
    if (!this.#slotWatch.isCurrent || this.#tasks.isBusy || this.#disk.cannotWrite) {
      // Cancel our canvass. While it runs, we answer no to every higher slot that wants to stand.
      this.#canvass.cancel();
      quorum.deadline = now + LOOK_WAIT_MS;
      return false;
    }
    if (this.#defersToUnheardMember(now) || this.#lacksAddress()) {
      quorum.deadline = now + this.#electionTimeout();
      return false;
    }
    const others = this.#otherSlots();
    switch (this.#canvass.advise(now, others, votesNeeded(others.length + 1))) {
      case "stand":
        return true;
      case "ask":
        quorum.deadline = now + CANVASS_MS;
        this.#sendCanvass(CANVASS_ASK, "others");
        return false;
      case "wait":
        quorum.deadline = Math.max(quorum.deadline, now + 1);
        return false;
      case "refrain":
        quorum.deadline = now + this.#electionTimeout() + MISSED_MS;
        return false;
    }
  }

  /**
   * Whether the host has lost the slot's address, as it can with its cable. Its server could then
   * fence the leader, but could not take its place.
   */
  #lacksAddress(): boolean {
    if (this.#env.hasAddress?.() ?? true) return false;
    this.#logRefusal("quorum: this host has lost its address, and does not stand for election");
    return true;
  }

  /** Whether this member is one of two, and leaves the election to the other (deference.ts). */
  #defersToUnheardMember(now: number): boolean {
    const [other, ...more] = this.#otherSlots();
    if (other === undefined || more.length > 0 || !this.#env.deviceTimeoutMs) return false;
    if (!this.#deference.defersTo(other, now, this.#env.heartbeatTimeoutMs())) return false;
    if (this.#disk.hasLooked) {
      this.#logRefusal(
        "quorum: the other member is not heard: this member waits for the network, or for the end " +
          "of the other's disk heartbeats",
      );
    }
    return true;
  }

  #serverChanged(): void {
    if (this.#env.server.state === "down") {
      if (this.role === "leader" && this.#otherSlots().length > 0) {
        this.#deference.serverEnded(this.#env.reactor.now());
      }
      const waiters = this.#serverDown;
      this.#serverDown = [];
      for (const resolve of waiters) resolve();
    }
    if (this.#phase === "running") this.#turn(null);
  }

  #untilServerDown(): Promise<void> {
    if (this.#env.server.state === "down") return Promise.resolve();
    return new Promise((resolve) => this.#serverDown.push(resolve));
  }

  /**
   * Runs one iteration of the election (cluster §6.2). While the member is leaving, it only sends a
   * leader's heartbeats.
   */
  #turn(message: Received | null): void {
    const { reactor, gate, server } = this.#env;
    if (!gate.open) return this.#end();
    const now = reactor.now(), quorum = this.#quorum!;
    if (this.#phase === "leaving") {
      // Until STOP is durable, a successor would fence us, so keep sending heartbeats.
      const heartbeats = quorum.heartbeatWhileLeaving(now);
      if (this.#recorder.ledTerm === quorum.term) this.#carryOut(heartbeats);
    } else {
      const serverState = this.#isStartPending ? "starting" : server.state;
      // Do not time out while our candidacy or election is still being recorded, because the other
      // members have not heard of it yet.
      if (this.#tasks.isBusy && this.#recorder.ledTerm !== quorum.term) this.#putOffTimeout();
      const isIgnored = message === null || message.term < quorum.term;
      const stands = isIgnored && (quorum.wouldStand(now, serverState) ||
        (this.#canvass.open && quorum.role !== "leader"));
      if (stands && this.#mayStand(quorum, now)) {
        quorum.deadline = now;
        // A member that we do not hear may have led later terms, and ours must be greater.
        quorum.term = Math.max(quorum.term, this.#disk.greatestTerm);
      }
      this.#carryOut(quorum.step({
        now,
        message,
        server: serverState,
        heartbeatTimeoutMs: this.#env.heartbeatTimeoutMs(),
        electionTimeoutMs: this.#electionTimeout(),
      }));
    }
    this.#renewLease();
    this.#arm();
  }

  /**
   * Gives the gate a lease of one heartbeat timeout, which is how long the followers normally wait
   * for a silent leader. Ends the lease if we are not the leader, or if there is no other slot.
   */
  #renewLease(): void {
    const { slots, gate, reactor, heartbeatTimeoutMs } = this.#env;
    if (this.role !== "leader" || presentSlots(slots).length === 1) gate.endLease();
    else gate.lease(reactor, heartbeatTimeoutMs());
  }

  /** Moves the deadline to at least OBJECTION_MS from now. */
  #putOffTimeout(): void {
    const quorum = this.#quorum!;
    quorum.deadline = Math.max(quorum.deadline, this.#env.reactor.now() + OBJECTION_MS);
  }

  #carryOut(effects: readonly Effect[]): void {
    for (const e of effects) {
      switch (e.do) {
        case "record":
          this.#tasks.add(() => this.#recorder.record(e.event, e.term));
          break;
        case "send": {
          const send = () => this.#send(e.type, e.term, e.to);
          if (e.type === QUORUM_MSG_HEARTBEAT && e.term === this.#recorder.ledTerm) send();
          else this.#tasks.add(send);
          break;
        }
        case "startServer":
          this.#isStartPending = true;
          this.#tasks.add(() => this.#startServer(e.term));
          break;
        case "stopServer":
          this.#env.server.stop();
          break;
        case "log":
          this.#env.log(`quorum: ${e.line}`);
          break;
      }
    }
  }

  /**
   * Starts the server, unless we lost the leadership while ELECT was being written. In that case,
   * the next iteration records STOP.
   */
  #startServer(term: number): void {
    const { server, gate, slots, slot } = this.#env;
    this.#isStartPending = false;
    if (this.#phase !== "running" || !gate.open) return;
    if (this.role !== "leader" || this.term !== term) return this.#turn(null);
    const others = this.#otherSlots().map((nr) => slots[nr]!.addr);
    const leastMs = others.length === 1 ? fenceDelayMs(slots[slot]!.addr, others[0]) : 0;
    server.start(term, this.#recorder.inheritedRids, Math.max(this.#graceMs, leastMs));
    this.#graceMs = 0;
    assert(server.state !== "down", "a starting server must say so");
  }

  #sendCanvass(what: number, to: number | "others"): void {
    this.#send(QUORUM_MSG_VOTE, 0, to, what);
  }

  #send(type: number, term: number, to: number | "others", version = 0): void {
    if (this.#phase === "ended" || !this.#env.gate.open) return;
    const m = this.#message;
    m.fsid = this.#env.fsid;
    m.version = version;
    m.term = term;
    m.type = type;
    m.from = this.#env.slot;
    m.seal();
    this.#env.slots.forEach((addr: Ipv4Addr | null, nr) => {
      const wanted = to === "others" ? nr !== this.#env.slot : nr === to;
      if (addr === null || !wanted) return;
      this.#socket!.send(m.bytes, addr);
      if (version === 0) this.#traffic.sent(nr, term, type, this.#env.reactor.now());
    });
  }

  /**
   * Ends the service and its server. A member that cannot write its block must not lead (cluster
   * H5).
   */
  #fail(error: unknown): void {
    if (this.#phase === "ended") return;
    // If the gate is closed, the mount is already shutting down.
    if (!this.#env.gate.open) return this.#end();
    this.#env.log(`quorum: service failed: ${String(error)}`);
    const quorum = this.#quorum!;
    this.#end();
    this.#env.server.stop();
    void this.#untilServerDown().then(async () => {
      try {
        if (this.#env.gate.open) {
          if (quorum.serverTerm > 0) await this.#recordLast(quorum);
          await this.#recorder.record(QUORUM_EVENT_END, quorum.term);
        }
      } catch (e) {
        this.#env.log(`quorum: could not record the end: ${reasonOf(e)}`);
      }
      this.#env.onFailure(error);
    });
  }

  async #recordLast(quorum: Quorum): Promise<void> {
    for (const e of quorum.leave()) {
      if (e.do === "record") await this.#recorder.record(e.event, e.term);
    }
  }

  #end(): void {
    this.#phase = "ended";
    this.#disk.stop();
    if (this.#timer !== null) this.#env.reactor.clearTimer(this.#timer);
    this.#timer = null;
    this.#socket?.close();
  }

  #arm(): void {
    if (this.#phase !== "running" && this.#phase !== "leaving") return;
    const { reactor } = this.#env;
    const at = this.#quorum!.deadline;
    if (this.#timer !== null) {
      if (this.#timerAt === at) return;
      reactor.clearTimer(this.#timer);
    }
    this.#timerAt = at;
    this.#timer = reactor.setTimer(Math.max(0, at - reactor.now()), () => {
      this.#timer = null;
      this.#turn(null);
    });
  }
}
