/**
 * Monitors the health of a server's clients (cluster §32.10). It finds the clients that do not
 * answer, cannot commit or keep others waiting, and the members that could not be reached if they
 * became the leader. It asks the server to evict a client that others are waiting for, if that
 * client sends neither answers nor pulses, or is a member that has lost the metadata device.
 *
 * Invariants:
 * - A client's silence is counted in the rounds that this server has run, and a lapse of its disk
 *   heartbeats in the leader's own disk heartbeats. A stall of the leader is therefore never blamed
 *   on a client.
 * - A client is evicted only if it has answered HEALTH before, and so knows where to send pulses.
 * - An eviction is an ordinary fence request. The client keeps its locks until it is fenced.
 */

import { ridText } from "../../format/mount_name.ts";
import { CMD_FILE_LOCK, CMD_HEALTH, CMD_LOCK, CMD_OPEN_INO_MAP } from "../../format/wire.ts";
import {
  type Concern,
  CONCERN_KINDS,
  encodeSummary,
  type HealthSummary,
  MAX_CONCERNS,
  MAX_OTHERS,
  ROUND_MS,
  wordReader,
} from "../health/summary.ts";
import type { Slots } from "../quorum/blocks.ts";
import type { Lapse } from "../quorum/disk_heartbeat.ts";
import type { ServerClient } from "./connected_client.ts";
import type { FileLockPeer } from "./file_lock_server.ts";
import type { LockHolder } from "./lock_server.ts";
import { decodeRecords, isQuestion } from "../../format/file_lock_wire.ts";

/** A silence or wait is reported only after it has lasted this long. */
const CONCERN_MS = 15_000;
/** The shortest silence that leads to an eviction. It is long enough for several pulses. */
const LEAST_EVICTION_MS = 30_000;

export interface WatchEnv {
  /**
   * The rid of the mount that runs this server. That mount is evidently alive, and is never
   * evicted.
   */
  readonly rid: bigint;
  readonly slots: Slots;
  /** Returns the clients that are waiting for the lock named in `invalidation`. */
  readonly waitersOf: (invalidation: Uint8Array) => LockHolder[];
  readonly fileLockWaitersFor: (holder: FileLockPeer) => Iterable<FileLockPeer>;
  readonly unfenced: () => number;
  /** Mount option `evict_timeout_ms`; 0: never. */
  readonly evictMs: () => number;
  readonly evict: (client: ServerClient, why: string) => void;
}

interface Answer {
  /** The client's quorum slot, or a negative number if it is not a member. */
  readonly slot: number;
  /** Bitmaps by slot: the standbys that the client cannot reach, and those that it has probed. */
  readonly unreachable: number;
  readonly tried: number;
  /** The number of the commit that is under way; 0: there is none. */
  readonly commit: number;
  /** The bytes of the metadata and the data device on the client's host. Empty before version 0.6. */
  readonly sizes: readonly number[];
}

/** The length of an answer that includes the sizes. */
const SIZED_ANSWER_BYTES = 32;

/** The health state of one client. Its times are values of `HealthWatch.#now`. */
interface Watched {
  readonly client: ServerClient;
  readonly knowsHealth: boolean;
  isAsked: boolean;
  answeredAt: number;
  aliveAt: number;
  /** The client's last answer to HEALTH. */
  answer: Answer | null;
  /** When the client's answers first named the current commit. */
  commitSince: number;
  /** When each unanswered request to the client was first noticed, by message id. */
  openSince: Map<number, number>;
}

export class HealthWatch {
  readonly #all = new Map<LockHolder | FileLockPeer, Watched>();
  #now = 0;
  /** The calls of `checkSizes` that wait for newer answers. */
  #sizeChecks: { readonly due: number; readonly end: () => void }[] = [];

  constructor(private readonly env: WatchEnv) {}

  /** Starts watching a client that has a new connection. */
  add(client: ServerClient, knowsHealth: boolean): void {
    const watched: Watched = {
      client,
      knowsHealth,
      isAsked: false,
      answeredAt: this.#now,
      aliveAt: this.#now,
      answer: null,
      commitSince: this.#now,
      openSince: new Map(),
    };
    this.#all.set(client, watched);
    this.#ask(watched, encodeSummary(this.summary()));
  }

  /** Stops watching a client whose connection was destroyed. */
  remove(client: ServerClient): void {
    this.#all.delete(client);
  }

