/**
 * Keeps the keeper from dropping history because `catalog.keep` was shortened by mistake, as by
 * `90m` for months. A reload applies the setting within seconds, and a merge cannot be undone.
 *
 * Invariant: the keeper only raises the period that the volume has noted. Only the command `reclaim`
 * lowers it.
 */

import { type Problem, problem } from "../../base/job_result.ts";
import { timeText } from "../../base/policy/times.ts";
import type { Archive } from "../../stored/state/home.ts";

/** Notes this configuration's `catalog.keep` as the one that the administrator wants. */
export async function acceptKeep({ home, policy: { catalog } }: Archive): Promise<void> {
  if (await home.get("reclaim.keep") !== catalog.keepMs) {
    await home.set("reclaim.keep", catalog.keepMs);
  }
}

/** Returns a problem if `catalog.keep` is shorter than the noted period, and otherwise notes it. */
export async function shortenedKeep(archive: Archive): Promise<Problem | null> {
  const { home, policy: { catalog: { keepMs } }, clock, zone } = archive;
  if (keepMs >= (await home.get("reclaim.keep") ?? 0)) return await acceptKeep(archive), null;
  const text = "catalog.keep was shortened, so nothing is reclaimed: to give up the restore " +
    `points before ${timeText(clock.now() - keepMs, zone)}, run \`scoutfs archive reclaim\` once`;
  return problem("catalog.keep", "catalog", text);
}
