/**
 * Decides whether a volume has all the files that a target holds. A finished `restore --all` stores
 * a checksum of each target's listing. `adopt` compares that checksum with the current listing,
 * because the former owner may have written more to the target since.
 *
 * The first `restore --all` also notes the checksum when it begins. A target that changes afterwards
 * shows that its owner is alive. Only a repeat that finishes makes up for such a change.
 */

import { createHash } from "node:crypto";
import { FsError } from "../../../fs/io/errors.ts";
import { unreadable } from "../../base/first_readable.ts";
import { POINTS } from "../../stored/catalog/documents.ts";
import type { Archive, Home } from "../../stored/state/home.ts";
import { hasWrittenLast } from "../../stored/state/ownership.ts";
import type { LabelledTarget } from "../../stored/state/sources.ts";

async function digestOf({ target }: LabelledTarget): Promise<string> {
  const hash = createHash("sha256");
  for (const folder of [POINTS.folder, "packs/"]) {
    for await (const key of target.list(folder)) hash.update(`${key}\n`);
  }
  return hash.digest("hex");
}

/**
 * Returns the checksum of each target's listing, by target id, leaving out targets that cannot be
 * listed. Call it before the catalog is read.
 */
export async function listingDigests(
  sources: readonly LabelledTarget[],
): Promise<Map<string, string>> {
  const digests = new Map<string, string>();
  for (const source of sources) {
    const digest = await digestOf(source).catch(unreadable);
    if (!(digest instanceof FsError)) digests.set(keyOf(source), digest);
  }
  return digests;
}

const keyOf = ({ target, labelling }: LabelledTarget): string =>
  labelling.label?.target ?? target.name;

/**
 * False if the target may have points or packs that this volume has neither written nor restored.
 */
export async function isCovered(archive: Archive, source: LabelledTarget): Promise<boolean> {
  if (await hasWrittenLast(archive, source.target, source.labelling)) return true;
  const restored = await archive.home.get(`restored.${keyOf(source)}`);
  return restored !== null && restored === await digestOf(source).catch(unreadable);
}

/**
 * Notes the `digests` of the `foreign` targets, for `hasChangedSinceRestore`. An earlier restore's
 * note stays, since this restore may yet be refused or interrupted. Returns whether one differs.
 */
export async function noteListings(
  { home }: Archive,
  foreign: readonly LabelledTarget[],
  digests: ReadonlyMap<string, string>,
): Promise<boolean> {
  let hasChanged = false;
  for (const key of foreign.map(keyOf)) {
    const seen = await home.get(`seen.${key}`), now = digests.get(key) ?? null;
    hasChanged ||= seen !== null && now !== null && seen !== now;
    if (seen === null) await home.set(`seen.${key}`, now);
  }
  return hasChanged;
}

/** Call it before the volume claims the target, since its own writes will change the listing. */
export async function forgetListing(home: Home, source: LabelledTarget): Promise<void> {
  const key = `seen.${keyOf(source)}` as const;
  if (await home.get(key) !== null) await home.set(key, null);
}

/** Whether the target's points or packs have changed since the first `restore --all` began. */
export async function hasChangedSinceRestore(home: Home, source: LabelledTarget): Promise<boolean> {
  const seen = await home.get(`seen.${keyOf(source)}`);
  if (seen === null) return false;
  const now = await digestOf(source).catch(unreadable);
  return !(now instanceof FsError) && now !== seen;
}
