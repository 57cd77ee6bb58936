/**
 * The quorum service of a member (cluster §6): drives the state machine of election.ts with a UDP
 * socket, timers, the slot's block on the device, and the server of this mount. It must run where
 * nothing can delay it for long: its own worker, socket and device handle.
 *
 * Invariants:
 * - Once it has started, the thread never waits for the device: a leader whose heartbeats ceased in
 *   a path failover would be fenced. Records go through the device's queue.
 * - Effects are carried out in order, so what follows a record waits until that is durable. A failed
 *   record ends the service instead. Two effects pass records, as they depend on none: heartbeats of
 *   a term whose ELECT is durable, and stopping the server.
 * - STOP is recorded only when the server is down. With the gate closed nothing is sent or written,
 *   STOP and END included (cluster §6.5).
 */

import { FormatError } from "../../format/bytes.ts";
import {
  QUORUM_EVENT_BEGIN,
  QUORUM_EVENT_ELECT,
  QUORUM_EVENT_END,
  QUORUM_EVENT_FENCE,
  QUORUM_EVENT_STOP,
  QUORUM_EVENT_TERM,
  QUORUM_MAX_SLOTS,
} from "../../format/constants.ts";
import {
  QUORUM_MSG_HEARTBEAT,
  QUORUM_MSG_RESIGNATION,
  QUORUM_MSG_TYPES,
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
import { type Log, reasonOf, withoutRepeats } from "../log.ts";
import {
  type Effect,
  ELECTION_JITTER_MS,
  ELECTION_TIMEOUT_MS,
  OBJECTION_MS,
  Quorum,
  type Received,
  type Role,
  type ServerState,
  votesNeeded,
} from "./election.ts";
import { Canvass, CANVASS_ASK, CANVASS_MS, CANVASS_NO, CANVASS_YES, MISSED_MS } from "./canvass.ts";
import { copyError, HELLO, Newcomers, STRANGER, tagged, tagOf, untagged } from "./introduction.ts";
import { encodeReport, type Report, Reporter, STATUS, WITH_HEALTH, WITH_KEYS } from "./report.ts";
import { RollCall } from "./roll_call.ts";
import { SlotWatch } from "./slot_watch.ts";
import { QuorumTraffic } from "./status.ts";
import {
  checkSlots,
  mayLead,
  mayRun,
  olderMayLead,
  presentSlots,
  type PreviousLeader,
  previousLeaders,
  type SlotRecord,
  type Slots,
  SmallBlocks,
} from "./blocks.ts";
import { takeSlots } from "./claims.ts";
import { QueuedBlocks } from "./queued_blocks.ts";
import { TaskQueue } from "./task_queue.ts";

/** The server as the quorum service sees it; a proxy when it runs in another worker. */
export interface ServerControl {
  /** Becomes "starting" before `start` returns, and is never "down" while a server could write. */
  readonly state: ServerState;
  /**
   * Begins to start for this term. `inherited`: leaders whom our slot's block named when this mount
   * began and who are not known to be fenced; they must be, besides those on the device.
   * `graceMs`: for so long, hosts may still come and prove that their mounts are dead.
   */
  start(term: number, inherited: readonly bigint[], graceMs?: number): void;
  /** Begins to stop; no effect when down or stopping. */
  stop(): void;
  /** Called after every change of `state`; the quorum service sets it. */
  onState: () => void;
}

/** How long a new leader waits for proof of its predecessor's death, where one can be expected. */
export interface Grace {
  /** The predecessor's host runs: it refuses connections. */
  readonly processMs: number;
  /** This host or another has mounted again, and no leader was heard since: others may be booting. */
  readonly bootMs: number;
}

/** A service manager mounts again within a few seconds. */
export const graceOf = (bootMs: number): Grace => ({ processMs: 10_000, bootMs });

export interface QuorumEnv extends Access {
  readonly reactor: Reactor;
  readonly random: Random;
  /** Metadata device. */
  readonly device: Device;
  /** Its queue; without it, every read and record stops the thread. */
  readonly queue?: DeviceQueue;
  readonly fsid: bigint;
  /** Mount option `quorum_slot_nr`. */
  readonly slot: number;
  readonly rid: bigint;
  readonly gate: Gate;
  /** Mount option `quorum_heartbeat_timeout_ms`, read anew whenever it matters. */
  readonly heartbeatTimeoutMs: () => number;
  readonly server: ServerControl;
  /**
   * True only if that mount can certainly never write again (fs/sys/host_record.ts,
   * assume_fenced).
   */
  readonly knownDead: (rid: bigint) => boolean;
  readonly log: Log;
  /** The service ended by itself: this member does not vote or lead any more (cluster §6.6). */
  readonly onFailure: (error: unknown) => void;
  /** The service has left right after its start: the other members use other devices. */
  readonly onRejected?: (why: FsError) => void;
  /** Without it, an earlier leader is fenced at once. */
  readonly grace?: Grace;
  /** How the server of this mount is, for `scoutfs status`. */
  readonly report?: () => Promise<Report>;
}

/** How often a member that wants to stand asks whether it has seen the slots. */
const LOOK_WAIT_MS = 10;
/** A leader whose server has failed leaves the election to the others for so long. */
const YIELD_MS = 2_000;

type Phase = "new" | "running" | "leaving" | "ended";

export class QuorumService {
  readonly #env: QuorumEnv;
  readonly #blocks: QueuedBlocks;
  /** Records, and the effects that wait for them. */
  readonly #tasks = new TaskQueue((error) => this.#fail(error));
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
  /** When a leader was heard last; when this service began, if none was. */
  #leaderHeard = 0;
  /** The slot of that leader; negative: none. */
  #leaderSlot = -1;
  /** No other member has sent a message that counts. */
  #isAlone = true;
  #serverDown: (() => void)[] = [];
  /**
   * Unstopped leaders of our own slot. Our ELECT overwrites theirs, and a STOP of ours would hide
   * an older FENCE (cluster §4.4): until they are known to be fenced or dead,
   * STOP is not recorded, so that whoever leads next still fences them.
   */
  #inherited: PreviousLeader[] = [];
  /** ELECT was recorded and STOP not yet: somebody has to fence us. */
  #unaccounted = false;
  /** The term whose ELECT is durable, until its STOP is; 0: none. */
  #ledTerm = 0;
  /** The start of the server waits for ELECT to be durable. */
  #isStartPending = false;
  #serverEvent = 0;
  /** What has become of the last leader, as far as that is known. */
  #graceMs = 0;
  /** Another member may succeed where our server has failed, as at fencing. */
  #yieldsUntil = 0;
  readonly #traffic = new QuorumTraffic();
  readonly #logRefusal: Log;

  constructor(env: QuorumEnv) {
    this.#env = env;
    this.#logRefusal = withoutRepeats(env.log);
    const queued = this.#blocks = new QueuedBlocks(
      env.queue ?? new DirectQueue(env.device),
      env.fsid,
    );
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
  /** No leadership of this mount lacks its STOP: nobody has to fence it. */
  get accounted(): boolean {
    return !this.#unaccounted;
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
      serverEvent: this.#serverEvent,
      voteFor: quorum.voteFor,
      voteBits: quorum.voteBits,
      deadline: quorum.deadline,
    }, this.#env.reactor.now());
  }

  /** Binds the slot's address and records BEGIN; throws FsError when the mount must fail. */
  start(): void {
    assert(this.#phase === "new", "quorum service started twice");
    const { slots, slot, reactor, server } = this.#env;
    checkSlots(slots, slot);
    this.#socket = this.#bind();
    try {
      const records = this.#readableSlots();
      const term = startingTerm(records.readable);
      this.#inherited = previousLeaders(records.readable, Infinity, this.#env.rid)
        .filter((leader) => leader.slot === slot);
      const hasDied = records.readable.some((r) => r.slot === slot && mayRun(r));
      if (hasDied) this.#graceMs = this.#env.grace?.bootMs ?? 0;
      this.#quorum = new Quorum({
        slot,
        votesNeeded: votesNeeded(presentSlots(slots).length),
        alone: presentSlots(slots).length === 1,
        term,
        deadline: reactor.now() + this.#firstWait(records),
      });
      this.#env.gate.check();
      this.#blocks.recordBeginNow(slot, term, this.#env.rid, reactor);
    } catch (e) {
      this.#socket.close();
      throw e;
    }
    this.#phase = "running";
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
   * Nobody listens at the leader's address although its host is there: unless heartbeats say
   * otherwise it is gone, and need not be waited for any longer.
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
   * A message was refused for its key. If it came from a member, and no member has ever shared our
   * key, ours is likely the wrong one: with two slots we would elect ourselves and have a healthy
   * leader fenced.
   */
  heardStranger({ addr, port }: Ipv4Addr): void {
    const quorum = this.#quorum, { slots, reactor, heartbeatTimeoutMs } = this.#env;
    if (this.#phase !== "running" || quorum?.role !== "follower" || !this.#isAlone) return;
    if (!this.#otherSlots().some((nr) => slots[nr]!.addr === addr && slots[nr]!.port === port)) {
      return;
    }
    quorum.deadline = Math.max(quorum.deadline, reactor.now() + heartbeatTimeoutMs());
  }

  /**
   * Leaves cleanly (cluster §6.5, H17): waits until the server is down, records STOP and END, tells
   * the others. Resolves at once when the service has ended or the gate is closed.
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
    await this.#record(QUORUM_EVENT_END, this.#quorum!.term);
    this.#end();
  }

  /**
   * A mount was fenced and reclaimed while our server leads: if it was a member, its end is
   * recorded for it.
   */
  fenced(rid: bigint): void {
    if (this.#phase !== "running" || !this.#env.gate.open || this.role !== "leader") return;
    this.#tasks.add(() => this.#recordFenced(rid));
  }

  async #recordFenced(rid: bigint): Promise<void> {
    for (const slot of this.#otherSlots()) {
      try {
        if (await this.#blocks.recordFenced(slot, rid, this.#env.reactor)) return;
      } catch (e) {
        if (!(e instanceof FsError)) throw e;
        this.#env.log(`quorum: the end of a fenced mount is not recorded: ${e.message}`);
      }
    }
  }

  /** Former members that are known to be dead; nobody may have been left to record their end. */
  async #retireDead(): Promise<void> {
    for (const slot of this.#otherSlots()) {
      const record = await this.#blocks.readSlot(slot).catch((e: unknown) => {
        this.#env.log(`quorum: ${reasonOf(e)}`);
        return null;
      });
      if (record === null || !mayRun(record)) continue;
      const { rid } = record.events[QUORUM_EVENT_BEGIN];
      if (this.#env.knownDead(rid)) await this.#recordFenced(rid);
    }
  }

  /** Open slots were claimed: `filled` has their addresses. */
  takeSlots(filled: Slots): void {
    const { slots, slot } = this.#env;
    takeSlots(slots, filled, slot);
    const count = presentSlots(slots).length;
    this.#quorum?.reconfigure(votesNeeded(count), count === 1);
  }

  /** Takes the slots of the super block; whether some are still open. Throws FsError. */
  lookAtSlots(): Promise<boolean> {
    return this.#slotWatch.look();
  }

  /** The slots of members that may not learn of a new slot; all others, where that is unknown. */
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

  /** All readable blocks of configured slots, and whether every one was. Stops the thread. */
  #readableSlots(): { readable: SlotRecord[]; complete: boolean } {
    const blocks = new SmallBlocks(this.#env.device, this.#env.fsid), readable: SlotRecord[] = [];
    let complete = true;
    for (const nr of presentSlots(this.#env.slots)) {
      try {
        readable.push(blocks.readSlot(nr));
      } catch (e) {
        complete = false;
        this.#env.log(`quorum: ${reasonOf(e)}`);
      }
    }
    return { readable, complete };
  }

  /**
   * A recorded leader may be alive: its heartbeats get the long timeout to arrive. Where ours is
   * the only slot nobody else can be leading it, so a leader that is known dead is not waited for.
   */
  #firstWait(records: { readable: SlotRecord[]; complete: boolean }): number {
    const leaders: bigint[] = [];
    for (const r of records.readable) {
      if (mayLead(r)) leaders.push(r.events[QUORUM_EVENT_ELECT].rid);
      if (olderMayLead(r)) leaders.push(r.events[QUORUM_EVENT_FENCE].rid);
    }
    if (records.complete && leaders.length === 0) return this.#electionTimeout();
    const alone = presentSlots(this.#env.slots).length === 1;
    if (records.complete && alone && leaders.every(this.#env.knownDead)) {
      return this.#electionTimeout();
    }
    return this.#env.heartbeatTimeoutMs();
  }

  #electionTimeout(): number {
    return ELECTION_TIMEOUT_MS + this.#env.random.below(ELECTION_JITTER_MS);
  }

  /** Validates a datagram (cluster §5); what fails is as if it had not come. */
  #receive(bytes: Uint8Array, source: Ipv4Addr): void {
    if (this.#phase !== "running" || bytes.length < QuorumMessage.SIZE) return;
    const message = QuorumMessage.at(bytes);
    if (!message.crcOk() || message.fsid !== this.#env.fsid) return;
    if (message.type >= QUORUM_MSG_TYPES || message.from >= QUORUM_MAX_SLOTS) return;
    if (this.#env.slots[message.from] === null) return;
    const term = saneNumber(message, "term");
    if (term === null) return;
    if (message.from !== this.#env.slot) this.#isAlone = false;
    const now = this.#env.reactor.now();
    if (term === 0 && message.type === QUORUM_MSG_VOTE && this.#heardCanvass(message, source)) {
      return;
    }
    this.#canvass.heard(message.from, message.type === QUORUM_MSG_HEARTBEAT);
    this.#traffic.received(message.from, term, message.type, now);
    if (message.type === QUORUM_MSG_HEARTBEAT) this.#traffic.heartbeat(now);
    else this.#traffic.leaderless();
    if (term >= this.#quorum!.term) this.#noteLeader(message, now);
    // Somebody was faster: standing too would end the leader that it is about to become.
    if (term > this.#quorum!.term) this.#canvass.cancel();
    this.#turn({ type: message.type, term, from: message.from });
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

  /** Messages of canvass.ts, introduction.ts and report.ts; false: an ordinary vote of term 0. */
  #heardCanvass(message: QuorumMessage, source: Ipv4Addr): boolean {
    const { from } = message;
    const { kind, tag } = untagged(saneNumber(message, "version") ?? 0);
    switch (kind) {
      case HELLO:
        // It brings back a majority that had died with the leader: other hosts may be booting too.
        if (this.#leaderSlot >= 0 && this.role !== "leader" && this.#isLeaderMissed) {
          this.#graceMs = Math.max(this.#graceMs, this.#env.grace?.bootMs ?? 0);
        }
        void this.#newcomers.check(from, tag);
        return true;
      case STRANGER:
        if (tag === tagOf(this.#env.rid)) this.#leaveAsStranger(from);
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
        this.#canvass.answered(from, kind === CANVASS_YES);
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
    if (this.#phase !== "ended" && this.#env.gate.open) {
      this.#socket!.send(
        encodeReport(report, (wanted & WITH_KEYS) !== 0, (wanted & WITH_HEALTH) !== 0),
        to,
      );
    }
  }

  #refuse(slot: number, tag: number): void {
    if (this.#phase !== "running") return;
    this.#logRefusal(`quorum: refused a member in slot ${slot}: it uses a copy of this volume`);
    this.#sendCanvass(tagged(STRANGER, tag), slot);
  }

  #leaveAsStranger(told: number): void {
    const { device, onRejected, onFailure } = this.#env;
    const why = copyError(device, `the member in quorum slot ${told}`);
    this.stop().then(() => onRejected?.(why), onFailure);
  }

  /**
   * Whether this member may stand for election now; if not, its next chance is set. Only who is
   * missed by others too stands: a higher term ends a healthy leader.
   */
  #mayStand(quorum: Quorum, now: number): boolean {
    if (now < this.#yieldsUntil) {
      this.#canvass.cancel();
      quorum.deadline = this.#yieldsUntil;
      return false;
    }
    // While the device is silent, slots may be given that change the majority, and a candidacy
    // could not be recorded.
    if (!this.#slotWatch.isCurrent || this.#tasks.isBusy) {
      // An open question would refuse the others' for as long.
      this.#canvass.cancel();
      quorum.deadline = now + LOOK_WAIT_MS;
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

  #serverChanged(): void {
    if (this.#env.server.state === "down") {
      if (this.role === "leader" && this.#otherSlots().length > 0) {
        this.#yieldsUntil = this.#env.reactor.now() + YIELD_MS;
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

  /** One iteration of cluster §6.2, or of the heartbeats while leaving. */
  #turn(message: Received | null): void {
    const { reactor, gate, server } = this.#env;
    if (!gate.open) return this.#end();
    const now = reactor.now(), quorum = this.#quorum!;
    if (this.#phase === "leaving") {
      // Until STOP is durable, whoever was elected in our place would have us fenced.
      const heartbeats = quorum.heartbeatWhileLeaving(now);
      if (this.#ledTerm === quorum.term) this.#carryOut(heartbeats);
    } else {
      const serverState = this.#isStartPending ? "starting" : server.state;
      // No timeout passes for a candidacy or an election that the others have not heard of yet.
      if (this.#tasks.isBusy && this.#ledTerm !== quorum.term) this.#putOffTimeout();
      const isIgnored = message === null || message.term < quorum.term;
      const stands = isIgnored && (quorum.wouldStand(now, serverState) ||
        (this.#canvass.open && quorum.role !== "leader"));
      if (stands && this.#mayStand(quorum, now)) quorum.deadline = now;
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

  /** Others may replace a leader that is silent for a heartbeat timeout; a lone slot has none. */
  #renewLease(): void {
    const { slots, gate, reactor, heartbeatTimeoutMs } = this.#env;
    if (this.role !== "leader" || presentSlots(slots).length === 1) gate.endLease();
    else gate.lease(reactor, heartbeatTimeoutMs());
  }

  /** By as long as a candidate waits for objections. */
  #putOffTimeout(): void {
    const quorum = this.#quorum!;
    quorum.deadline = Math.max(quorum.deadline, this.#env.reactor.now() + OBJECTION_MS);
  }

  #carryOut(effects: readonly Effect[]): void {
    for (const e of effects) {
      switch (e.do) {
        case "record":
          this.#tasks.add(() => this.#record(e.event, e.term));
          break;
        case "send": {
          const send = () => this.#send(e.type, e.term, e.to);
          if (e.type === QUORUM_MSG_HEARTBEAT && e.term === this.#ledTerm) send();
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

  /** Not if the leadership has ended while ELECT was being written; STOP is then recorded next. */
  #startServer(term: number): void {
    const { server, gate } = this.#env;
    this.#isStartPending = false;
    if (this.#phase !== "running" || !gate.open) return;
    if (this.role !== "leader" || this.term !== term) return this.#turn(null);
    server.start(term, this.#inherited.map(({ rid }) => rid), this.#graceMs);
    this.#graceMs = 0;
    assert(server.state !== "down", "a starting server must say so");
  }

  /**
   * An inherited leader that needs no fencing any more must be forgotten. Otherwise our server would
   * fence its own host, or fail without a STOP and have the next leader fence this healthy mount.
   */
  async #reviewInherited(event: number): Promise<void> {
    if (event === QUORUM_EVENT_STOP) {
      this.#inherited = this.#inherited.filter(({ rid }) => !this.#env.knownDead(rid));
    }
    // Only before our own ELECT has hidden them does another server's FENCE speak of them.
    if (event !== QUORUM_EVENT_ELECT || this.#unaccounted) return;
    for (const slot of this.#otherSlots()) {
      try {
        // A server that came up in a later term has fenced all earlier leaders (cluster §8).
        const { term } = (await this.#blocks.readSlot(slot)).events[QUORUM_EVENT_FENCE];
        this.#inherited = this.#inherited.filter((leader) => leader.term >= term);
      } catch (e) {
        if (!(e instanceof FsError || e instanceof FormatError)) throw e;
        this.#env.log(`quorum: ${reasonOf(e)}`);
      }
    }
  }

  async #record(event: number, term: number): Promise<void> {
    const { slot, rid, reactor, gate } = this.#env;
    if (this.#inherited.length > 0) await this.#reviewInherited(event);
    gate.check();
    if (event === QUORUM_EVENT_STOP && this.#inherited.length > 0) {
      this.#env.log("quorum: STOP not recorded, an earlier leader of this slot is not fenced yet");
      this.#ledTerm = 0;
      return;
    }
    if (event === QUORUM_EVENT_ELECT) this.#unaccounted = true;
    await this.#blocks.record(slot, event, term, rid, reactor);
    if (event > QUORUM_EVENT_TERM && event < QUORUM_EVENT_END) this.#serverEvent = event;
    switch (event) {
      case QUORUM_EVENT_TERM:
        // The request for votes goes out now.
        if (this.role === "candidate") this.#putOffTimeout();
        break;
      case QUORUM_EVENT_ELECT:
        this.#ledTerm = term;
        break;
      case QUORUM_EVENT_FENCE:
        this.#inherited = [];
        await this.#retireDead();
        break;
      case QUORUM_EVENT_STOP:
        this.#unaccounted = false;
        this.#ledTerm = 0;
        break;
    }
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

  /** cluster H5: a member that cannot keep its block must not go on leading. */
  #fail(error: unknown): void {
    if (this.#phase === "ended") return;
    // Whoever closed the gate ends the mount.
    if (!this.#env.gate.open) return this.#end();
    this.#env.log(`quorum: service failed: ${String(error)}`);
    const quorum = this.#quorum!;
    this.#end();
    this.#env.server.stop();
    void this.#untilServerDown().then(async () => {
      try {
        if (this.#env.gate.open) {
          if (quorum.serverTerm > 0) await this.#recordLast(quorum);
          await this.#record(QUORUM_EVENT_END, quorum.term);
        }
      } catch (e) {
        this.#env.log(`quorum: could not record the end: ${reasonOf(e)}`);
      }
      this.#env.onFailure(error);
    });
  }

  async #recordLast(quorum: Quorum): Promise<void> {
    for (const e of quorum.leave()) if (e.do === "record") await this.#record(e.event, e.term);
  }

  #end(): void {
    this.#phase = "ended";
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

/** Greatest term of any event that was ever set (cluster §6.1). */
function startingTerm(records: readonly SlotRecord[]): number {
  let term = 0;
  for (const r of records) {
    for (const e of r.events) if (e.rid !== 0n && e.term > term) term = e.term;
  }
  return term;
}

/** A field of a datagram, or null when it is no sane number. */
function saneNumber(message: QuorumMessage, field: "term" | "version"): number | null {
  try {
    return message[field];
  } catch (e) {
    if (e instanceof FormatError) return null;
    throw e;
  }
}
