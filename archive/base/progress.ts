/**
 * What the parts of one process know of each other's work, to pace themselves by it. All of it may be
 * forgotten at any time: what is to be done always follows from the volume.
 */

import type { Backlog } from "../../format/archive_space.ts";

/** A file that is being copied, and what a release would free of it afterwards. */
export interface CopiedFile {
  readonly dataSeq: number;
  readonly freeableBytes: number;
}

export class Progress {
  /** Since the process began. */
  readBytes = 0;
  stampedFiles = 0;
  releasedBytes = 0;
  /** Existing packs that have got further targets, to which repairing copies them. */
  extendedPacks = 0;
  /** Of the packs that are being stored and read back now. */
  storingBytes = 0;
  /** When the earliest and the latest of the present waits for offline data began. */
  oldestWaiterAt: number | null = null;
  newestWaiterAt: number | null = null;
  /** The files that blocked writers wait for. Null: any file may bring them room. */
  backlog: Backlog | null = null;
  /** Grows with each piece of work on such a file. */
  stepsTowardRoom = 0;

  noteWorkOn({ dataSeq, freeableBytes }: CopiedFile): void {
    const { backlog } = this;
    const brings = backlog === null ||
      freeableBytes > (dataSeq <= backlog.seq ? 0 : backlog.leastBytes);
    if (brings) this.stepsTowardRoom++;
  }
}
