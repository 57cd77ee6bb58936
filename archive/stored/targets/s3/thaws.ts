/**
 * Tracks which objects of a bucket this process has found to be cold, polls their state, and orders
 * their thaws.
 *
 * Invariant: while an object is known to be cold or thawing, and however many files wait for it,
 * the server gets at most one status request and one thaw order for that object in each polling
 * interval.
 */

import { ColdError, type TargetError } from "../../../base/errors.ts";
import { POLL, pollAfter } from "../../../base/pauses.ts";
import { DAY_MS } from "../../../base/policy/units.ts";
import { except, type S3Connection } from "./connection.ts";

/**
 * The most objects whose state is cached. Dropping an object from the cache only costs two more
 * requests.
 */
const MAX_REMEMBERED = 100_000;

interface Status {
  /** `thawed` means that a thaw has finished. `absent` means that the server replied with 404. */
  state: "cold" | "thawing" | "thawed" | "absent";
  readonly bytes: number;
  readonly storageClass: string | undefined;
}

interface ThawPoll {
  /** When the object was first found cold, or its thaw was ordered. */
  since: number;
  readonly at: number;
  readonly status: Promise<Status>;
  order?: Promise<void>;
}

export class Thaws {
  /** The last poll of each key, with the oldest poll first. */
  readonly #polls = new Map<string, ThawPoll>();
  /**
   * The thaws that were ordered in the last day, by key. Recorded only if `thaw_per_day` is set.
   */
  readonly #charges = new Map<string, { at: number; bytes: number }>();

  constructor(
    private readonly connection: S3Connection,
    private readonly versionOf: (key: string) => Promise<string | undefined>,
  ) {}

  /** Call this before a read. Throws if the object is known to be still cold or thawing. */
  async requireReadable(key: string): Promise<void> {
    const last = this.#polls.get(key);
    if (last === undefined) return;
    const poll = this.#poll(key), { state } = await poll.status;
    // Throw for a "cold" object only if that state came from an earlier poll. After a fresh poll,
    // let the caller try its read: in some storage classes, HEAD does not show whether an object is
    // readable.
    if (state === "thawing" || state === "cold" && poll === last) throw this.#failure(key, state);
    if (state !== "cold") this.#polls.delete(key);
  }

  /** Drops an object's cached state. Call this after a read has succeeded. */
  forget(key: string): void {
    this.#polls.delete(key);
  }

  /** Returns the error to throw after the server has refused a read because the object is cold. */
  async refusal(key: string): Promise<TargetError> {
    return this.#failure(key, (await this.#poll(key).status).state);
  }

  async order(key: string): Promise<void> {
    const poll = this.#poll(key), status = await poll.status;
    if (status.state === "thawing" || status.state === "thawed") return;
    await (poll.order ??= this.#sendCharged(key, status).then(() => {
      status.state = "thawing";
      poll.since = this.connection.clock.monotonic();
    }));
  }

  /** Orders a thaw without charging it to `thaw_per_day`. `init` uses this for its tiny probe. */
  async tryOrder(key: string): Promise<void> {
    await this.#send(key, await this.#poll(key).status);
  }

  #failure(key: string, state: Status["state"]): TargetError {
    const { connection } = this;
    // Report "thawed" as thawing too, since the thaw may have finished between the read and the
    // poll.
    return state === "thawing" || state === "thawed"
      ? connection.failure(`${key} is being thawed`, "thawing")
      : new ColdError([{ target: connection.name, key }]);
  }

  /** Returns the key's last poll, or starts a new poll if the polling interval has passed. */
  #poll(key: string): ThawPoll {
    const polls = this.#polls, now = this.connection.clock.monotonic(), last = polls.get(key);
    const since = last?.since ?? now;
    const pause = pollAfter(POLL.thaw, now - since);
    if (last !== undefined && now - last.at < pause) return last;
    const poll = { since, at: now, status: this.#ask(key) };
    polls.delete(key);
    polls.set(key, poll);
    if (polls.size > MAX_REMEMBERED) polls.delete(polls.keys().next().value!);
    return poll;
  }

  async #ask(key: string): Promise<Status> {
    const head = await this.connection.head(key, {}, await this.versionOf(key));
    const isOngoing = /ongoing-request="(true|false)"/.exec(head?.Restore ?? "")?.[1];
    const state = isOngoing === undefined ? "cold" : isOngoing === "true" ? "thawing" : "thawed";
    return {
      state: head === null ? "absent" : state,
      bytes: head?.ContentLength ?? 0,
      storageClass: head?.StorageClass,
    };
  }

  async #sendCharged(key: string, status: Status): Promise<void> {
    this.#charge(key, status.bytes);
    try {
      await this.#send(key, status);
    } catch (e) {
      this.#charges.delete(key);
      throw e;
    }
  }

  async #send(key: string, { storageClass }: Status): Promise<void> {
    const { connection } = this, { thaw_for, thaw_tier: Tier } = connection.settings;
    // Send no duration for INTELLIGENT_TIERING, which accepts none. In that class, a thawed object
    // moves back to a readable tier.
    const Days = storageClass === "INTELLIGENT_TIERING" ? undefined : Math.ceil(thaw_for / DAY_MS);
    const input = {
      ...connection.object(key),
      VersionId: await this.versionOf(key),
      RestoreRequest: { Days, GlacierJobParameters: { Tier } },
    };
    await connection.request("thaw", key, (s3) => s3.restoreObject(input))
      .catch(except("RestoreAlreadyInProgress", "ObjectAlreadyInActiveTierError"));
  }

  #charge(key: string, bytes: number): void {
    const { clock, settings: { thaw_per_day: limit } } = this.connection, now = clock.monotonic();
    if (limit === undefined) return;
    let spent = 0;
    for (const [other, charge] of this.#charges) {
      if (other === key || charge.at < now - DAY_MS) this.#charges.delete(other);
      else spent += charge.bytes;
    }
    if (spent >= limit) {
      throw this.connection.failure(`${key} is cold, and thaw_per_day is used up`);
    }
    this.#charges.set(key, { at: now, bytes });
  }
}
