/**
 * A target in a bucket with Object Lock (`lock_for`). It lists and reads the oldest version of each
 * key, the *original* (versions.ts). Somebody who deletes or overwrites a key therefore does not
 * change what this target returns.
 *
 * Invariant: a key's later versions are removed before its original. Otherwise a version that had
 * overwritten the original would become the new original. Versions that `ignore_writes` hides may
 * remain, since they never count as originals.
 */

import { type ObjectLockRetentionMode, PutObjectRetentionCommand } from "@aws-sdk/client-s3";
import { createHash } from "node:crypto";
import { isTargetFailure } from "../../../base/errors.ts";
import {
  type ByteSource,
  type LockedObject,
  type ObjectLocks,
  type ReadOptions,
  sourceOf,
} from "../../../base/target.ts";
import { DAY_MS } from "../../../base/policy/units.ts";
import { isProbe, probeKey } from "../probe.ts";
import { NO_OBJECT_LOCK } from "./advice.ts";
import { S3Target } from "./bucket.ts";
import { except, isReply } from "./connection.ts";
import { falseIfKept } from "./trial.ts";
import { PACKS } from "./transfers.ts";
import { type Lock, Upload } from "./upload.ts";
import { type KeyVersion, Versions } from "./versions.ts";

/**
 * The key prefix of the probe with which `init` tests locking. That probe stays locked for up to a
 * day, so `list` hides it.
 */
const LOCKED_PROBES = "locked-probe-";
const REMEMBERED_PACKS = 10_000;
const MOST_SKEW_MS = 3_600_000;
const PATIENT = { outlastsThrottling: true };

/** Converts a time to a date for a lock. It rounds up, because servers store whole seconds. */
const dateOf = (ms: number): Date => new Date(Math.ceil(ms / 1000) * 1000);

export class LockedS3Target extends S3Target implements ObjectLocks {
  readonly locks: ObjectLocks = this;
  readonly lockMs = this.connection.settings.lock_for!;
  readonly #versions = new Versions(this.connection);
  /**
   * Caches the version id of each pack's original, since packs are read many times. The oldest
   * entry is first.
   */
  readonly #ids = new Map<string, string>();

  override async prepare(): Promise<void> {
    await super.prepare();
    await this.#tryLocking();
  }

  protected override async ensureBucket(): Promise<void> {
    await super.ensureBucket(true);
    const { connection } = this, { bucket: Bucket } = connection.address;
    const reply = await connection
      .request("read the Object Lock of", "", (s3) => s3.getObjectLockConfiguration({ Bucket }))
      .catch(except(404, 501));
    if (reply?.ObjectLockConfiguration?.ObjectLockEnabled === "Enabled") return;
    throw connection.failure(`the bucket ${Bucket} has no Object Lock; ${NO_OBJECT_LOCK}`);
  }

  /** Tests that our credentials can set and extend a lock, and cannot delete a locked object. */
  async #tryLocking(): Promise<void> {
    const { connection } = this, key = `locked-${probeKey()}`;
    for await (const earlier of this.#versions.histories(LOCKED_PROBES)) {
      await this.remove(earlier.key).catch(falseIfKept);
    }
    const until = connection.clock.now() + Math.min(this.lockMs, DAY_MS);
    await new Upload(connection, key, sourceOf(new Uint8Array(100)), { lock: this.#lock(until) })
      .run();
    const original = await this.#original(key);
    await this.#extend(key, original.id, until + 1000);
    await this.#delete(key, original).catch(falseIfKept);
    if ((await this.#versions.historyOf(key)).original !== null) return;
    throw connection.failure(
      "the server has deleted a locked object, so lock_for would protect nothing",
    );
  }

  #lock(until: number): Lock {
    const { connection } = this;
    // A lock in compliance mode can never be shortened. So refuse to set any lock while our clock
    // may be wrong, since the lock could then last far too long.
    if (Math.abs(connection.skewMs) > MOST_SKEW_MS) {
      throw connection.failure(
        "nothing is locked while this host's clock and the server's differ by over an hour",
      );
    }
    const mode = connection.settings.lock_mode ?? "compliance";
    return { mode: mode.toUpperCase() as ObjectLockRetentionMode, until: dateOf(until) };
  }

  protected override async upload(key: string, source: ByteSource): Promise<void> {
    const { connection } = this,
      { original, isTaken } = await this.#versions.historyOf(key, PATIENT);
    // Do not leave this check to the server, because If-None-Match does not see an original that a
    // delete marker hides.
    if (original !== null) throw connection.failure(`${key} exists already`, "exists");
    // If the key exists but has no original, all its versions date from the period `ignore_writes`.
    // They may be locked, so hide them with a delete marker. The server then accepts the upload.
    if (isTaken) await super.remove(key);
    const lock = isProbe(key) ? undefined : this.#lock(connection.clock.now() + this.lockMs);
    await new Upload(connection, key, source, { lock }).run();
  }

  async #original(key: string): Promise<KeyVersion> {
    const { original } = await this.#versions.historyOf(key);
    if (original === null) throw this.connection.failure(`${key} is missing`, "missing");
    return original;
  }

  protected override async versionOf(key: string): Promise<string> {
    const id = this.#ids.get(key) ?? (await this.#original(key)).id;
    if (key.startsWith(PACKS)) this.#ids.set(key, id);
    if (this.#ids.size > REMEMBERED_PACKS) this.#ids.delete(this.#ids.keys().next().value!);
    return id;
  }

  override async sizeOf(key: string): Promise<number> {
    return (await this.#original(key)).size;
  }

  override async *read(key: string, options: ReadOptions = {}): AsyncIterable<Uint8Array> {
    let mayBeStale = this.#ids.has(key);
    try {
      for await (const chunk of super.read(key, options)) {
        mayBeStale = false;
        yield chunk;
      }
    } catch (e) {
      if (!isTargetFailure(e, "missing")) throw e;
      this.#ids.delete(key);
      // Retry if the version id came from the cache. Another process may have removed the pack and
      // stored it again.
      if (!mayBeStale) throw e;
      yield* super.read(key, options);
    }
  }

  protected override async keys(wanted: string, after?: string): Promise<Set<string>> {
    const keys = new Set<string>();
    for await (const { key, original } of this.#versions.histories(wanted, after)) {
      if (original !== null && !key.startsWith(LOCKED_PROBES)) keys.add(key);
    }
    return keys;
  }

  /**
   * Removes all versions and delete markers of the key, so that none of them is billed any longer.
   * Only locked versions from the period `ignore_writes` are left.
   */
  override async remove(key: string): Promise<void> {
    const { original } = await this.#versions.historyOf(key);
    // If the original is still locked, remove none of the versions. Any later versions must stay,
    // as evidence that somebody has tampered with the key.
    const until = original === null ? 0 : await this.#lockOf(key, original.id);
    if (until > this.connection.clock.now()) throw this.#locked(key, until);
    this.#ids.delete(key);
    for (const version of await Array.fromAsync(this.#versions.of(key))) {
      if (version.id === original?.id) continue;
      await this.#delete(key, version).catch((e) => {
        if (!version.isIgnored || !isTargetFailure(e, "locked")) throw e;
      });
    }
    if (original !== null) await this.#delete(key, original);
  }

  async #delete(key: string, { id, isMarker }: KeyVersion): Promise<void> {
    const { connection } = this, input = { ...connection.object(key), VersionId: id };
    try {
      await connection.request("remove a version of", key, (s3) => s3.deleteObject(input))
        .catch(except("NoSuchKey", "NoSuchVersion"));
    } catch (e) {
      const until = isMarker || !isReply(e, 400, 403) ? 0 : await this.#lockOf(key, id);
      throw until > connection.clock.now() ? this.#locked(key, until) : e;
    }
  }

  #locked(key: string, until: number) {
    return this.connection.failure(`${key} is locked until ${dateOf(until).toJSON()}`, "locked");
  }

