/**
 * Keeps `status` from waiting for a node that does not answer. Any call can wait for such a node's locks,
 * and work can also be long for good reasons. So slow work is given up only if the nodes, asked beside
 * it, do not all answer.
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

async function endsWithin(work: Promise<unknown>, ms: number): Promise<boolean> {
  const { promise: late, resolve } = Promise.withResolvers<false>();
  const timer = setTimeout(() => resolve(false), ms);
  return await Promise.race([work.then(() => true), late]).finally(() => clearTimeout(timer));
}

/** Opening the volume needs the lock of its root, and nobody can be asked before that. */
export const unlessLate = async <T>(opening: Promise<T>): Promise<T | typeof SILENT> =>
  await endsWithin(opening, OPENING_MS) ? opening : SILENT;

/** After `SILENT` the process must exit, since closing the volume would wait for the calls under way. */
export async function unlessSilent<T>(
  volume: Volume,
  work: Promise<T>,
): Promise<T | typeof SILENT> {
  while (!await endsWithin(work, SLOW_MS)) {
    // Every node has to answer this, and it takes no lock.
    const answers = volume.openForWriting([ROOT_INO]);
    if (!await endsWithin(Promise.race([work, answers]), SILENT_MS)) return SILENT;
  }
  return await work;
}
