/**
 * Brings an archive to the newest format. Nothing that is stored is rewritten.
 *
 * Invariant: every target has a label of the new format before the volume writes anything in it. An
 * older agent takes a stamp that it does not know for no stamp, and would reclaim that file's packs;
 * the label stops it.
 */

import { NEWEST_FORMAT } from "../../base/format.ts";
import { TargetError } from "../../base/errors.ts";
import { type Labelling, LABELS } from "../catalog/documents.ts";
import type { Archive } from "./home.ts";
import { requireOursOrEmpty } from "./ownership.ts";

export interface Upgrade {
  readonly from: number;
  readonly to: number;
  /** The names of the targets that got a new label, or would. */
  readonly labelled: readonly string[];
}

/** Can be repeated, after an interruption or for a target that comes back into the configuration. */
export async function upgrade(archive: Archive, { dryRun = false } = {}): Promise<Upgrade> {
  const { home, targets, volume } = archive, from = await home.format();
  const outdated = new Map<string, Labelling>();
  // All are looked at first: one that is away must not leave the others refusing older agents.
  for (const [name, target] of targets) {
    const found = await requireOursOrEmpty(archive, target);
    if (found.label === null) {
      const advice = "is it mounted? If it is new, run `scoutfs archive init`";
      throw new TargetError(name, "foreign", `it has no label: ${advice}`);
    }
    if (found.label.format < NEWEST_FORMAT) outdated.set(name, found);
  }
  const result = { from, to: NEWEST_FORMAT, labelled: [...outdated.keys()] };
  if (dryRun) return result;
  for (const [name, { nr, label }] of outdated) {
    await LABELS.store(targets.get(name)!, nr + 1, { ...label!, format: NEWEST_FORMAT });
  }
  await home.raiseFormat(NEWEST_FORMAT);
  await volume.sync();
  return result;
}
