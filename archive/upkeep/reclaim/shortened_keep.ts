/**
 * Keeps reclaiming from dropping history because `catalog.keep` was shortened by mistake, as by
 * `90m` for months. The keeper or a cron job applies the setting unwatched, and a merge cannot be
 * undone.
 *
 * Invariant: only `reclaim --shorten-keep` lowers the period that the volume has noted.
 */

import { keepMsIn } from "../../base/policy/portable.ts";
import { timeText } from "../../base/policy/times.ts";
import { DAY_MS } from "../../base/policy/units.ts";
import { CONFIGURATIONS } from "../../stored/state/configurations.ts";
import type { Archive } from "../../stored/state/home.ts";
import { requireOwned } from "../../stored/state/ownership.ts";

/** Notes this configuration's `catalog.keep` as the one that the administrator wants. */
export async function acceptKeep({ home, policy: { catalog } }: Archive): Promise<void> {
  if (await home.get("reclaim.keep") !== catalog.keepMs) {
    await home.set("reclaim.keep", catalog.keepMs);
  }
  if (await home.get("reclaim.keep.accepted") === null) {
    await home.set("reclaim.keep.accepted", true);
  }
}

/** Raises the noted period to this configuration's. It contacts no target, and accepts nothing. */
export async function noteLongerKeep({ home, policy: { catalog } }: Archive): Promise<void> {
  if (catalog.keepMs > (await home.get("reclaim.keep") ?? 0)) {
    await home.set("reclaim.keep", catalog.keepMs);
  }
}

/** Returns the longest `catalog.keep` among the configurations that the targets hold, or 0. */
async function longestStoredKeep(archive: Archive): Promise<number> {
  let longest = 0;
  for (const name of archive.policy.catalog.targets) {
    // A directory that is not mounted would list no configuration.
    await requireOwned(archive, name);
    const target = archive.targets.get(name)!;
    for (const nr of await CONFIGURATIONS.numbers(target)) {
      const stored = await CONFIGURATIONS.find(target, nr);
      longest = Math.max(longest, (stored && keepMsIn(stored.text)) ?? 0);
    }
  }
  return longest;
}

/**
 * Returns the refusal if `catalog.keep` is shorter than the noted period, and otherwise null. A
 * volume that was recovered, or had no keeper, can have missed a longer period. So the targets are
 * asked too, until a period has been accepted.
 */
export async function shortenedKeep(archive: Archive): Promise<string | null> {
  const { home, policy: { catalog: { keepMs } }, clock, zone } = archive;
  const stored = await home.get("reclaim.keep.accepted") ? 0 : await longestStoredKeep(archive);
  const before = Math.max(await home.get("reclaim.keep") ?? 0, stored);
  if (keepMs >= before) return null;
  const cut = timeText(clock.now() - keepMs, zone), days = Math.ceil(before / DAY_MS);
  return `catalog.keep was shortened from ${days}d, so nothing is reclaimed: set it back, or to give ` +
    `up the restore points before ${cut}, run \`scoutfs archive reclaim --shorten-keep\` once`;
}
