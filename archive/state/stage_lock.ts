/**
 * How an ordinary user's `stage` tells the agent that it wants a whole file. It can only read the file,
 * as any program does. So while it reads, it holds a shared lock on one byte that no other program
 * locks by itself. That needs no permission beyond reading, and ends with the process.
 */

import type { Volume } from "../../fs/live/volume.ts";

export const STAGE_LOCK_BYTE = 2 ** 53 - 2;

/** A lock that also covers the byte before is some program's lock of the whole file. */
export const isAskedFor = async (volume: Volume, ino: number): Promise<boolean> =>
  await volume.isByteLocked(ino, STAGE_LOCK_BYTE) &&
  !await volume.isByteLocked(ino, STAGE_LOCK_BYTE - 1);
