/**
 * Stores packs on targets and verifies the new copies, for copying, repairing and repacking. After
 * a failed store, the target is left alone for a pause that grows with each failure.
 *
 * Invariants:
 * - Nothing is stored on a target that this volume does not own at that moment, or that a drain has
 *   emptied.
 * - A copy is *verified* when it has been read back completely, bypassing caches. A cold copy
 *   cannot be read. Instead, the pack is checked before the upload, the server checks what it
 *   receives, and the stored size must be right.
 */

import { FsError } from "../../../fs/io/errors.ts";
import { isOutdated, renewed } from "../../base/env.ts";
import {
  DamageError,
  isTargetFailure,
  rethrowIfFatal,
  SpoolError,
  TargetError,
} from "../../base/errors.ts";
import { unreadable } from "../../base/first_readable.ts";
import type { Hashers } from "../../base/hasher.ts";
import { BACKOFF, backoff } from "../../base/pauses.ts";
import { checkPack } from "../pack/check.ts";
import { manifestBytes, manifestKey, packKey, packOfKey, readManifest } from "../pack/manifest.ts";
import type { SealedPack } from "../pack/writer.ts";
import type { Archive } from "../state/home.ts";
import { LastStored } from "../state/last_stored.ts";
import { requireOwned } from "../state/ownership.ts";
import { type Copy, PackRecords } from "../state/pack_records.ts";
import { noteLeftUploads } from "../state/left_uploads.ts";
import { noteShortLocks } from "../state/short_locks.ts";
import { noteKeys, requireKeys } from "../state/used_keys.ts";
import { DrainedError, StoreFence } from "../state/store_fence.ts";
import { tapesOf } from "../../base/media.ts";
import {
  type CheckObject,
  chunksOf,
  isAtHand,
  sourceOf,
  type StoreBatch,
  type Target,
} from "../../base/target.ts";
import { checkCopy, markLostOnTapes, readBack, secureFound } from "./copy_checks.ts";
import { stallOf, unlessStalled } from "./stalls.ts";

/**
 * Writes the catalog to the tapes if that is due, and marks as bad the copies that the tapes have
 * lost. A tape failure raises an alert instead of being thrown. `Tapes.tend` explains the options.
 */
export async function tendTapes(
  archive: Archive,
  { now = false, isAwaited = false } = {},
): Promise<void> {
  for (const target of archive.targets.values()) {
    await tapesOf(target)?.tend(now, isAwaited);
    await markLostOnTapes(archive, target).catch((e: unknown) => {
      // `tend` has already raised an alert if the tape target's records cannot be read.
      if (!(e instanceof TargetError)) throw e;
    });
  }
}

/**
 * The result of a store: a verified copy and its target's id, for the caller to record, or an
 * error.
 */
export type Stored = { readonly id: string; readonly copy: Copy } | FsError;

/** A pack that was added to a batch. It counts as a copy only after `verify` has confirmed it. */
export interface Unverified {
  readonly id: string;
  readonly pack: string;
  readonly key: string;
}

/** The target has accepted a pack, but then failed to read it back. */
class ReadBackError extends TargetError {
  constructor({ target, kind, message }: TargetError) {
    super(target, kind, "");
    this.message = message;
  }
}

interface TargetProblem {
  readonly error: FsError;
  readonly at: number;
  readonly pauseMs: number;
  readonly failures: number;
}

export class Destinations {
  /** The targets whose last store failed, by name. */
  readonly #problems = new Map<string, TargetProblem>();
  readonly #unreached = new Set<string>();
  #latest: Destinations = this;

  /**
   * `failing` holds the names of the failing targets. `renewed` passes the same set to the next
   * instance, so that it survives a reload of the configuration.
   */
  constructor(private readonly archive: Archive, private readonly failing = new Set<string>()) {}

