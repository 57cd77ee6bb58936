/**
 * The archive's error types, and functions that classify them. All these errors are `FsError`s.
 * Each has a message of one line that says what failed and where.
 */

import { EIO, EOPNOTSUPP } from "../../format/errno.ts";
import { FsError } from "../../fs/io/errors.ts";
import { isMountLost } from "../../fs/live/volume.ts";

/**
 * Data on a target, or in the source of an import, is not what was stored or listed: for example,
 * it has wrong bytes or is cut off.
 */
export class DamageError extends FsError {
  override readonly name = "DamageError";
  constructor(message: string) {
    super(EIO, message);
  }
}

/**
 * The target refuses to return this object, although it returns others. The object does not count
 * as a copy for now, but its bytes may be intact.
 */
export class RefusedObjectError extends DamageError {}

/** Creates an error that sums up `causes`. It is a `RefusedObjectError` if any cause is one. */
export const damageFrom = (causes: readonly unknown[], message: string): DamageError =>
  causes.some((e) => e instanceof RefusedObjectError)
    ? new RefusedObjectError(message)
    : new DamageError(message);

/**
 * - `missing`: the target said that it has no such object. A directory target can also say so
 *   because its filesystem is not mounted.
 * - `exists`: the target already has an object with that key.
 * - `cold`: the object must be thawed, and nobody has ordered the thaw. The error is a `ColdError`.
 * - `thawing`: the object's thaw has been ordered, so the object can be read later.
 * - `foreign`: this volume must not use the target, for example because another volume owns it, its
 *   label is missing, or its key or encoding does not match the configuration.
 * - `locked`: the object cannot be removed before its lock has expired.
 * - `unavailable`: any other failure, such as an unreachable, full or read-only target, or a
 *   refused request. This says nothing about the state of the object.
 */
export type TargetFailure =
  | "missing"
  | "exists"
  | "cold"
  | "thawing"
  | "foreign"
  | "locked"
  | "unavailable";

export class TargetError extends FsError {
  override readonly name = "TargetError";
  /** `isUnanswered` is true if the target has given no answer at all, not even a refusal. */
  constructor(
    readonly target: string,
    readonly kind: TargetFailure,
    message: string,
    readonly isUnanswered = false,
  ) {
    super(EIO, `target ${target}: ${message}`);
  }
}

/** A pack cannot be read until one of these copies is thawed. */
export class ColdError extends TargetError {
  constructor(readonly copies: readonly { readonly target: string; readonly key: string }[]) {
    super(copies[0].target, "cold", `${copies[0].key} is cold, and nobody has asked to thaw it`);
  }
}

/**
 * The target was written with a setting that its configuration lacks. `lacks` says which setting.
 * If `lacks` has a `writer`, that public key is missing from the setting `writers`.
 */
export class SettingError extends TargetError {
  constructor(
    target: string,
    message: string,
    readonly lacks: "encoding" | "compression" | { readonly writer: string },
  ) {
    super(target, "foreign", message);
  }
}

/**
 * The source of an import cannot be read at the moment. This says nothing about the file that was
 * being read. With `isPartial`, only a part of the source is away, such as a filesystem below it.
 */
export class SourceAwayError extends FsError {
  override readonly name = "SourceAwayError";
  constructor(message: string, readonly isPartial = false) {
    super(EIO, message);
  }
}

/**
 * Stored data was written by a newer version, or cannot be interpreted. If reclaiming meets this
 * error while it plans, it removes nothing from the targets.
 */
export class NotUnderstoodError extends FsError {
  override readonly name = "NotUnderstoodError";
  constructor(message: string) {
    super(EOPNOTSUPP, message);
  }
}

/** The spool is full or failing. The file that was being processed is not at fault. */
export class SpoolError extends FsError {
  override readonly name = "SpoolError";
}

export const isTargetFailure = (e: unknown, kind: TargetFailure): boolean =>
  e instanceof TargetError && e.kind === kind;

/** Whether `e` is a target's failure that leaves open whether the object is intact. */
export const isObstacle = (e: unknown): boolean => e instanceof TargetError && e.kind !== "missing";

/** Whether `e` says that the object exists, but must be thawed before it can be read. */
export const isColdFailure = (e: unknown): boolean =>
  isTargetFailure(e, "cold") || isTargetFailure(e, "thawing");

/**
 * Chooses the failure to report when no copy of a pack could be read. A thaw in progress comes
 * first, then a `ColdError` with all copies that could be thawed, then the first failure.
 */
export function obstacleAmong(failures: readonly TargetError[]): TargetError | null {
  const cold = failures.flatMap((e) => e instanceof ColdError ? e.copies : []);
  return failures.find(({ kind }) => kind === "thawing") ??
    (cold.length > 0 ? new ColdError(cold) : failures.at(0) ?? null);
}

/**
 * Rethrows `e` if it says that the mount is lost, or if it is not an `FsError`, as with a bug or an
 * abort. Otherwise returns `e`, and other work can go on.
 */
export function rethrowIfFatal(e: unknown): FsError {
  if (!(e instanceof FsError) || isMountLost(e)) throw e;
  return e;
}

/** A handler for `catch` that turns a `DamageError` into null, and rethrows other errors. */
export function nullIfDamaged(e: unknown): null {
  if (!(e instanceof DamageError)) throw e;
  return null;
}
