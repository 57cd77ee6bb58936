/** What `restore --deleted` has to name, so that all that was deleted below a path comes back. */

import { requireMemory } from "../../base/memory.ts";
import { join, normalized, parentOf } from "../../transfer/history/paths.ts";
import type { LastState } from "../../transfer/history/results.ts";
import type { Archive } from "../../stored/state/home.ts";
import { ROOT } from "./access.ts";
import { deletedBelow } from "./deleted.ts";
import { consultPast } from "./past.ts";

/**
 * By path; directories come before what was in them. What went together with its directory is left out,
 * since a restore of the directory brings it.
 */
export async function deletedPaths(
  archive: Archive,
  paths: readonly string[],
  since: number,
): Promise<Map<string, LastState>> {
  using consulted = await consultPast(archive, ROOT);
  const { history } = consulted.inventory, states = new Map<string, LastState>();
  for (const path of paths.map(normalized)) {
    for (const { below, facts: { ino }, last } of deletedBelow(history, ROOT, { path, since })) {
      states.set(join(path, below), { point: last.id, ino });
      requireMemory(`/${path}`, states.size, "deleted files");
    }
  }
  const own = [...states].filter(([path, { point }]) =>
    states.get(parentOf(path))?.point !== point
  );
  return new Map(own.sort(([a], [b]) => a < b ? -1 : 1));
}
