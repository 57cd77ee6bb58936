/**
 * The interface of a target, which stores objects by key. `stored/targets/` implements it for
 * directories, buckets and tapes. A key is a relative path made of letters, digits and `._-`.
 *
 * A target's failures are `TargetError`s, but the errors of a `ByteSource` pass through unchanged.
 * If one object is damaged or refused while others can be read, the error is a `DamageError`.
 *
 * Invariant: an object is either complete or absent, and is never overwritten. It is durable once
 * the call that stores it has succeeded, or for a batch, once `finish` has.
 */

import type { FsError } from "../../fs/io/errors.ts";
import type { Range } from "../../fs/live/volume.ts";

/** What this process knows about whether a target answers (liveness.ts). No method waits. */
export interface TargetServer {
  isSilent(): boolean;
  probe(): void;
  presumeSilent(): void;
  /** The error with which a store would fail at once although the target answers, or null. */
  storeRefusal?(): FsError | null;
}

/** Bytes that can be read again and in any order. */
export interface ByteSource {
  readonly size: number;
  /** Fills all of `into`. */
  read(into: Uint8Array, offset: number): Promise<void>;
}

export interface ReadOptions {
  /**
   * The bytes to read, by default all. If the object ends within the range, fewer bytes are
   * returned.
   */
  readonly range?: Range;
  /** Reads from the medium itself, bypassing the caches of this host. */
  readonly uncached?: boolean;
}

/** The cartridges of a target that stores its objects on removable media. */
export interface Media {
  /**
   * The barcode of the cartridge that has the pack. For any other object, the cartridge on which
   * the target saves such objects.
   */
  mediumOf(key: string): Promise<string>;
  /**
   * Moves all objects of a cartridge to other cartridges of the target, and returns their number
   * and size. Fails if the cartridge is still needed afterwards.
   */
  drain(barcode: string, options: { dryRun: boolean }): Promise<{ objects: number; bytes: number }>;
}

export interface TargetKeys {
  /** Returns the public keys that new objects are encrypted for. The first is the writer's. */
  recipients(): Promise<readonly string[]>;
  /**
   * Throws unless this host can read the target's first label, and objects that were stored with
   * each of these results of `recipients`.
   */
  requireReadable(used: readonly (readonly string[])[]): Promise<void>;
}

/**
 * Manages the locks of a target that locks each object as it stores it. An object cannot be removed
 * until its lock expires, except with a special permission in the lock mode `governance`.
 */
export interface ObjectLocks {
  readonly lockMs: number;
  /** Returns when the object's lock expires, or 0 if the object has no lock or does not exist. */
  lockedUntil(key: string): Promise<number>;
  /**
   * Lists the objects whose keys begin with `prefix` and sort after `after`. Unlike `Target.list`,
   * this includes the helper objects that an encrypted or compressed target stores for its own use.
   */
  objects(prefix: string, after?: string): AsyncIterable<LockedObject>;
}

export interface LockedObject {
  readonly key: string;
  /** When somebody deleted or overwrote the key, or null. The locked version is still intact. */
  readonly tamperedAt: number | null;
  /** Extends the lock to at least `until`. Does nothing if the object no longer exists. */
  extend(until: number): Promise<void>;
}

/** Checks an object's bytes as read from the medium. Throws a `DamageError` if they are wrong. */
export type CheckObject = (chunks: AsyncIterable<Uint8Array>) => Promise<unknown>;

/** A set of packs that are made durable and read back together. A batch is used only once. */
export interface StoreBatch {
  /** The number of calls of `add` that the caller should keep in flight. */
  readonly atOnce: number;
  /** True once the batch is long enough that the caller should finish it. */
  readonly isDue: boolean;
  /**
   * Adds a pack, and returns when `source` is no longer needed. The pack can still get lost until
   * `finish` returns. Each key may be added only once.
   */
  add(key: string, source: ByteSource, check: CheckObject): Promise<void>;
  /**
   * Returns, by key, the errors of the packs that were lost or failed their check. All other packs
   * are durable and have passed the check. Call this only when no `add` is in flight.
   */
  finish(): Promise<ReadonlyMap<string, FsError>>;
}

/**
 * An object that is written directly on its target, in any order. It gets a key only when it is
 * committed.
 */
export interface Draft {
  /** Only one write may run at a time. A write never fails: `commit` throws its error later. */
  write(data: Uint8Array, offset: number): Promise<void>;
  /** Stores the first `size` bytes under `key`, like `Target.store`. Call this at most once. */
  commit(key: string, size: number): Promise<void>;
  /** Removes the draft, unless it was committed. This never fails. */
  discard(): Promise<void>;
}

/**
 * What it takes to read a pack, cheapest first: a request, loading a cartridge, or a billed thaw.
 */
const READ_COSTS = ["request", "cartridge", "thaw"] as const;
export type ReadCost = typeof READ_COSTS[number];

