/**
 * Makes a volume the owner of an archive's targets. The former owner can then only read the
 * targets.
 */

import { EBUSY } from "../../../format/errno.ts";
import { FsError } from "../../../fs/io/errors.ts";
import { unreadable } from "../../base/first_readable.ts";
import { POINTS } from "../../stored/catalog/documents.ts";
import type { ArchiveEnv } from "../../base/env.ts";
import { isTargetFailure } from "../../base/errors.ts";
import { trustClock } from "../../stored/state/clock.ts";
import { type Archive, Home } from "../../stored/state/home.ts";
import { claim, requireDistinct, requireOwnedByListing } from "../../stored/state/ownership.ts";
import { isRestoreDue, markUnread } from "../../stored/state/unread.ts";
import { forgetListing, hasChangedSinceRestore, isCovered } from "./coverage.ts";
import { endEra } from "./own_eras.ts";
import type { Adoption } from "../history/results.ts";
import {
  attach,
  findSources,
  formatOf,
  type LabelledTarget,
  type Sources,
} from "../../stored/state/sources.ts";

/**
 * Returns the usable targets that refuse this volume's writes, because another volume owns them.
 */
export async function foreignSources(env: ArchiveEnv, sources: Sources): Promise<LabelledTarget[]> {
  const home = await Home.find(env.volume), foreign: LabelledTarget[] = [];
  if (home === null) return [...sources.usable];
  for (const source of sources.usable) {
    await requireOwnedByListing({ ...env, home, id: sources.archive }, source.target).catch((e) => {
      if (isTargetFailure(unreadable(e), "foreign")) foreign.push(source);
    });
  }
  return foreign;
}

/**
 * Begins a new era. Its number is higher than that of every era known to the volume or to a usable
 * target, even if the clock is behind. The era's first restore point will be a base, which depends
 * on no earlier point.
 */
async function beginEra(env: ArchiveEnv, sources: Sources, isPartial: boolean): Promise<Archive> {
  const archive = await attach(env, sources);
  await archive.home.raiseFormat(formatOf(sources));
  if (isPartial) await archive.home.set("partial", true);
  let newest = (await archive.home.get("era"))!, lastActive = 0;
  for (const { target, labelling } of sources.usable) {
    const head = await POINTS.find(target, (await POINTS.numbers(target)).at(-1) ?? 0);
    newest = Math.max(newest, labelling.label?.era ?? 0, head?.era ?? 0);
    lastActive = Math.max(lastActive, head?.time ?? 0);
  }
  // Record the time of the last restore point as the last trusted time. This host's clock may be
  // wrong, and must not make old points expire.
  if (lastActive > 0) await trustClock(archive, lastActive);
  await endEra(archive);
  await archive.home.set("era", Math.max(newest + 1, env.clock.now()));
  return archive;
}

/**
 * Returns those of the `foreign` targets that may hold files which the volume lacks. The volume can
 * lack files because it is new, was rolled back, or did not know the target.
 */
async function uncovered(env: ArchiveEnv, id: string, foreign: readonly LabelledTarget[]) {
  const home = await Home.find(env.volume), found: LabelledTarget[] = [];
  for (const source of foreign) {
    if (home === null || !await isCovered({ ...env, home, id }, source)) found.push(source);
  }
  return found;
}

/** Throws if the owner of one of these targets has written to it since this volume's restore. */
async function requireSilentOwner(home: Home, sources: readonly LabelledTarget[]): Promise<void> {
  for (const source of sources) {
    if (!await hasChangedSinceRestore(home, source)) continue;
    throw new FsError(
      EBUSY,
      `target ${source.target.name} has changed since the restore began: the old volume seems to ` +
        "be in use, and `adopt` would end its copying. A drill needs no `adopt`. To replace that " +
        "volume, stop its agents and run `scoutfs archive restore --all` on a new volume. A repeat " +
        "on this one adds the new files, but does not delete, rename or close " +
        "anything. --force adopts without the changes",
    );
  }
}

/**
 * Adopts all usable targets. It can be run again for a target that was unreachable. Without `force`,
 * it adopts none if their owner shows signs of life.
 */
export async function adopt(
  env: ArchiveEnv,
  { dryRun = false, force = false }: { dryRun?: boolean; force?: boolean } = {},
): Promise<Adoption> {
  using _lock = await env.spool.lock("catalog");
  const sources = await findSources(env), names = new Map<string, string>();
  for (const { target, labelling: { label } } of sources.usable) {
    if (label !== null) requireDistinct(names, target, label.target);
  }
  const foreign = await foreignSources(env, sources), targets: Adoption["targets"][number][] = [];
  const unread = await uncovered(env, sources.archive, foreign), home = await Home.find(env.volume);
  if (home !== null && !force) await requireSilentOwner(home, unread);
  const needsRestore = home === null || unread.length > 0 || await isRestoreDue({ ...env, home });
  const archive = dryRun || foreign.length === 0
    ? null
    : await beginEra(env, sources, needsRestore);
  for (const source of sources.usable) {
    const { name } = source.target, { label } = source.labelling;
    if (!foreign.includes(source)) {
      targets.push({ name, outcome: "owned", message: `target ${name}: already this volume's` });
      continue;
    }
    try {
      if (archive !== null && label !== null && unread.includes(source)) {
        await markUnread(archive.home, label.target);
      }
      if (archive !== null) {
        await forgetListing(archive.home, source);
        await claim(archive, source.target, source.labelling);
      }
      const what = `${dryRun ? "would be " : ""}adopted${
        label ? ` from volume ${label.volume}` : ""
      }`;
      targets.push({ name, outcome: "adopted", message: `target ${name}: ${what}` });
    } catch (e) {
      targets.push({ name, outcome: "failed", message: unreadable(e).message });
    }
  }
  for (const { target: name, message } of sources.unusable) {
    targets.push({ name, outcome: "failed", message });
  }
  return { archive: sources.archive, needsRestore, targets };
}
