/**
 * Notes that a bucket's keys may not list unfinished uploads, so that `status` can name the
 * permission without a billed request of its own. The parts of such uploads cost money, but
 * endanger no data, so the note does not change the verdict.
 *
 * Invariant: only a new answer from the server changes the note. So an agent that was refused
 * yesterday does not overrule the `init` that follows a change of the keys.
 */

import type { Target } from "../../base/target.ts";
import type { Archive } from "./home.ts";

export const leavesUploads = async ({ home }: Archive, id: string): Promise<boolean> =>
  await home.get(`unswept.${id}`) === true;

/** Call this after preparing the target whose id is `id`, or storing a pack on it. */
export async function noteLeftUploads(archive: Archive, target: Target, id: string): Promise<void> {
  const isRefused = (target.raw ?? target).takeSweepRefusal?.();
  if (isRefused === undefined || isRefused === await leavesUploads(archive, id)) return;
  await archive.home.set(`unswept.${id}`, isRefused);
}
