/**
 * The interfaces through which a tape target uses its host's drives, changer, locks and records,
 * and the errors that they throw. host.ts implements the interfaces for a real host, and the tests
 * use a model.
 */

import type { DatabaseSync } from "node:sqlite";
import { EIO } from "../../../../format/errno.ts";
import { FsError } from "../../../../fs/io/errors.ts";
import type { ArchiveClock, ArchiveEnv } from "../../../base/env.ts";

/**
 * A failure of a drive, the changer or the records. It does not imply that any object is damaged or
 * missing.
 */
export class TapeError extends FsError {
  constructor(message: string, errno = EIO) {
    super(errno, message);
  }
}

/**
 * Which part is to blame for a failure, as far as the device's answer shows.
 *
 * - `moment`: the failure is temporary, such as a reset. No part is blamed unless it keeps
 *   happening.
 * - `medium`: either the cartridge or the drive. Only trying another drive can decide which.
 * - `slot`: the source or the destination of a move, which the changer cannot reach.
 */
export type Scope = "moment" | "medium" | "slot" | "cartridge" | "drive";

/** A failure of one drive, cartridge or slot, rather than of the whole target. */
export class DeviceError extends TapeError {
  constructor(readonly scope: Scope, message: string, errno = EIO) {
    super(message, errno);
  }
}

/** A command tried to move the tape beyond the end of its recorded data. */
export class EndOfData extends DeviceError {
  constructor(message: string) {
    super("medium", message);
  }
}

/** The tape has no end-of-data mark, as after a power failure during a write. */
export class MissingEnd extends DeviceError {
  constructor(message: string) {
    super("medium", message);
  }
}

/**
 * The drive lacks the encryption key for the data. Another drive may have the key, and nothing is
 * damaged.
 */
export class MissingKey extends DeviceError {
  constructor(message: string) {
    super("medium", message);
  }
}

/**
 * This cartridge cannot be used now, and trying it again at once would not help. The caller may try
 * another cartridge.
 */
export class UnfitCartridge extends TapeError {}

export class AbsentCartridge extends UnfitCartridge {}

export const command = (words: string): string => `\`scoutfs archive tape ${words}\``;

/**
 * An open drive with a cartridge in it. After opening and after a failure, the tape's position is
 * unknown until `rewind` is called.
 */
export interface OpenDrive {
  readonly isProtected: boolean;
  /** True if the drive is reserved for this host, so that no other host can move the tape. */
  readonly isReserved: boolean;
  /** Log lines about the modes in which the drive was found (modes.ts). */
  readonly modeNotes: readonly string[];
  /** Whether the drive says that its cartridge can never be erased. Absent if it cannot be asked. */
  isWorm?(): Promise<boolean>;
  /**
   * Returns the number of file marks before the current position, or null if the drive does not
   * report it.
   */
  fileNumber(): Promise<number | null>;
  rewind(): Promise<void>;
  /**
   * Moves the tape over `count` file marks, backward if `count` is negative. The tape stops just
   * beyond the last mark that it passes, in the direction of the move.
   */
  spaceFiles(count: number): Promise<void>;
  spaceRecords(count: number): Promise<void>;
  /**
   * Reads the next record and returns its length, or Infinity if it does not fit. Returns "mark" at
   * a file mark, and "end" at the end of the recorded data.
   */
  read(into: Uint8Array): Promise<number | "mark" | "end">;
  /**
   * Writes a record, which destroys all later data on the tape. Throws ENOSPC if the cartridge is
   * full.
   */
  write(record: Uint8Array): Promise<void>;
  /**
   * Writes a file mark without stopping the tape. Like the records before it, the mark may still be
   * only in the drive's buffer.
   */
  writeMark(): Promise<void>;
  /** Returns when all buffered data is on the tape. */
  flush(): Promise<void>;
  /**
   * Returns the TapeAlert flags that are set. The drive clears its flags when they are read. Null
   * if the drive lacks TapeAlert, or if the user is not root and so cannot ask.
   */
  alerts(): Promise<number[] | null>;
  eject(): Promise<void>;
  close(): Promise<void>;
}

/** How a device identifies itself. A field is null if the device does not report it. */
export interface DeviceIdentity {
  /** Vendor, product and firmware. */
  readonly model: string | null;
  readonly serial: string | null;
}

