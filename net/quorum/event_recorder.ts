/**
 * Records a member's events in its quorum block (cluster §4), and the ends of fenced members in
 * their blocks. A new leader reads these events to decide which mounts it must fence. The quorum
 * service (service.ts) asks for one record at a time. BEGIN and the disk heartbeats are written
 * without this class.
 *
 * Invariant: STOP is not recorded while an earlier leader of our slot may still need fencing.
 */

import { FormatError } from "../../format/bytes.ts";
import {
  QUORUM_EVENT_BEGIN,
  QUORUM_EVENT_ELECT,
  QUORUM_EVENT_END,
  QUORUM_EVENT_FENCE,
  QUORUM_EVENT_STOP,
  QUORUM_EVENT_TERM,
} from "../../format/constants.ts";
import type { Reactor } from "../../fs/io/env.ts";
import { FsError } from "../../fs/io/errors.ts";
import type { Gate } from "../../fs/io/gate.ts";
import { type Log, reasonOf } from "../log.ts";
import { mayRun, otherSlotsOf, type PreviousLeader, type Slots } from "./blocks.ts";
import type { QueuedBlocks } from "./queued_blocks.ts";

interface RecorderEnv {
  readonly reactor: Reactor;
  readonly gate: Gate;
  readonly slots: Slots;
  readonly slot: number;
  readonly rid: bigint;
  readonly knownDead: (rid: bigint) => boolean;
  readonly log: Log;
}

export class EventRecorder {
  readonly #env: RecorderEnv;
  readonly #blocks: QueuedBlocks;
  readonly #onTermRecorded: () => void;
  /**
   * Earlier leaders of our own slot that never recorded STOP. Our ELECT event overwrites their
   * ELECT event, and our STOP event would also hide their FENCE event (cluster §4.4). We therefore
   * record no STOP until they are known to be fenced or dead, so that the next leader still fences
   * them.
   */
  #inherited: PreviousLeader[] = [];
  /**
   * True if we have begun to record ELECT and have not yet recorded STOP. If this mount dies in
   * that time, the next leader must fence it.
   */
  #unaccounted = false;
  /**
   * The term of our durable ELECT event, until `record` has written or skipped its STOP. Otherwise
   * 0.
   */
  #ledTerm = 0;
  #serverEvent = 0;

  /** `onTermRecorded` is called whenever `record` has made a TERM event durable. */
  constructor(env: RecorderEnv, blocks: QueuedBlocks, onTermRecorded: () => void) {
    this.#env = env;
    this.#blocks = blocks;
    this.#onTermRecorded = onTermRecorded;
  }

  get unaccounted(): boolean {
    return this.#unaccounted;
  }
  get ledTerm(): number {
    return this.#ledTerm;
  }
  /**
   * The event that we recorded most recently among ELECT, FENCE and STOP, or 0 if there is none.
   */
  get serverEvent(): number {
    return this.#serverEvent;
  }
  get inheritedRids(): bigint[] {
    return this.#inherited.map(({ rid }) => rid);
  }

  /** Notes the earlier leaders that our block showed when the service started. */
  inherit(leaders: PreviousLeader[]): void {
    this.#inherited = leaders;
  }

  /**
   * Before `event` is recorded, removes from `#inherited` the earlier leaders that need no fencing.
   * If they stayed, our server would fence its own host. We would also omit STOP, and the next
   * leader would then fence this healthy mount.
   */
  async #reviewInherited(event: number): Promise<void> {
    if (event === QUORUM_EVENT_STOP) {
      this.#inherited = this.#inherited.filter(({ rid }) => !this.#env.knownDead(rid));
    }
    // Look at the other slots' FENCE events only before our first ELECT. That ELECT overwrites the
    // events of the earlier leaders, so a server that starts later may not see them or fence them.
    if (event !== QUORUM_EVENT_ELECT || this.#unaccounted) return;
    for (const slot of otherSlotsOf(this.#env)) {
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

  /**
   * Records an event in our block. Skips STOP while an earlier leader of our slot may need fencing.
   * Throws if the gate is closed or the write fails.
   */
  async record(event: number, term: number): Promise<void> {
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
        this.#onTermRecorded();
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

  /** Records the end of the fenced mount `rid` in its block, if it was a quorum member. */
  async recordFenced(rid: bigint): Promise<void> {
    for (const slot of otherSlotsOf(this.#env)) {
      try {
        if (await this.#blocks.recordFenced(slot, rid, this.#env.reactor)) return;
      } catch (e) {
        if (!(e instanceof FsError)) throw e;
        this.#env.log(`quorum: the end of a fenced mount is not recorded: ${e.message}`);
      }
    }
  }

  /**
   * Records END for the other members that are known to be dead. When they died, there may have
   * been no leader to record it.
   */
  async #retireDead(): Promise<void> {
    for (const slot of otherSlotsOf(this.#env)) {
      const record = await this.#blocks.readSlot(slot).catch((e: unknown) => {
        this.#env.log(`quorum: ${reasonOf(e)}`);
        return null;
      });
      if (record === null || !mayRun(record)) continue;
      const { rid } = record.events[QUORUM_EVENT_BEGIN];
      if (this.#env.knownDead(rid)) await this.recordFenced(rid);
    }
  }
}
