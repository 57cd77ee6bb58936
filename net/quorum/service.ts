/**
 * The quorum service of a member (cluster §6). It drives the state machine of election.ts, and
 * connects it to a UDP socket, timers, the slot's block on the device, and this mount's server.
 * Nothing may delay the service for long, so it has its own worker, socket and device handle.
 * starting_state.ts reads the quorum blocks at the start, and event_recorder.ts writes the events.
 * candidacy.ts decides whether this member stands for election.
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
  type QuorumMessage,
} from "../../format/quorum.ts";
import { DirectQueue } from "../../fs/io/device_queue.ts";
import type { Ipv4Addr, TimerId } from "../../fs/io/env.ts";
import { assert, FsError } from "../../fs/io/errors.ts";
import { fenceDelayMs } from "../fencing/leader_check.ts";
import { type Log, reasonOf, withoutRepeats } from "../log.ts";
import { checkSlots, otherSlotsOf, presentSlots, type Slots } from "./blocks.ts";
import { Candidacy, electionTimeout } from "./candidacy.ts";
import { Canvass, CANVASS_ASK, CANVASS_NO, CANVASS_YES } from "./canvass.ts";
import { takeSlots } from "./claims.ts";
import { parseDatagram, saneNumber } from "./datagram.ts";
import { Deference } from "./deference.ts";
import { DiskHeartbeat, isNotable } from "./disk_heartbeat.ts";
import {
  type Effect,
  OBJECTION_MS,
  Quorum,
  type Received,
  type Role,
  votesNeeded,
} from "./election.ts";
import type { QuorumEnv } from "./env.ts";
import { EventRecorder } from "./event_recorder.ts";
import { copyError, HELLO, Newcomers, STRANGER, tagged, tagOf, untagged } from "./introduction.ts";
import { LeaderWatch } from "./leader_watch.ts";
import { QueuedBlocks } from "./queued_blocks.ts";
import { encodeReport, Reporter, STATUS } from "./report.ts";
import { RollCall } from "./roll_call.ts";
import { SlotWatch } from "./slot_watch.ts";
import { QuorumSocket } from "./socket.ts";
import { readStartingState } from "./starting_state.ts";
import { TaskQueue } from "./task_queue.ts";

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
  readonly #socket: QuorumSocket;
  #quorum: Quorum | null = null;
  #phase: Phase = "new";
  #timer: TimerId | null = null;
  #timerAt = 0;
  readonly #canvass: Canvass;
  readonly #rollCall: RollCall;
  readonly #leader: LeaderWatch;
  readonly #candidacy: Candidacy;
  #serverDown: (() => void)[] = [];
  /** True while the server's start is waiting for ELECT to become durable. */
  #isStartPending = false;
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
    this.#socket = new QuorumSocket(env);
    this.#leader = new LeaderWatch(env);
    this.#candidacy = new Candidacy(env, {
      canvass: this.#canvass,
      deference: this.#deference,
      disk: this.#disk,
      socket: this.#socket,
      isIoPending: () => !this.#slotWatch.isCurrent || this.#tasks.isBusy,
    });
    this.#rollCall = new RollCall({
      timers: env.reactor,
      others: () => Promise.all(otherSlotsOf(this.#env).map((nr) => queued.readSlot(nr))),
      ask: (slot) => this.#socket.sendCanvass(CANVASS_ASK, slot),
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
    return this.#socket.traffic.text({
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
    this.#socket.bind((bytes, from) => this.#receive(bytes, from));
    try {
      const { term, inherited, hasDied, mayHaveLeader } = readStartingState(this.#env);
      this.#recorder.inherit(inherited);
      if (hasDied) this.#leader.allowGrace("bootMs");
      this.#quorum = new Quorum({
        slot,
        votesNeeded: votesNeeded(presentSlots(slots).length),
        alone: presentSlots(slots).length === 1,
        term,
        deadline: reactor.now() +
          (mayHaveLeader ? this.#env.heartbeatTimeoutMs() : electionTimeout(this.#env)),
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
    this.#leader.start();
    this.#socket.sendCanvass(tagged(HELLO, tagOf(this.#env.rid)), "others");
    this.#arm();
  }

  /**
   * Called when the leader in `slot` refuses a TCP connection: its host is up, but nothing listens.
   * Unless the leader still sends heartbeats, start an election without waiting for the timeout.
   */
  leaderRefuses(slot: number): void {
    const quorum = this.#quorum;
    if (this.#phase !== "running" || quorum === null || quorum.role !== "follower") return;
    const now = this.#env.reactor.now();
    this.#leader.allowGrace("processMs");
    if (slot === this.#env.slot || !this.#leader.isMissed) return;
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
    if (
      !otherSlotsOf(this.#env).some((nr) => slots[nr]!.addr === addr && slots[nr]!.port === port)
    ) {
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
      return otherSlotsOf(this.#env);
    }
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
    this.#socket.traffic.received(message.from, term, message.type, now);
    if (message.type === QUORUM_MSG_HEARTBEAT && this.#hasLostDevice(message.from)) return;
    this.#canvass.heard(message.from, message.type === QUORUM_MSG_HEARTBEAT);
    if (message.type === QUORUM_MSG_HEARTBEAT) this.#socket.traffic.heartbeat(now);
    else this.#socket.traffic.leaderless();
    if (term >= this.#quorum!.term) this.#noteLeader(message);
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

  /**
   * If the leader has lost its device, shortens our wait for its heartbeats to an election timeout.
   */
  #replaceLapsedLeader(): void {
    const { reactor, log } = this.#env, quorum = this.#quorum!, slot = this.#leader.slot;
    if (this.#phase !== "running" || this.role !== "follower" || !this.#hasLostDevice(slot)) return;
    const seconds = this.#disk.lapseMs(slot) / 1000;
    log(
      `quorum: the leader in slot ${slot} has not written to the metadata device for ` +
        `${seconds} s, although this member could: electing another leader`,
    );
    this.#leader.slot = -1;
    quorum.deadline = Math.min(quorum.deadline, reactor.now() + electionTimeout(this.#env));
    this.#arm();
  }

  #noteLeader({ type, from }: QuorumMessage): void {
    if (type === QUORUM_MSG_HEARTBEAT) {
      this.#leader.heard(from);
      this.#canvass.cancel();
    } else if (type === QUORUM_MSG_RESIGNATION) this.#leader.slot = -1;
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
        if (this.#leader.slot >= 0 && this.role !== "leader" && this.#leader.isMissed) {
          this.#leader.allowGrace("bootMs");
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
        const there = this.role === "leader" || (this.#leader.slot >= 0 && !this.#leader.isMissed);
        this.#socket.sendCanvass(this.#canvass.asked(from, there) ? CANVASS_YES : CANVASS_NO, from);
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
    this.#socket.reply(encodeReport({ ...report, lapses }, wanted), to);
  }

  #refuse(slot: number, tag: number): void {
    if (this.#phase !== "running") return;
    this.#logRefusal(`quorum: refused a member in slot ${slot}: it uses a copy of this volume`);
    this.#socket.sendCanvass(tagged(STRANGER, tag), slot);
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

  #serverChanged(): void {
    if (this.#env.server.state === "down") {
      if (this.role === "leader" && otherSlotsOf(this.#env).length > 0) {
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
      if (stands && this.#candidacy.mayStand(quorum, now)) {
        quorum.deadline = now;
        quorum.term = this.#candidacy.nextTerm(quorum.term) - 1;
      }
      this.#carryOut(quorum.step({
        now,
        message,
        server: serverState,
        heartbeatTimeoutMs: this.#env.heartbeatTimeoutMs(),
        electionTimeoutMs: electionTimeout(this.#env),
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
          const send = () => this.#socket.send(e.type, e.term, e.to);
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
    const others = otherSlotsOf(this.#env).map((nr) => slots[nr]!.addr);
    const leastMs = others.length === 1 ? fenceDelayMs(slots[slot]!.addr, others[0]) : 0;
    server.start(term, this.#recorder.inheritedRids, Math.max(this.#leader.takeGraceMs(), leastMs));
    assert(server.state !== "down", "a starting server must say so");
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
    this.#socket.close();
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
