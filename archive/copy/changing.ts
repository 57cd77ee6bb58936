/**
 * Copies the files that never rest, such as logs and databases, once they have been without a copy for
 * `copy_within`. Such a copy serves a restore, with a warning, and never a release.
 */

import { Copies } from "../copies/copies.ts";
import type { Agent } from "../copies/destinations.ts";
import { failureOf } from "../copies/retries.ts";
import { type Subject, survey, type Tell } from "../copies/survey.ts";
import { awaitCommits } from "../state/barrier.ts";
import { millisecondsOf } from "../state/inodes.ts";
import { CHANGED, TO_COPY } from "../state/queues.ts";
import { currentStamp } from "../state/stamp.ts";
import { Copier } from "./copier.ts";

/** Call it after the files that have rested were copied. */
export async function copyChanging(agent: Agent, tell: Tell): Promise<void> {
  const { volume, clock, home, policy: { copyWithinMs, settleMs } } = agent, now = clock.now();
  if (copyWithinMs > now || await home.format() < 2) return;
  // One that rests is left to the next pass, which makes a better copy of it.
  const restsAfterMs = Math.max(settleMs, copyWithinMs / 2);
  const isChanging = ({ info, verdict }: Subject) =>
    verdict !== null && verdict.copies.length > 0 && currentStamp(info) === null &&
    info.offlineBlocks === 0 && clock.now() - millisecondsOf(info.ctime) < restsAfterMs &&
    (failureOf(info) === null || TO_COPY.timeOf(info) <= now);
  await using copier = new Copier(agent, tell);
  for await (const entries of CHANGED.walk(volume, now - copyWithinMs)) {
    const files = (await survey(agent, entries)).files.filter(isChanging);
    if (files.length === 0) continue;
    // A crash must not take a file back behind the version that its stamp names.
    if (!await awaitCommits(agent)) break;
    await copier.addChanging(files, await Copies.of(agent));
    if (copier.packs.areAllBlocked) break;
  }
  await copier.packs.finish();
}
