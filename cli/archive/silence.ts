/**
 * Keeps `status` from hanging on a node that does not answer. Any call to the volume can hang on a
 * cluster lock that the silent node holds. A fixed timeout would not do, because the work can also
 * be slow for harmless reasons. So while the work is slow, a cheap query is sent to all nodes, and
 * `status` gives up only if that query gets no answer either.
 */

import type { Volume } from "../../fs/live/volume.ts";
import { ROOT_INO } from "../../format/constants.ts";

const SLOW_MS = 2000, SILENT_MS = 10_000, OPENING_MS = 20_000;

export const SILENT = Symbol("a node does not answer");

export const SILENT_REASON = {
  id: "node_silent",
  level: "warning",
  text: "a node does not answer, so nothing is released: run `scoutfs status`",
} as const;

export async function endsWithin(work: Promise<unknown>, ms: number): Promise<boolean> {
  const { promise: late, resolve } = Promise.withResolvers<false>();
  const timer = setTimeout(() => resolve(false), ms);
  return await Promise.race([work.then(() => true), late]).finally(() => clearTimeout(timer));
}

/**
 * Waits for the volume to open, and returns `SILENT` after a fixed timeout. Opening can hang too,
 * because it needs the lock of the root directory. The query of `unlessSilent` cannot be used yet,
 * because it needs an open volume.
 */
export const unlessLate = async <T>(opening: Promise<T>): Promise<T | typeof SILENT> =>
  await endsWithin(opening, OPENING_MS) ? opening : SILENT;

/**
 * Returns the result of `work`, or `SILENT` if a node does not answer. After `SILENT` the process
 * must exit, since closing the volume would wait for the hanging calls.
 */
export async function unlessSilent<T>(
  volume: Volume,
  work: Promise<T>,
): Promise<T | typeof SILENT> {
  while (!await endsWithin(work, SLOW_MS)) {
    // This query needs an answer from every node, and takes no lock.
    const answers = volume.openForWriting([ROOT_INO]);
    if (!await endsWithin(Promise.race([work, answers]), SILENT_MS)) return SILENT;
  }
  return await work;
}