export interface Drive {
  readonly path: string;
  /**
   * Returns the drive's model and serial number. Works without the drive's lock, even while another
   * process has the drive open.
   */
  identity(): DeviceIdentity;
  /**
   * Returns whether the drive has a cartridge that is ready, or will become ready by itself.
   * Returns false if the user is not root and so cannot ask. Call this only while the drive is
   * closed.
   */
  isLoading(): Promise<boolean>;
  /** Returns the name of the drive's lock, which is the same for all paths of one device. */
  lockName(): string;
  /**
   * Opens the drive, or returns null if it has no cartridge that is ready. A drive cannot be opened
   * again before it is closed.
   */
  open(): Promise<OpenDrive | null>;
}

/** Returns whether the drive's path does not lead to a usable tape device. */
export function isGone(drive: Drive): boolean {
  try {
    drive.lockName();
    return false;
  } catch (e) {
    if (!(e instanceof TapeError)) throw e;
    return true;
  }
}

export interface Element {
  readonly kind: "drive" | "slot" | "mail";
  /** Drives are numbered from 0. Slots and mail slots share one numbering, from 1. */
  readonly nr: number;
  /**
   * Null if the element is empty, and "" if its cartridge has no barcode. `Library` replaces a
   * missing barcode with a name where it can (barcodes.ts).
   */
  readonly barcode: string | null;
  /** For a loaded drive, the slot that its cartridge came from, if known. */
  readonly source?: number | undefined;
}

export interface Changer {
  lockName(): string;
  identity(): DeviceIdentity;
  status(): Promise<Element[]>;
  /**
   * Returns an identifier for each drive, by drive number. An identifier normally ends in the
   * drive's serial number, and is null if the library does not report it.
   */
  driveIdentifiers(): Promise<(string | null)[]>;
  move(from: Element, to: Element): Promise<void>;
}

export interface TapeHost {
  readonly drives: readonly Drive[];
  /** Null if there is no library, and an operator loads the only drive by hand. */
  readonly changer: Changer | null;
  /**
   * Acquires a lock that all processes of the host share. Returns null if the lock is already held.
   * The lock is released if the process ends.
   */
  tryLock(name: string): Disposable | null;
  readonly recordsPath: string;
  /** Opens the records' database. Returns null if it does not exist and `creates` is false. */
  openRecords(creates: boolean): DatabaseSync | null;
  /**
   * Identifies the file that is at `recordsPath` now, or returns null if there is none. A host whose
   * records cannot be replaced omits this.
   */
  recordsFile?(): string | null;
  closeRecords(database: DatabaseSync): void;
}

export interface TapeEnv extends Pick<ArchiveEnv, "clock" | "hashers" | "monitor" | "random"> {
  /** The target's name. */
  readonly name: string;
  readonly host: TapeHost;
  readonly spool: Pick<ArchiveEnv["spool"], "create" | "freeBytes">;
  /** Returns whether this target may use the cartridge with that barcode. */
  readonly owns: (barcode: string) => boolean;
  /** How long a change of the records may wait before a checkpoint is written. */
  readonly saveEveryMs: number;
  /** How many drives may write at once. */
  readonly writeDrives: number;
}

export const isCleaningCartridge = (barcode: string): boolean => barcode.startsWith("CLN");

export const POLL_MS = 250;

/** Returns the time that has passed since a reading of the monotonic clock. */
export const msSince = (clock: ArchiveClock, time: number): number => clock.monotonic() - time;

/** Returns the age of a stored time. It is never negative, even if the clock was set back. */
export const ageOf = (clock: ArchiveClock, time: number): number => Math.abs(clock.now() - time);

/**
 * Returns the name of a lock's *turnstile*: a second lock, which the next process in line holds
 * while it waits. From the turnstile, the lock's holder can see that somebody is waiting. The
 * turnstile also keeps the holder from releasing the lock and taking it again at once.
 */
export const turnstileOf = (name: string): string => `${name}.next`;

export async function waitForLock({ host, clock }: TapeEnv, name: string): Promise<Disposable> {
  const take = async (name: string) => {
    for (;; await clock.sleep(POLL_MS)) {
      const lock = host.tryLock(name);
      if (lock !== null) return lock;
    }
  };
  using _next = await take(turnstileOf(name));
  return await take(name);
}
