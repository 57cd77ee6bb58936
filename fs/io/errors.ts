/**
 * The error types that all layers share. A failure of an operation or a device is an `FsError` with
 * a Linux errno, which can be passed on to an application or an administrator. Any other exception
 * means a bug, unless a layer handles it itself, as with `FormatError` or a command's `UsageError`.
 */

import { FormatError } from "../../format/bytes.ts";
import {
  EILSEQ,
  EINVAL,
  EIO,
  ENODATA,
  ENOENT,
  ENOSPC,
  errnoName,
  ESTALE,
} from "../../format/errno.ts";

/** A failure with a Linux errno, e.g. `new FsError(ENOENT, "no entry 'a' in directory 1")`. */
export class FsError extends Error {
  override readonly name: string = "FsError";
  constructor(readonly errno: number, message?: string) {
    super(message ?? errnoName(errno));
  }
}

/**
 * An operation cannot get free data blocks. A lack of metadata blocks gives a plain `FsError`
 * instead.
 */
export class NoDataSpaceError extends FsError {
  constructor() {
    super(ENOSPC);
  }
}

/** A call to a device has failed. The message begins with the device's name. */
export class DeviceError extends FsError {
  override readonly name = "DeviceError";
  constructor(readonly device: string, message: string, errno: number = EIO) {
    super(errno, `${device}: ${message}`);
  }
}

/** A read of a device has failed. */
export class UnreadableError extends DeviceError {
  constructor(
    device: string,
    message: string,
    errno: number,
    readonly offset: number,
    readonly bytes: number,
  ) {
    // Linux reports a bad sector as ENODATA or EILSEQ. Report EIO instead, because a program would
    // take ENODATA to mean that an xattr does not exist.
    super(device, message, errno === ENODATA || errno === EILSEQ ? EIO : errno);
  }
}

/** Creates the error for a failed transfer. `what` is "read", "write" or a similar word. */
export function transferError(
  device: string,
  { what, bytes, off }: { what: string; bytes: number; off: number },
  why: string,
  errno: number = EIO,
): DeviceError {
  const message = `${what} of ${bytes} bytes at offset ${off}: ${why}`;
  return what === "read"
    ? new UnreadableError(device, message, errno, off, bytes)
    : new DeviceError(device, message, errno);
}

/**
 * A block does not match the reference that points to it, even when the tree is read again from its
 * newest roots.
 */
class BadBlockError extends FsError {}

/**
 * A block did not match the reference that led to it (disk-format §5.2). This alone is not
 * corruption, because the block may have been freed and reused since the reference was read. The
 * reader should therefore retry from newer tree roots (transactions-and-logs §3.5).
 */
export class StaleError extends FsError {
  override readonly name = "StaleError";
  constructor(readonly blkno: number, message: string) {
    super(ESTALE, `metadata block ${blkno}: ${message}`);
  }

  /** The error to throw instead if newer roots lead to the same mismatch, which proves damage. */
  get asDamage(): FsError {
    return new BadBlockError(EIO, `${this.message} (also with new roots)`);
  }
}

/** A stored structure violates the format. The message says what and where. Programs see EIO. */
export class CorruptError extends FsError {
  override readonly name = "CorruptError";
  /** `reported` is true if the error has already been reported, so `Fs.reportIoError` skips it. */
  constructor(message: string, readonly reported = false) {
    super(EIO, `corruption: ${message}`);
  }
}

/**
 * Converts a FormatError from decoding stored bytes to a CorruptError. Returns others unchanged.
 */
export function asCorrupt(e: unknown, where: string): unknown {
  return e instanceof FormatError ? new CorruptError(`${where}: ${e.message}`) : e;
}

/**
 * Whether the error is a `CorruptError` or a `StaleError`. Both come from stored contents, rather
 * than from a device that may recover.
 */
export function isDamage(e: unknown): e is CorruptError | StaleError {
  return e instanceof CorruptError || e instanceof StaleError;
}

/**
 * Whether the error proves damage that the administrator should be told about. A `StaleError` does
 * not, because its block may merely have been reused.
 */
export function showsDamage(e: unknown): e is FsError {
  return e instanceof CorruptError || e instanceof BadBlockError ||
    e instanceof UnreadableError && e.errno === EIO;
}

/** A broken invariant of our own code. Never throw this for bad input. */
export class AssertionError extends Error {
  override readonly name = "AssertionError";
}

export function assert(condition: unknown, message: string): asserts condition {
  if (!condition) throw new AssertionError(message);
}

/**
 * One reusable error for each errno. Hot paths throw these for ordinary results such as ENOENT, so
 * that a throw need not capture a stack.
 */
const plain = new Map<number, FsError>();

/** The shared error for `errno`; throw it where the message adds nothing. */
export function errnoError(errno: number): FsError {
  let e = plain.get(errno);
  if (e === undefined) {
    const limit = Error.stackTraceLimit;
    Error.stackTraceLimit = 0;
    e = new FsError(errno);
    Error.stackTraceLimit = limit;
    plain.set(errno, e);
  }
  return e;
}

export const noEntry = (): FsError => errnoError(ENOENT);
export const noSpace = (): FsError => errnoError(ENOSPC);
export const invalid = (): FsError => errnoError(EINVAL);

/** The errno of anything thrown: an FsError's own, EIO for the rest. */
export function errnoOf(e: unknown): number {
  return e instanceof FsError ? e.errno : EIO;
}

/** Returns a handler for `catch` that turns these errnos into null, and rethrows other errors. */
export const nullFor = (...errnos: number[]) => (e: unknown): null => {
  if (e instanceof FsError && errnos.includes(e.errno)) return null;
  throw e;
};