  /**
   * Returns when a version's lock ends. A legal hold has no end, and counts as a lock of `lockMs`
   * from now.
   */
  async #lockOf(key: string, id: string): Promise<number> {
    const head = await this.connection.head(key, {}, id);
    const isHeld = head?.ObjectLockLegalHoldStatus === "ON";
    const until = Number(head?.ObjectLockRetainUntilDate ?? 0);
    return Math.max(until, isHeld ? this.connection.clock.now() + this.lockMs : 0);
  }

  async lockedUntil(key: string): Promise<number> {
    let until = 0;
    for await (const { id, isMarker, isIgnored } of this.#versions.of(key)) {
      if (!isMarker && !isIgnored) until = Math.max(until, await this.#lockOf(key, id));
    }
    return until;
  }

  async *objects(prefix: string, after?: string): AsyncIterable<LockedObject> {
    for await (const { key, original, tamperedAt } of this.#versions.histories(prefix, after)) {
      if (original === null || isProbe(key)) continue;
      yield { key, tamperedAt, extend: (until) => this.#extend(key, original.id, until) };
    }
  }

  /**
   * Returns the mode for extending a version's lock. An active lock keeps its mode, because the
   * server refuses a request that changes the mode, and then does not extend the lock either.
   */
  async #modeOf(key: string, id: string, { mode }: Lock): Promise<ObjectLockRetentionMode> {
    const { connection } = this, head = await connection.head(key, PATIENT, id);
    const isRunning = Number(head?.ObjectLockRetainUntilDate ?? 0) > connection.clock.now();
    const own = isRunning ? head!.ObjectLockMode ?? mode : mode;
    if (own === mode) return mode;
    const what = `older objects stay locked in ${own.toLowerCase()} mode`;
    connection.noteOnce("mode", `${what}, since lock_mode counts only for new locks`);
    return own;
  }

  async #extend(key: string, id: string, until: number): Promise<void> {
    const { connection } = this, lock = this.#lock(until);
    const Retention = { Mode: await this.#modeOf(key, id, lock), RetainUntilDate: lock.until };
    const input = { ...connection.object(key), VersionId: id, Retention };
    try {
      await connection.request("lock", key, (s3) => {
        const command = new PutObjectRetentionCommand(input);
        command.middlewareStack.add(addingMd5, { step: "build", priority: "low" });
        return s3.send(command);
      }, PATIENT).catch(except("NoSuchKey", "NoSuchVersion"));
    } catch (e) {
      // A server refuses to shorten a lock. That is not a failure if the lock already lasts long
      // enough.
      const head = isReply(e, 400, 403) ? await connection.head(key, PATIENT, id) : null;
      if (Number(head?.ObjectLockRetainUntilDate ?? 0) < until) throw e;
    }
  }
}

/**
 * SDK middleware that adds Content-MD5 before signing. Many servers support none of the SDK's own
 * checksums.
 */
const addingMd5 = <A extends { request: unknown }, R>(next: (args: A) => R) => (args: A): R => {
  const { headers, body } = args.request as { headers: Record<string, string>; body: string };
  headers["content-md5"] = createHash("md5").update(body).digest("base64");
  return next(args);
};
