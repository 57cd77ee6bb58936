/**
 * Keeps the object locks from expiring on the targets that have `lock_for`. The keeper extends the
 * locks in *rounds*. A round lists the target, and extends the lock of each object that is still
 * needed. Between rounds, the keeper retries the objects that failed, and locks the packs that are
 * no longer marked for deletion.
 *
 * Invariants:
 * - A lock is left to expire only if its object is known to be due for removal. In case of doubt,
 *   the lock is extended.
 * - A round skips the packs that are marked for deletion, but first notes in the volume that it
 *   does so. If such a pack is not deleted after all, it is locked again.
 */

import { rethrowIfFatal, TargetError } from "../../base/errors.ts";
import { unreadable } from "../../base/first_readable.ts";
import { inFlight } from "../../base/in_flight.ts";
import type { LockedObject, ObjectLocks, Target } from "../../base/target.ts";
import { Copies } from "../../stored/copies/copies.ts";
import { DeletionMarks } from "../../stored/state/deletion_marks.ts";
import type { Archive } from "../../stored/state/home.ts";
import type { LockRound, LockState } from "../../stored/state/home_values.ts";
import { findSuperseded } from "./superseded.ts";

/** The number of rounds that begin within one `lock_for` period. */
export const ROUNDS_PER_LOCK = 3;
/**
 * While some node keeps storing objects without locks, at most this many rounds begin within one
 * `lock_for` period. Each round costs requests for each object.
 */
const MOST_ROUNDS_PER_LOCK = 90;
const IN_FLIGHT = 16;
/** The round's position is saved after each batch of this many objects. */
const BATCH_OBJECTS = 1000;
const MOST_FAILED_KEYS = 100;
/** The folders in which an object's name begins with the id of its pack. */
const PACK_FOLDERS = ["packs", "manifests", "sizes"];

const packOf = (key: string): string | undefined =>
  PACK_FOLDERS.includes(key.split("/")[0]) ? /\/([0-9a-f]{16})\./.exec(key)?.[1] : undefined;

export interface LockStatus {
  readonly target: string;
  readonly lockMs: number;
  /** All needed objects are locked at least until this time. Null if some may have no lock. */
  readonly until: number | null;
  /** An object that somebody has deleted or overwritten. Its locked original still exists. */
  readonly tampered: { readonly key: string; readonly at: number } | null;
}

/** Returns the ids of the packs that reclaiming has marked for deletion, or is removing. */
async function markedPacks(deletionMarks: DeletionMarks): Promise<Set<string>> {
  const marks = [...await deletionMarks.list("condemned"), ...await deletionMarks.list("removing")];
  return new Set(marks.map(({ id }) => id));
}

/**
 * Returns the keys of the catalog objects that reclaiming is going to remove. Returns none if the
 * target or the head of a needed restore point cannot be read.
 */
async function leavingCatalog(archive: Archive, target: Target): Promise<Set<string>> {
  try {
    const { keys, leftovers } = await findSuperseded(archive, target);
    return new Set([...keys, ...leftovers.flatMap(({ keys }) => keys)]);
  } catch (e) {
    unreadable(e);
    return new Set();
  }
}

class LockRenewal {
  readonly #locks: ObjectLocks;
  readonly #deletionMarks: DeletionMarks;
  readonly #stateKey: `locks.${string}`;

  constructor(
    private readonly archive: Archive,
    private readonly target: Target,
    private readonly id: string,
  ) {
    this.#stateKey = `locks.${id}`;
    this.#locks = target.locks!;
    this.#deletionMarks = new DeletionMarks(archive);
  }