export interface Target extends Disposable {
  readonly name: string;
  /**
   * True if the keys below `packs/` are stored in a class that must be thawed before reading. The
   * server checks their checksums on upload.
   */
  readonly isCold: boolean;
  /**
   * What reading a pack costs, according to the configuration. A bucket's lifecycle rule can still
   * make any pack cold.
   */
  readonly readCost: ReadCost;
  readonly media?: Media;
  readonly locks?: ObjectLocks | undefined;
  /**
   * The same target, including the objects that the setting `ignore_writes` hides. An intruder may
   * have written those objects, so use this only to read bytes whose checksum is stored in the
   * volume.
   */
  readonly unfiltered?: Target;
  /** Set for an encrypted or compressed target: the same objects, as they are stored. */
  readonly raw?: Target;
  /** Set for an encrypted target. */
  readonly ageKeys?: TargetKeys;
  /** Set for a directory or a bucket. */
  server?: TargetServer | undefined;
  /** Returns the real paths or addresses of what the target depends on: its objects and its key. */
  locations?(): Promise<string[]>;
  /** Reads the key file of an encrypted target. Returns null if this host has no such file. */
  keyFile?(): Promise<{ readonly name: string; readonly bytes: Uint8Array } | null>;
  /**
   * Creates the directory or bucket if necessary, and tests that it returns what was stored and
   * refuses to overwrite an object. A tape target instead checks its drives and chooses a
   * cartridge. `init` calls this.
   */
  prepare(): Promise<void>;
  /**
   * Whether a bucket has refused its latest listing of unfinished uploads. Undefined if it has not
   * been asked since the last call. This makes no request.
   */
  takeSweepRefusal?(): boolean | undefined;
  store(key: string, source: ByteSource): Promise<void>;
  /**
   * Makes an existing object durable, in case its writer died before it had synced the object. Only
   * targets on which an object can be visible before it is durable have this method.
   */
  sync?(key: string): Promise<void>;
  /**
   * Begins a draft. Returns null if the target has less than `roomBytes` free, or cannot create a
   * draft at the moment. The caller then uses `store`, which either works or reports the reason.
   */
  beginDraft?(roomBytes: number): Promise<Draft | null>;
  /**
   * Begins a batch of packs. A target has this method only if storing and reading back each pack
   * separately would be slow, as on tape.
   */
  beginBatch?(): StoreBatch;
  /**
   * Returns the object's size. An encrypted or compressed target returns the decoded size, and
   * throws a `DamageError` if the object is incomplete.
   */
  sizeOf(key: string): Promise<number>;
  /**
   * Yields the object in chunks of at most 4 MiB. Each chunk is valid only until the next is
   * requested. Reading never orders a thaw: a cold object fails as `cold` or `thawing`. Retrying
   * such a read often is fine, since the retries cause few requests to the server.
   */
  read(key: string, options?: ReadOptions): AsyncIterable<Uint8Array>;
  /** Orders the thaw of an object that `read` found cold. Thaws are billed: see read/thaw.ts. */
  thaw(key: string): Promise<void>;
  /**
   * Yields the keys that begin with `prefix`, sorted. With `after`, only greater keys are listed.
   */
  list(prefix: string, after?: string): AsyncIterable<string>;
}

/**
 * Every target implements this interface, but only reclaim/gate.ts and catalog/retract.ts may cast
 * a `Target` to it.
 */
export interface RemovableTarget extends Target {
  /**
   * Removes the object, and also succeeds if the object does not exist. A tape target only deletes
   * its record of the object.
   */
  remove(key: string): Promise<void>;
}

/** What a bucket's refusal to list unfinished uploads means to the administrator. */
export const LEFT_UPLOADS = "the parts of unfinished uploads stay, and are billed: " +
  "the keys need s3:ListBucketMultipartUploads and s3:AbortMultipartUpload";

export type ReadableTarget = Pick<Target, "read">;

/** Whether the target's packs can be read without loading a cartridge or ordering a thaw. */
export const isAtHand = ({ readCost }: Target): boolean => readCost === "request";

/**
 * Returns how many packs a command that visits all packs should handle at once. Overlapping helps
 * because each pack mostly waits for disks and servers. But a tape must be read and written one
 * pack after another. So the result is 1 if any target is a tape target, since the command may have
 * to read from or write to any of the targets.
 */
export const packsAtOnce = (targets: ReadonlyMap<string, Target>): number =>
  targets.values().some(({ readCost }) => readCost === "cartridge") ? 1 : 4;

/** Compares two targets for sorting, so that the cheapest to read comes first. */
export const byReadCost = (a: Target, b: Target): number =>
  READ_COSTS.indexOf(a.readCost) - READ_COSTS.indexOf(b.readCost);

export const sourceOf = (bytes: Uint8Array): ByteSource => ({
  size: bytes.length,
  read: (into, offset) => Promise.resolve(into.set(bytes.subarray(offset, offset + into.length))),
});

/** Yields all bytes of `source` in chunks. Each chunk is valid only until the next is requested. */
export async function* chunksOf(source: ByteSource): AsyncGenerator<Uint8Array> {
  const buffer = new Uint8Array(Math.min(1 << 20, source.size));
  for (let at = 0; at < source.size; at += buffer.length) {
    const chunk = buffer.subarray(0, source.size - at);
    await source.read(chunk, at);
    yield chunk;
  }
}

/** Returns the part of `into` that the chunks have filled. Bytes that do not fit are dropped. */
export async function filledFrom(chunks: AsyncIterable<Uint8Array>, into: Uint8Array) {
  let at = 0;
  for await (const chunk of chunks) {
    const part = chunk.subarray(0, into.length - at);
    into.set(part, at);
    at += part.length;
  }
  return into.subarray(0, at);
}

/** Reads a range of an object. Returns fewer bytes if the object ends within the range. */
export const readRange = (target: ReadableTarget, key: string, range: Range): Promise<Uint8Array> =>
  filledFrom(target.read(key, { range }), new Uint8Array(range.length));
