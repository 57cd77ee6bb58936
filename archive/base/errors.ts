/** The archive's own failures. All are `FsError`s: one line that says what and where. */

import { EIO } from "../../format/errno.ts";
import { FsError } from "../../fs/io/errors.ts";
import { isMountLost } from "../../fs/live/volume.ts";

/** What was read from a target is not what was stored. */
export class DamageError extends FsError {
  override readonly name = "DamageError";
  constructor(message: string) {
    super(EIO, message);
  }
}

/**
 * - `missing`: the target said that it has no such object. An unmounted directory says so too.
 * - `exists`: it has an object with that key already.
 * - `thawing`: the object is cold and was asked for; it can be read later.
 * - `foreign`: the target is not this volume's to write to.
 * - `unavailable`: all the rest (away, full, read-only, refused), which says nothing of the object.
 */
export type TargetFailure = "missing" | "exists" | "thawing" | "foreign" | "unavailable";

export class TargetError extends FsError {
  override readonly name = "TargetError";
  constructor(readonly target: string, readonly kind: TargetFailure, message: string) {
    super(EIO, `target ${target}: ${message}`);
  }
}

/** The spool is full or fails, which is no fault of the file at hand. */
export class SpoolError extends FsError {
  override readonly name = "SpoolError";
}

export const isTargetFailure = (e: unknown, kind: TargetFailure): boolean =>
  e instanceof TargetError && e.kind === kind;

/** Returns an error after which other work can go on; throws defects and the loss of the mount. */
export function survivable(e: unknown): FsError {
  if (!(e instanceof FsError) || isMountLost(e)) throw e;
  return e;
}