  /** Returns the `Destinations` for the configuration that is currently in force. */
  renewed(): Destinations {
    if (isOutdated(this.#latest.archive)) {
      this.#latest = new Destinations(renewed(this.archive), this.failing);
    }
    return this.#latest;
  }

  /**
   * Returns the target's id if it answers and is ours, and this host has its keys. Otherwise raises
   * an alert and returns the error.
   */
  async reach(name: string): Promise<string | FsError> {
    const { archive } = this;
    const id = await requireOwned(archive, name)
      .then((id) => requireKeys(archive, archive.targets.get(name)!, id).then(() => id))
      .catch(rethrowIfFatal);
    this.#unreached[id instanceof FsError ? "add" : "delete"](name);
    if (id instanceof FsError) this.#noteState(name, id);
    else if (!this.#problems.has(name)) this.#noteState(name, null);
    return id;
  }

  #noteState(name: string, failure: FsError | null): void {
    const { monitor } = this.archive;
    this.failing[failure === null ? "delete" : "add"](name);
    if (failure === null) monitor.clear(`target ${name}`);
    else monitor.raise(`target ${name}`, failure.message);
  }

  /** Whether the last attempt to reach the target, or the last store on it, has failed. */
  isFailing(name: string): boolean {
    return this.failing.has(name);
  }

  /**
   * Returns false if the last `reach` found the target unavailable, or not owned by this volume.
   */
  wasReached(name: string): boolean {
    return !this.#unreached.has(name);
  }

  /**
   * Like `reach`, but also returns an error during the pause after a failed store, while a
   * drive is stalled or a bucket's transfers hang, or after a drain.
   */
  async writable(name: string): Promise<string | FsError> {
    const target = this.archive.targets.get(name)!;
    const id = this.#pauseOf(name)?.error ?? stallOf(target) ?? await this.reach(name);
    if (id instanceof FsError) return id;
    const refusal = target.server?.storeRefusal?.();
    if (refusal) return this.#noteState(name, refusal), refusal;
    return await new StoreFence(this.archive, name, id).requireOpen().then(
      () => id,
      rethrowIfFatal,
    );
  }

  #pauseOf(name: string): TargetProblem | undefined {
    const problem = this.#problems.get(name), now = this.archive.clock.monotonic();
    return problem && now - problem.at < problem.pauseMs ? problem : undefined;
  }

