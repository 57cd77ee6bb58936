/**
 * Finds the paths that `restore --deleted` must restore to bring back all files deleted below a
 * path.
 */

import { requireMemory } from "../../base/memory.ts";
import { join, normalized, parentOf } from "../../transfer/history/paths.ts";
import type { LastState } from "../../transfer/history/results.ts";
import type { Archive } from "../../stored/state/home.ts";
import { ROOT } from "./access.ts";
import { deletedBelow } from "./deleted.ts";
import { consultPast } from "./past_index.ts";

/**
 * Returns the last state of each deleted path, sorted so that directories precede their contents.
 * Omits a file that was deleted together with its directory, since restoring the directory restores
 * that file too.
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