  /** True if the client has shown no life for a whole round. */
  isSilent(client: ServerClient): boolean {
    const watched = this.#all.get(client);
    return watched !== undefined && watched.knowsHealth && this.#now - watched.aliveAt > ROUND_MS;
  }

  pulsed(client: ServerClient): void {
    const watched = this.#all.get(client);
    if (watched !== undefined) watched.aliveAt = this.#now;
  }

  /**
   * Called after a round of the leader's disk heartbeats (net/quorum/disk_heartbeat.ts), with the
   * members that have stopped writing theirs. The call shows that the device works for the leader
   * now. That may change, so the lapses are not kept for later.
   */
  noteLapses(lapses: readonly Lapse[]): void {
    for (const watched of this.#all.values()) {
      const ms = lapses.find(({ rid }) => rid === watched.client.rid)?.ms ?? 0;
      this.#evictIfOverdue(watched, ms, "has not written to the metadata device");
    }
  }

  /**
   * Checks all clients, and sends HEALTH to those that support it and have answered the last one.
   * Must be called every ROUND_MS.
   */
  round(): void {
    this.#now += ROUND_MS;
    for (const watched of this.#all.values()) {
      const open = watched.client.connection!.openRequests();
      watched.openSince = new Map(
        open.map(({ id }) => [id, watched.openSince.get(id) ?? this.#now]),
      );
      const silentMs = this.#now - watched.aliveAt;
      this.#evictIfOverdue(watched, silentMs, "has shown no life");
    }
    const payload = encodeSummary(this.summary());
    for (const watched of this.#all.values()) this.#ask(watched, payload);
    const checks = this.#sizeChecks;
    this.#sizeChecks = checks.filter(({ due }) => due > this.#now);
    for (const { due, end } of checks) if (due <= this.#now) end();
  }

  /**
   * Calls `then` with a client whose metadata or data device has fewer than `bytes`, or with null.
   * A device may have grown since the last answer, so a client first gets time to answer again.
   * The server's own mount is left out, because the store looks at the devices itself.
   */
  checkSizes(bytes: readonly number[], then: (short: ServerClient | null) => void): void {
    const find = () =>
      this.#all.values().find(({ client, answer }) =>
        client.rid !== this.env.rid && !client.saidFarewell &&
        answer?.sizes.some((size, i) => size < bytes[i])
      )?.client ?? null;
    if (find() === null) return then(null);
    this.#sizeChecks.push({ due: this.#now + 2 * ROUND_MS, end: () => then(find()) });
  }

  summary(): HealthSummary {
    const present = [...this.#all.values()].filter(({ client }) => !client.saidFarewell);
    const connected = present.filter(({ client }) => client.socket !== null);
    const answering = connected.filter((w) => w.answer !== null && this.#silenceOf(w) === null);
    const members = answering.filter((w) => w.client.rid !== this.env.rid && this.#portOf(w));
    const standbys = new Map(members.map((w) => [w.answer!.slot, w]));
    const concerns = [
      ...present.map((w) => this.#waitFor(w)),
      ...connected.map((w) => this.#silenceOf(w)),
      ...answering.map((w) => this.#stuckCommitOf(w)),
      ...standbys.entries().map(([slot, w]) => {
        const cutOff = answering.filter(({ answer }) => (answer!.unreachable & 1 << slot) !== 0);
        return cutOff.length === 0 ? null : this.#concern("unreachable", w, this.#now, cutOff);
      }),
    ].filter((concern) => concern !== null);
    const hasTriedAll = ({ answer }: Watched) =>
      answer !== null &&
      standbys.keys().every((slot) => slot === answer.slot || (answer.tried & 1 << slot) !== 0);
    return {
      unwatched: present.filter((w) => !w.knowsHealth).length,
      unfenced: this.env.unfenced(),
      untried: connected.filter((w) => w.knowsHealth && !hasTriedAll(w)).length,
      standbys: [...standbys].map(([slot, w]) => ({ slot, ...this.#portOf(w)! })),
      // The oldest concerns are kept, since the younger ones often follow from them.
      concerns: concerns.sort((a, b) => b.seconds - a.seconds).slice(0, MAX_CONCERNS)
        .sort((a, b) => CONCERN_KINDS.indexOf(a.kind) - CONCERN_KINDS.indexOf(b.kind)),
    };
  }

  #ask(watched: Watched, payload: Uint8Array): void {
    if (!watched.knowsHealth || watched.isAsked || watched.client.saidFarewell) return;
    watched.isAsked = true;
    watched.client.connection!.request(CMD_HEALTH, payload, (_errno, response) => {
      watched.isAsked = false;
      watched.answeredAt = watched.aliveAt = this.#now;
      const next = wordReader(response);
      const size = () => next() * 2 ** 32 + next();
      const answer = {
        slot: next() - 1,
        unreachable: next(),
        tried: next(),
        commit: next(),
        sizes: response.length < SIZED_ANSWER_BYTES ? [] : [size(), size()],
      };
      if (answer.commit !== watched.answer?.commit) watched.commitSince = this.#now;
      watched.answer = answer;
    });
  }

  /** Evicts a client that others wait for, if its `fault` has lasted too long. */
  #evictIfOverdue(watched: Watched, ms: number, fault: string): void {
    const { client, answer } = watched, limit = this.env.evictMs();
    if (limit === 0 || answer === null || client.rid === this.env.rid) return;
    if (client.saidFarewell || ms <= Math.max(limit, LEAST_EVICTION_MS)) return;
    if (this.#waitFor(watched) === null) return;
    this.env.evict(client, `it ${fault} for ${Math.floor(ms / 1000)} s`);
  }

  #silenceOf(watched: Watched): Concern | null {
    const { knowsHealth, answeredAt, aliveAt } = watched;
    if (!knowsHealth || this.#now - answeredAt <= CONCERN_MS) return null;
    return this.#now - aliveAt > CONCERN_MS
      ? this.#concern("silent", watched, aliveAt)
      : this.#concern("stalled", watched, answeredAt);
  }

  #stuckCommitOf(watched: Watched): Concern | null {
    const { answer, answeredAt, commitSince } = watched;
    if (answer!.commit === 0 || answeredAt - commitSince < CONCERN_MS) return null;
    return this.#concern("cannot commit", watched, commitSince);
  }

  /**
   * Returns a concern if other mounts have long been waiting for this client's lock or answer. This
   * also works for clients that do not support HEALTH.
   */
  #waitFor(watched: Watched): Concern | null {
    const waiters = new Set<Watched>();
    let lockSince: number | undefined, questionSince: number | undefined;
    for (const { id, cmd, payload } of watched.client.connection!.openRequests()) {
      const since = watched.openSince.get(id) ?? this.#now;
      if (this.#now - since < CONCERN_MS) break;
      if (
        cmd === CMD_OPEN_INO_MAP ||
        (cmd === CMD_FILE_LOCK && isQuestion(decodeRecords(payload)[0].op))
      ) questionSince ??= since;
      for (const holder of cmd === CMD_LOCK ? this.env.waitersOf(payload) : []) {
        const waiter = this.#all.get(holder);
        if (waiter === undefined || waiter === watched) continue;
        waiters.add(waiter);
        lockSince ??= since;
      }
    }
    // A program may hold a file lock for as long as it likes, so count file locks only if the mount
    // hangs and cannot release them.
    const hangs = this.#silenceOf(watched) !== null;
    for (const peer of hangs ? this.env.fileLockWaitersFor(watched.client) : []) {
      const waiter = this.#all.get(peer);
      if (waiter === undefined) continue;
      waiters.add(waiter);
      lockSince ??= watched.answeredAt;
    }
    if (lockSince !== undefined) {
      return this.#concern("holds lock", watched, lockSince, [...waiters]);
    }
    return questionSince === undefined
      ? null
      : this.#concern("owes answer", watched, questionSince);
  }

  #concern(kind: Concern["kind"], of: Watched, since: number, others: Watched[] = []): Concern {
    const addrOf = (watched: Watched) => (this.#portOf(watched) ?? watched.client.peer).addr;
    return {
      kind,
      rid: ridText(of.client.rid),
      addr: addrOf(of),
      seconds: Math.floor((this.#now - since) / 1000),
      others: others.map(addrOf).sort((a, b) => a - b).slice(0, MAX_OTHERS),
      otherCount: others.length,
    };
  }

  /**
   * The address at which the client would listen as the leader, or null if it has no known slot.
   */
  #portOf({ answer }: Watched): Slots[number] {
    return this.env.slots[answer?.slot ?? -1] ?? null;
  }
}