  /**
   * Stores and verifies a pack. `written` is called and awaited between the store and the
   * read-back. Once it is called, the pack's bytes are not needed any more.
   */
  store(name: string, pack: SealedPack, written?: () => Promise<unknown>): Promise<Stored> {
    return this.#write(name, pack, async (target, id) => {
      const key = packKey(pack.id, await freeGeneration(target, pack));
      return await this.#storeAt(target, id, key, pack, written);
    });
  }

  /**
   * Like `store`, for a copy that is missing or whose object `badKey` is bad. Other processes may
   * repair the same copy, so a lock is held while the copy is stored and passed to `record`.
   */
  async repair(
    name: string,
    pack: SealedPack,
    badKey: string | undefined,
    record: (id: string, copy: Copy) => Promise<void>,
  ): Promise<Stored> {
    const { archive } = this, id = await archive.home.get(`target.${name}`);
    await using lock = await new StoreFence(archive, name, `${id}`).lockCopy(pack.id);
    // If another process kept the lock, give up unless the target is cheap to read. On such a
    // target we either find that process's copy or choose the same key as it does, so no duplicate
    // is stored.
    if (lock === null && !isAtHand(archive.targets.get(name)!)) {
      return new TargetError(name, "unavailable", `another process is storing pack ${pack.id}`);
    }
    const stored = await this.#write(name, pack, async (target, id) => {
      const generation = await freeGeneration(target, pack);
      const last = generation > 0 ? packKey(pack.id, generation - 1) : null;
      if (last === null || last === badKey || !await this.#isMade(target, id, last, pack)) {
        return await this.#storeAt(target, id, packKey(pack.id, generation), pack);
      }
      // Use the existing copy. It may be old, so it is not noted in `LastStored`.
      await secureFound(archive, { target, key: last });
      if (target.media !== undefined) {
        await storeManifest(target, pack, last, await manifestOf(pack));
      }
      this.#recovered(name);
      return this.#verified(id, last);
    });
    if (!(stored instanceof FsError)) await record(stored.id, stored.copy);
    return stored;
  }

  /**
   * Whether another process has left a good copy at `key`. A cold copy cannot be read, so it counts
   * only if it is recorded as verified. A copy on tape counts only if reading its cartridge needs
   * no operator.
   */
  async #isMade(target: Target, id: string, key: string, pack: SealedPack): Promise<boolean> {
    const { archive } = this, tapes = tapesOf(target);
    if (target.isCold) {
      const copy = (await new PackRecords(archive).get(pack.id))?.copies.get(id);
      if (copy?.key !== key || copy.state !== "verified") return false;
    }
    if (tapes !== null && !await tapes.isAtHand(await tapes.mediumOf(key))) return false;
    return await checkCopy(target, key, pack, archive.hashers).catch(unreadable) === undefined;
  }

  async #storeAt(
    to: Target,
    id: string,
    key: string,
    pack: SealedPack,
    written?: () => Promise<unknown>,
  ) {
    await storeVerified(to, key, pack, this.archive.hashers, written);
    await new LastStored(this.archive, to, id).advance(key);
    await noteShortLocks(this.archive, to, id);
    await noteLeftUploads(this.archive, to, id);
    this.#recovered(to.name);
    return this.#verified(id, key);
  }

  /** Adds the pack to a batch of the target. Afterwards the caller may free the pack's bytes. */
  append(name: string, batch: StoreBatch, pack: SealedPack): Promise<Unverified | FsError> {
    return this.#write(name, pack, async (target, id) => {
      const key = packKey(pack.id, await freeGeneration(target, pack));
      await batch.add(key, pack, checkOf(pack, this.archive.hashers));
      // Store the manifest now, because the target may list the pack long before it is read back.
      await storeManifest(target, pack, key, await manifestOf(pack));
      return { id, pack: pack.id, key };
    });
  }

  /**
   * Finishes a batch and returns one result for each element of `appended`, which must hold
   * everything that `append` returned for the batch.
   */
  async verify(
    name: string,
    batch: StoreBatch,
    appended: readonly (Unverified | FsError)[],
  ): Promise<Stored[]> {
    const target = this.archive.targets.get(name)!;
    const failures = await unlessStalled(target, () => batch.finish()).catch((e: unknown) => {
      if (!(e instanceof TargetError)) throw e;
      return { get: () => e };
    });
    // Call `#failed` only once, so that one fault lengthens the pause once however many packs it
    // hit.
    let failure: FsError | undefined;
    const results = appended.map((one) => {
      if (one instanceof FsError) return one;
      const cause = failures.get(one.key);
      if (cause === undefined) return this.#verified(one.id, one.key);
      return failure ??= this.#failed(name, one.pack, cause);
    });
    const good = results.filter((result): result is Exclude<Stored, FsError> => "copy" in result);
    if (good.length === 0) return results;
    const { id, copy: { key } } = good.at(-1)!;
    try {
      await new StoreFence(this.archive, name, id).requireOpen();
      await new LastStored(this.archive, target, id).advance(key);
    } catch (e) {
      failure = this.#failed(name, packOfKey(key)!, rethrowIfFatal(e));
      return results.map(() => failure!);
    }
    if (good.length === results.length) this.#recovered(name);
    return results;
  }

  async #write<T>(name: string, pack: SealedPack, write: (to: Target, id: string) => Promise<T>) {
    const id = await this.writable(name);
    if (id instanceof FsError) return id;
    await this.archive.home.requireWritable();
    const { progress } = this.archive;
    progress.storingBytes += pack.size;
    const target = this.archive.targets.get(name)!;
    try {
      return await unlessStalled(target, async () => {
        const fence = new StoreFence(this.archive, name, id);
        await using _storing = await fence.beginStoring();
        await noteKeys(this.archive, target);
        const written = await write(target, id);
        await fence.requireOpen();
        return written;
      });
    } catch (e) {
      if (e instanceof SpoolError) throw e;
      return this.#failed(name, pack.id, rethrowIfFatal(e));
    } finally {
      progress.storingBytes -= pack.size;
    }
  }

  #verified(id: string, key: string): Stored {
    return { id, copy: { key, state: "verified", at: this.archive.clock.now() } };
  }

  #recovered(name: string): void {
    this.#problems.delete(name);
    this.#noteState(name, null);
  }

  #failed(name: string, pack: string, cause: FsError): FsError {
    if (cause instanceof DrainedError) return cause;
    const lies = cause instanceof DamageError, { clock } = this.archive;
    const line = `pack ${pack} does not read back as it was written: ${cause.message}`;
    const error = lies ? new TargetError(name, "unavailable", line) : cause;
    // Do not count a failure during a pause: that store began earlier, and met the same fault.
    const failures = (this.#problems.get(name)?.failures ?? 0) + (this.#pauseOf(name) ? 0 : 1);
    const kind = lies || cause instanceof ReadBackError ? "lyingTarget" : "refusingTarget";
    const pauseMs = backoff(BACKOFF[kind], failures);
    // Stop counting failures once the pause has reached its maximum. With the high count from a
    // long outage, a single bad read-back would pause the target for an hour.
    const isAtLimit = failures > 1 && pauseMs === backoff(BACKOFF[kind], failures - 1);
    this.#problems.set(name, {
      error,
      at: clock.monotonic(),
      pauseMs,
      failures: failures - Number(isAtLimit),
    });
    this.#noteState(name, error);
    return error;
  }
}

