/** Opens the catalog's index for `find --at`, `find --deleted`, `restore --deleted` and `compare`. */

import type { Archive } from "../../stored/state/home.ts";
import { findSources } from "../../stored/state/sources.ts";
import { consult, type InventoryResult } from "../../transfer/history/load.ts";
import type { RestoreEvent } from "../../transfer/history/results.ts";
import type { Viewer } from "./access.ts";

/**
 * Opens the catalog's index for a search. The search itself must run outside `consult`, which may
 * retry its callback, because results that were already sent cannot be taken back. `isWhole` is
 * false if a target or a restore point could not be read.
 */
export async function consultPast(
  archive: Archive,
  viewer: Viewer,
): Promise<InventoryResult<{ isWhole: boolean }>> {
  let hasProblem = false;
  const tell = ({ kind, message }: RestoreEvent) => {
    hasProblem ||= kind !== "note";
    // Log these messages only for root, because they can name any user's files.
    if (viewer.uid === 0) archive.monitor.log(message);
  };
  const reading = { env: archive, sources: await findSources(archive), tell, mayThaw: false };
  const consulted = await consult(reading, { replays: false }, () => Promise.resolve());
  const { lostEnd, points } = consulted.inventory.history;
  const isWhole = !hasProblem && lostEnd === null && points.damages().size === 0;
  return { ...consulted, result: { isWhole } };
}
