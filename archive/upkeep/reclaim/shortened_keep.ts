/**
 * Keeps reclaiming from dropping history because `catalog.keep` was shortened by mistake, as by
 * `90m` for months. The keeper or a cron job applies the setting unwatched, and a merge cannot be
 * undone.
 *
 * Invariant: only `reclaim --shorten-keep` lowers the period that the volume has noted.
 */

import { keepMsIn } from "../../base/policy/portable.ts";
import { timeText } from "../../base/policy/times.ts";
import { CONFIGURATIONS } from "../../stored/state/configurations.ts";
import type { Archive } from "../../stored/state/home.ts";

/** Notes this configuration's `catalog.keep` as the one that the administrator wants. */
export async function acceptKeep({ home, policy: { catalog } }: Archive): Promise<void> {
  if (await home.get("reclaim.keep") !== catalog.keepMs) {
    await home.set("reclaim.keep", catalog.keepMs);
  }
}

/** Returns the longest `catalog.keep` among the configurations that the targets hold, or 0. */
async function longestStoredKeep({ policy, targets }: Archive): Promise<number> {
  let longest = 0;
  for (const target of policy.catalog.targets.map((name) => targets.get(name)!)) {
    for (const nr of await CONFIGURATIONS.numbers(target)) {
      const stored = await CONFIGURATIONS.find(target, nr);
      longest = Math.max(longest, (stored && keepMsIn(stored.text)) ?? 0);
    }
  }
  return longest;
}

/**
 * Returns the refusal if `catalog.keep` is shorter than the noted period, and otherwise null. A
 * volume that was recovered, or never had a keeper, has noted none, so the targets are asked.
 */
export async function shortenedKeep(archive: Archive): Promise<string | null> {
  const { home, policy: { catalog: { keepMs } }, clock, zone } = archive;
  if (keepMs >= (await home.get("reclaim.keep") ?? await longestStoredKeep(archive))) return null;
  const cut = timeText(clock.now() - keepMs, zone);
  return "catalog.keep was shortened, so nothing is reclaimed: set it back, or to give up the " +
    `restore points before ${cut}, run \`scoutfs archive reclaim --shorten-keep\` once`;
}
