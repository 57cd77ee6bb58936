/** What the files that one process is staging may take of the data device (room.ts). */

import { Slots } from "./slots.ts";

export interface SpaceClaim {
  /** Null for a run of files, which have no online data to protect from a release. */
  readonly ino: number | null;
  /** What the file has yet to take. */
  bytes: number;
  readonly ended: Promise<void>;
}

/** Longer than the pause between two tries for a reader. */
const LACK_MS = 45_000;

export class SpaceClaims {
  readonly all = new Set<SpaceClaim>();
  /** One file at a time makes room. */
  readonly turns = new Slots(1);
  /** The file whose turn that is. */
  making: number | null = null;
  /** Bytes that further files may take without making room, as of `lookedAt`. */
  budget = 0;
  lookedAt = 0;
  /** Bytes that were left to writers when room was made last. */
  kept = 0;
  /** Bytes that held files leave to readers. */
  readersRoom = 0;
  /** The most that fitted at the last refusal, and until when that is believed. */
  refusal = { most: Infinity, mostHeld: Infinity, isOutage: false, from: 0, until: 0 };

  /** The largest staging that lately had to be put off for lack of room. */
  lack = { bytes: 0, at: 0 };

  lackAt(now: number): number {
    return Math.abs(now - this.lack.at) < LACK_MS ? this.lack.bytes : 0;
  }

  /** When a file last got no room, whatever was in its way. */
  refusedAt = -Infinity;

  lacksRoomAt(now: number): boolean {
    return Math.abs(now - this.refusedAt) < LACK_MS;
  }

  get pendingBytes(): number {
    return this.all.values().reduce((sum, { bytes }) => sum + bytes, 0);
  }

  /** Releasing such a file would make no room. */
  has(ino: number): boolean {
    return ino === this.making || this.all.values().some((claim) => claim.ino === ino);
  }
}
