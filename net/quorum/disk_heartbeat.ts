/**
 * Finds out which members can still write to the metadata device (cluster §32.12). Heartbeats over
 * the network cannot tell, because a host that has lost its path to the device keeps sending them.
 * So every member also rewrites its quorum block regularly, and then reads the blocks of the
 * others, which is one _round_. A member's _lapse_ is the time for which it has not rewritten its
 * block. The quorum service (service.ts) uses the lapses to replace a leader that cannot write.
 *
 * Invariants:
 * - Another member's lapse is counted in rounds in which our own write has succeeded, and not by
 *   the clock. An outage of the whole device is therefore never blamed on a member.
 * - Only a member whose BEGIN event promises disk heartbeats can have a lapse.
 * - A volume with one member gets no disk heartbeats, so its disk can stay idle.
 */

import { FormatError } from "../../format/bytes.ts";
import {
  QUORUM_EVENT_BEGIN,
  QUORUM_EVENT_ELECT,
  QUORUM_EVENT_FENCE,
  QUORUM_EVENT_TERM,
} from "../../format/constants.ts";
import type { Reactor, TimerId } from "../../fs/io/env.ts";
import { FsError } from "../../fs/io/errors.ts";
import type { Gate } from "../../fs/io/gate.ts";
import { type Log, reasonOf } from "../log.ts";
import { mayLead, mayRun, otherSlotsOf, type SlotRecord, type Slots } from "./blocks.ts";
import type { QueuedBlocks } from "./queued_blocks.ts";

/** The pause between two rounds. */
export const DISK_HEARTBEAT_MS = 2_000;
/** A lapse of this length is reported. A shorter one can be caused by a busy host or device. */
export const NOTABLE_LAPSE_MS = 10_000;

/** A member that has not written its disk heartbeat for `ms`. */
export interface Lapse {
  readonly rid: bigint;
  readonly ms: number;
}

export const isNotable = ({ ms }: Lapse): boolean => ms >= NOTABLE_LAPSE_MS;

interface HeartbeatEnv {
  readonly reactor: Reactor;
  readonly gate: Gate;
  readonly slots: Slots;
  readonly slot: number;
  readonly rid: bigint;
  readonly log: Log;
}

/** What we last read in another member's block, and in how many further rounds it was the same. */
interface Observation {
  readonly rid: bigint;
  readonly writeNr: number;
  readonly repeats: number;
  readonly leads: boolean;
}

/**
 * The first repeat does not count, because our rounds may be slightly shorter than the other
 * member's.
 */
const lapseOf = ({ repeats }: Observation): number => Math.max(0, repeats - 1) * DISK_HEARTBEAT_MS;

export class DiskHeartbeat {
  readonly #observed = new Map<number, Observation>();
  #timer: TimerId | null = null;
  #isStopped = false;
  /** When the first round since the last successful round began, or null between good rounds. */
  #tryingSince: number | null = null;
  #hasFailed = false;
  #hasLooked = false;
  #greatestTerm = 0;
  #greatestServerTerm = 0;

  /** `onRound` is called after each round, when the lapses may have changed. */
  constructor(
    private readonly env: HeartbeatEnv,
    private readonly blocks: QueuedBlocks,
    private readonly onRound: () => void,
  ) {}