  /** Whether a new round must begin, instead of `round` being resumed or left as it is. */
  #isOver(round: LockRound, hasUnlocked: boolean): boolean {
    const { lockMs } = this.#locks, age = Math.abs(this.archive.clock.now() - round.began);
    if (round.lockMs !== lockMs) return true;
    // Allow an unfinished round two intervals. After that, the locks that it sets would expire too
    // soon to be of much use.
    if (round.after !== null) return age >= 2 * lockMs / ROUNDS_PER_LOCK;
    return age >= lockMs / (hasUnlocked ? MOST_ROUNDS_PER_LOCK : ROUNDS_PER_LOCK);
  }

  /** With `isUrgent`, objects that were stored without a lock make a round due at once. */
  async runIfDue(isUrgent: boolean): Promise<void> {
    const { home, clock } = this.archive, { lockMs } = this.#locks;
    const hasUnlocked = await home.get(`unlocked.${this.id}`) === true;
    let state = await home.get(this.#stateKey) ?? { until: null, tampered: null, round: null };
    let { round } = state;
    if (round === null || isUrgent && hasUnlocked || this.#isOver(round, hasUnlocked)) {
      round = { began: clock.now(), lockMs, after: "", failed: [], tampered: null };
      state = { ...state, until: hasUnlocked ? null : state.until, round };
      // Store the round before listing, so that writers without `lock_for` begin to leave notes.
      await home.set(this.#stateKey, state);
      if (hasUnlocked) await home.set(`unlocked.${this.id}`, false);
    } else if (round.after === null && round.failed.length === 0) return;
    const until = round.began + lockMs;
    if (round.after !== null) round = await this.#walk(state, round, until);
    const { tampered } = round;
    await home.set(this.#stateKey, { ...state, tampered, round });
    const failures = new Map<string, TargetError>();
    for (const key of round.failed) {
      for await (const object of this.#locks.objects(key)) {
        // An object that always fails must not keep the others from being retried.
        await object.extend(until).catch((e) => {
          if (!(e instanceof TargetError)) throw e;
          failures.set(key, e);
        });
      }
    }
    if (failures.size > 0) {
      const failed = [...failures.keys()];
      await home.set(this.#stateKey, { ...state, tampered, round: { ...round, failed } });
      throw failures.get(failed[0]);
    }
    await home.set(this.#stateKey, { until, tampered, round: { ...round, failed: [] } });
  }

  async #walk(state: LockState, round: LockRound, until: number): Promise<LockRound> {
    const { archive, target } = this, isNeeded = await this.#needs();
    using phase = archive.monitor.begin(`extending the locks on ${target.name}`, "object");
    for await (const batch of batchesOf(this.#locks.objects("", round.after!))) {
      archive.signal.throwIfAborted();
      const failed = [...round.failed];
      await inFlight(IN_FLIGHT, batch, async (object) => {
        if (!await isNeeded(object.key)) return;
        // One object that fails must not keep the others from being extended.
        await object.extend(until).catch((e) => {
          if (!(e instanceof TargetError) || failed.push(object.key) > MOST_FAILED_KEYS) throw e;
        });
      });
      const tampered = round.tampered ?? batch.find((o) => o.tamperedAt !== null)?.key ?? null;
      round = { ...round, after: batch.at(-1)!.key, failed, tampered };
      await archive.home.set(this.#stateKey, { ...state, round });
      phase.count += batch.length;
    }
    return { ...round, after: null };
  }

  async #needs(): Promise<(key: string) => Promise<boolean>> {
    const { archive, target } = this, marked = await markedPacks(this.#deletionMarks);
    const leaving = await leavingCatalog(archive, target), copies = await Copies.of(archive);
    for (const id of marked) await this.#deletionMarks.noteUnlocked(id);
    await archive.volume.sync();
    return async (key) => {
      const pack = packOf(key);
      if (pack === undefined) return !leaving.has(key);
      if (marked.has(pack)) return false;
      const record = await copies.records.reread(pack).catch((e) => rethrowIfFatal(e) && null);
      if (record === null || copies.belongs(target.name, record)) return true;
      // The record does not list this target. If it lists a verified copy elsewhere, a drain has
      // moved the pack, and is waiting for this lock to expire.
      return copies.verifiedOn(record).length === 0;
    };
  }
}

async function* batchesOf(objects: AsyncIterable<LockedObject>): AsyncIterable<LockedObject[]> {
  const batch: LockedObject[] = [];
  for await (const object of objects) {
    if (batch.push(object) === BATCH_OBJECTS) yield batch.splice(0);
  }
  if (batch.length > 0) yield batch;
}

/** Starts or resumes a round if one is due. The keeper may call this at any time. */
export async function extendLocksIfDue(
  archive: Archive,
  target: Target,
  { isUrgent = false } = {},
) {
  const id = await archive.home.get(`target.${target.name}`);
  if (id !== null) await new LockRenewal(archive, target, id).runIfDue(isUrgent);
}

/**
 * Extends the locks of the packs that were marked for deletion, but no longer are, for example
 * because a restore needs them. A round has skipped these packs.
 */
export async function relockUnmarked(archive: Archive): Promise<void> {
  const deletionMarks = new DeletionMarks(archive), unlocked = await deletionMarks.list("unlocked");
  const marked = unlocked.length === 0 ? new Set() : await markedPacks(deletionMarks);
  for (const note of unlocked.filter(({ id }) => !marked.has(id))) {
    for (const { locks } of archive.targets.values()) {
      for (const folder of locks === undefined ? [] : PACK_FOLDERS) {
        for await (const object of locks!.objects(`${folder}/${note.id.slice(0, 2)}/${note.id}.`)) {
          await object.extend(archive.clock.now() + locks!.lockMs);
        }
      }
    }
    await deletionMarks.drop("unlocked", note);
  }
}

/**
 * Reports the state of a target's locks. A round detects tampering, but rounds can be weeks apart.
 * So this also checks the labels now: whoever wipes a bucket deletes its labels too.
 */
export async function lockStatus(archive: Archive, { name, locks }: Target): Promise<LockStatus> {
  const { home } = archive, id = await home.get(`target.${name}`);
  // Read the note first, because a round clears it only after resetting `until`.
  const hasUnlocked = await home.get(`unlocked.${id}`), state = await home.get(`locks.${id}`);
  const suspects = [state?.tampered, state?.round?.tampered, "labels/"];
  const findTampered = async () => {
    for (const prefix of new Set(suspects.filter((key) => typeof key === "string"))) {
      for await (const { key, tamperedAt } of locks!.objects(prefix)) {
        if (tamperedAt !== null) return { key, at: tamperedAt };
      }
    }
    return null;
  };
  // Ignore a target that does not answer, because `status` reports that separately.
  const tampered = await findTampered().catch((e) => unreadable(e) && null);
  const until = hasUnlocked ? null : state?.until ?? null;
  return { target: name, lockMs: locks!.lockMs, until, tampered };
}
