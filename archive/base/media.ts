/** What the agent asks of a tape target beyond `Target`. */

import type { FsError } from "../../fs/io/errors.ts";
import type { DamageError } from "./errors.ts";
import type { Media, Target } from "./target.ts";

/** A drive, as this process has it. */
export interface DriveState {
  readonly path: string;
  /** `unused`: this process does not have it, and another one may. */
  readonly state: "unused" | "idle" | "loading" | "reading" | "writing";
  readonly cartridge: string | null;
  /** Read and written since the process began. */
  readonly bytes: number;
}

export interface Tapes extends Media {
  /** How many cartridges can be read at once. */
  readonly drives: number;
  /** Where a pack is. Null if that is not known: reading it then says why, and loads nothing. */
  placeOf(key: string): { readonly barcode: string; readonly file: number } | null;
  /** The cartridges that may have packs which the target does not list. */
  unread(): Promise<string[]>;
  /** Whether reading the cartridge needs no operator. */
  isAtHand(barcode: string): Promise<boolean>;
  /** Fails for a pack whose cartridge was found wrong; with a DamageError if that has lost it. */
  requireIntact(key: string): Promise<void>;
  /**
   * Runs `read`, which reads from the pack and throws a DamageError for wrong bytes. It is then run again
   * with another drive. TargetError: there is one, and it does not work.
   */
  readChecked<T>(key: string, read: () => Promise<T>): Promise<T>;
  /** Tells of the packs on cartridges that were found blank, short or foreign, once for each finding. */
  reportLosses(tell: (key: string, damage: DamageError) => Promise<void>): Promise<void>;
  /** Gets a cartridge ready for reads that follow each other closely. Those tell of any failure. */
  load(barcode: string): Promise<void>;
  /** The highest key with this prefix that a cartridge has, and not only this host. Not for packs. */
  lastSaved(prefix: string): Promise<string | null>;
  /** What the drives do, and the cartridges that wait for one. It asks no device. */
  state(): { drives: DriveState[]; waiting: string[] };
  /**
   * Keeps the alerts of cartridges current, and writes the catalog to tape when due, or `now`. Returns
   * why that has failed in this call, which is an alert too. `isAwaited` makes it due, but keeps the
   * pause after a failure.
   */
  tend(now: boolean, isAwaited?: boolean): Promise<FsError | null>;
}

export const tapesOf = ({ media }: Target): Tapes | null =>
  media !== undefined && "tend" in media ? media as Tapes : null;

/** For all work that checks the bytes of a copy: see `Tapes.readChecked`. */
export const readChecked = <T>(target: Target, key: string, read: () => Promise<T>): Promise<T> =>
  tapesOf(target)?.readChecked(key, read) ?? read();