/**
 * Returns the lowest generation number for which the target has no key of this pack. The lower
 * generations can hold bad copies or interrupted stores.
 */
async function freeGeneration(target: Target, pack: SealedPack): Promise<number> {
  const isTaken = async (key: string) => (await Array.fromAsync(target.list(key))).includes(key);
  let generation = 0;
  while (await isTaken(packKey(pack.id, generation))) generation++;
  return generation;
}

/**
 * Returns a function that checks the pack's bytes. It holds no reference to `SealedPack`, so the
 * pack's writer and buffers can be freed.
 */
const checkOf =
  ({ id, seal, fingerprints, onChunk }: SealedPack, hashers: Hashers): CheckObject => (chunks) =>
    checkPack(chunks, { id, seal, fingerprints, onChunk }, hashers);

const manifestOf = (pack: SealedPack): Promise<Uint8Array> =>
  manifestBytes(pack.size, async ({ offset, length }) => {
    const bytes = new Uint8Array(length);
    await pack.read(bytes, offset);
    return bytes;
  });

async function storeVerified(
  target: Target,
  key: string,
  pack: SealedPack,
  hashers: Hashers,
  written?: () => Promise<unknown>,
): Promise<void> {
  if (target.isCold) {
    await storeManifest(target, pack, key, await checkPack(chunksOf(pack), pack, hashers));
  }
  const draft = pack.drafts?.get(target.name);
  if (draft !== undefined) await draft.commit(key, pack.size);
  else {
    // Another host may have stored the same copy. Accept that copy if it reads back correctly,
    // which cannot be tested on a cold target.
    await target.store(key, pack).catch((e) => {
      if (!isTargetFailure(e, "exists") || target.isCold) throw e;
    });
  }
  await written?.();
  if (target.media === undefined) {
    await checkCopy(target, key, pack, hashers).catch((e) => {
      throw isTargetFailure(e, "unavailable") ? new ReadBackError(e) : e;
    });
  } else {
    // Store the manifest separately, so that a restore can read all manifests without loading
    // tapes.
    const manifest = await readBack(target, key, pack, hashers);
    await storeManifest(target, pack, key, manifest);
  }
}

async function storeManifest(target: Target, pack: SealedPack, key: string, manifest: Uint8Array) {
  try {
    await target.store(manifestKey(pack.id), sourceOf(manifest));
    await readManifest(target, key);
  } catch (e) {
    if (!isTargetFailure(e, "exists")) throw e;
  }
}