  start(): void {
    this.#timer = this.env.reactor.setTimer(DISK_HEARTBEAT_MS, async () => {
      this.#timer = null;
      await this.#round();
      if (this.#isStopped) return;
      this.start();
      this.onRound();
    });
  }

  /** Queues no further write. A write that is already queued still precedes all later records. */
  stop(): void {
    this.#isStopped = true;
    if (this.#timer !== null) this.env.reactor.clearTimer(this.#timer);
  }

  /** For how long our own writes have failed or have been unanswered. */
  get ownLapseMs(): number {
    return this.#tryingSince === null ? 0 : this.env.reactor.now() - this.#tryingSince;
  }

  /** Whether our last write has failed, or our device has long been silent. */
  get cannotWrite(): boolean {
    return this.#hasFailed || this.ownLapseMs >= NOTABLE_LAPSE_MS;
  }

  /** For how long we could write while the member in `slot` did not. */
  lapseMs(slot: number): number {
    const observation = this.#observed.get(slot);
    return observation === undefined || this.cannotWrite ? 0 : lapseOf(observation);
  }

  /** Whether a round has read the other members' blocks. */
  get hasLooked(): boolean {
    return this.#hasLooked;
  }

  /** The greatest term for which we have seen another member elected. */
  get greatestTerm(): number {
    return this.#greatestTerm;
  }

  /** The greatest term in which we have seen another member's server come up. */
  get greatestServerTerm(): number {
    return this.#greatestServerTerm;
  }

  /**
   * The role of the member in `slot`, or null if it has ended, has a notable lapse, or is unknown.
   */
  liveRole(slot: number): "leader" | "follower" | null {
    const observation = this.#observed.get(slot);
    if (observation === undefined || lapseOf(observation) >= NOTABLE_LAPSE_MS) return null;
    return observation.leads ? "leader" : "follower";
  }

  /** The lapses of all other members that write disk heartbeats. A healthy member's lapse is 0. */
  get lapses(): Lapse[] {
    return [...this.#observed].map(([slot, { rid }]) => ({ rid, ms: this.lapseMs(slot) }));
  }

  /**
   * Called when a new mount has taken `slot`, so that it does not inherit the old mount's lapse.
   */
  forget(slot: number): void {
    this.#observed.delete(slot);
  }

  async #round(): Promise<void> {
    const { reactor, log } = this.env, others = otherSlotsOf(this.env);
    if (others.length === 0) return;
    this.#tryingSince ??= reactor.now();
    if (!await this.#write()) return;
    const records: (SlotRecord | null)[] = [];
    for (const slot of others) records.push(await this.#read(slot));
    if (this.cannotWrite) {
      log(`quorum: the metadata device works again after ${Math.round(this.ownLapseMs / 1000)} s`);
      // The outage may have hit all hosts, and their paths come back at different times.
      this.#observed.clear();
    }
    this.#tryingSince = null;
    this.#hasFailed = false;
    this.#hasLooked = true;
    others.forEach((slot, i) => this.#observe(slot, records[i]));
  }

  /** Writes our heartbeat, and returns whether it is durable. */
  async #write(): Promise<boolean> {
    const { reactor, gate, slot, rid, log } = this.env;
    // A held gate would block this thread, which must keep sending heartbeats over the network.
    if (!gate.tryBeginWrite()) return false;
    try {
      await this.blocks.beat(slot, rid, reactor);
      return true;
    } catch (e) {
      if (!(e instanceof FsError || e instanceof FormatError)) throw e;
      if (!this.#hasFailed && gate.open) log(`quorum: no disk heartbeat: ${reasonOf(e)}`);
      this.#hasFailed = true;
      return false;
    } finally {
      gate.endWrite();
    }
  }

  /** Returns null if the block cannot be read, which says nothing about its member. */
  async #read(slot: number): Promise<SlotRecord | null> {
    if (this.#isStopped) return null;
    try {
      return await this.blocks.readSlot(slot);
    } catch (e) {
      if (e instanceof FsError || e instanceof FormatError) return null;
      throw e;
    }
  }

  #observe(slot: number, record: SlotRecord | null): void {
    const termOf = (event: number) => record?.events[event].term ?? 0;
    this.#greatestTerm = Math.max(this.#greatestTerm, termOf(QUORUM_EVENT_ELECT));
    this.#greatestServerTerm = Math.max(this.#greatestServerTerm, termOf(QUORUM_EVENT_FENCE));
    if (record === null || !record.hasDiskHeartbeat || !mayRun(record)) return this.forget(slot);
    const { rid } = record.events[QUORUM_EVENT_BEGIN];
    const { writeNr } = record.events[QUORUM_EVENT_TERM];
    const last = this.#observed.get(slot), isSame = last?.rid === rid && last.writeNr === writeNr;
    const leads = mayLead(record) && record.events[QUORUM_EVENT_ELECT].rid === rid;
    this.#observed.set(slot, { rid, writeNr, leads, repeats: isSame ? last.repeats + 1 : 0 });
  }
}
