/**
 * Tracks the space on the data device that one process has set aside for the files that it is
 * staging, and the space that it has lacked. `transfer/space/room.ts` grants these claims, and
 * releases other files to make room.
 */

import { Slots } from "./slots.ts";

export interface SpaceClaim {
  /**
   * The file being staged. The claim protects this file from being released. Null if several files
   * are staged together, since those files have no online data that needs this protection.
   */
  readonly ino: number | null;
  /** The space that the file still needs. */
  bytes: number;
  readonly ended: Promise<void>;
}

/** The bytes that the data device has to offer to a wait (`transfer/space/supply.ts`). */
export interface Supply {
  readonly total: number;
  readonly free: number;
  /**
   * The keeper, with the failing targets that its roster entry lists. Null if no keeper runs, so
   * that nobody copies the `pending` files.
   */
  readonly keeper: { readonly failing?: readonly string[] } | null;
  /** The bytes of files that can be released now, or as soon as their staging has ended. */
  releasable: number;
  /** The bytes of files that wait for an answer from `targets`, or for a copy on them. */
  readonly pending: Map<string, { readonly targets: readonly string[]; readonly bytes: number }>;
  /** The bytes of files that programs are writing, or that stage requests hold. */
  inUse: number;
  /** The bytes of files that could not be checked or copied. Infinity if the count gave up. */
  unknown: number;
}

/**
 * How long a lack of space is remembered. This exceeds the longest pause between two tries to stage
 * data for a waiting reader, so the lack is not forgotten between those tries.
 */
const LACK_MS = 45_000;

export class SpaceClaims {
  readonly all = new Set<SpaceClaim>();
  /** Lets only one file at a time make room. */
  readonly turns = new Slots(1);
  /** The inode of the file for which room is being made. */
  making: number | null = null;
  /** The bytes that further files may claim without making room, as of `lookedAt`. */
  budget = 0;
  lookedAt = 0;
  /** The free bytes that were left for writers when room was last made. */
  kept = 0;
  /**
   * The bytes that stage requests must leave free, so that data can still be staged for programs
   * that wait to read it.
   */
  readersRoom = 0;
  /**
   * The cached result of a failure to make room. `most` is the most bytes that would have fitted,
   * and `mostHeld` is the same limit for a file that a stage request holds online. Before the
   * time `until`, larger files are refused at once.
   */
  refusal = { most: Infinity, mostHeld: Infinity, until: 0 };
  /**
   * The last count of the space that releasing can free (`transfer/space/outlook.ts`). The count
   * may still be running. Before the time `until`, it is reused for any file that
   * needs at most `bytes`. `supply` resolves to null if the count fails.
   */
  lastCount: { supply: Promise<Supply | null>; bytes: number; until: number } | null = null;
  /**
   * The small and the large files that are queued for releasing before these positions were found
   * to wait for these failing targets (`transfer/space/release_queue.ts`).
   */
  blockedHead: { small: number; large: number; targets: readonly string[] } | null = null;
  /** The file that was last refused as too large for the device, while its alert lasts. */
  oversized: { ino: number; at: number } | null = null;

  /**
   * The size and time of the largest recent staging that lacked space, and for which writers should
   * leave room (`noteLack` in room.ts).
   */
  lack = { bytes: 0, at: 0 };

  lackAt(now: number): number {
    return now - this.lack.at < LACK_MS ? this.lack.bytes : 0;
  }

  /**
   * When a file last lacked space that copying or repairing can free, even if `lack` does not
   * record that shortage.
   */
  refusedAt = -Infinity;

  lacksRoomAt(now: number): boolean {
    return now - this.refusedAt < LACK_MS;
  }

  get pendingBytes(): number {
    return this.all.values().reduce((sum, { bytes }) => sum + bytes, 0);
  }

  /** Whether the file is being staged, in which case releasing it would gain no space. */
  has(ino: number): boolean {
    return ino === this.making || this.all.values().some((claim) => claim.ino === ino);
  }
}
