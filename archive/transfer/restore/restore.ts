/**
 * Restores files, trees or a whole volume. Files are created offline, and their data is staged on
 * demand.
 */

import { EINVAL, ENOENT } from "../../../format/errno.ts";
import { printable } from "../../../format/text.ts";
import { FsError } from "../../../fs/io/errors.ts";
import type { ArchiveEnv } from "../../base/env.ts";
import { locationsOf } from "../../stored/copies/listing.ts";
import type { Archive } from "../../stored/state/home.ts";
import { type PackRecord, PackRecords } from "../../stored/state/pack_records.ts";
import { hasPins } from "../../stored/state/pins.ts";
import { packsInUse } from "../../stored/state/stamp.ts";
import { foreignSources } from "./adopt.ts";
import { Builder } from "./builder.ts";
import { listingDigests, noteListings } from "./coverage.ts";
import { Recovery } from "./recovery.ts";
import { WholeRestore } from "./whole.ts";
import { inFlight } from "../../base/in_flight.ts";
import type { Inventory } from "../history/inventory.ts";
import type { KnownPack, KnownPacks } from "../history/known_packs.ts";
import { PackProtection } from "./pack_protection.ts";
import { normalized } from "../history/paths.ts";
import { JOINT, type RestorePlan } from "../restore_plan/plan.ts";
import { planPaths } from "../restore_plan/plan_paths.ts";
import { restoreQuotas } from "./quotas.ts";
import type { RestoreRequest, RestoreResult, TellRestoreEvent } from "../history/results.ts";
import { attach, findSources, learnTarget } from "../../stored/state/sources.ts";
import { checkShare, endShare, forgetShares } from "./shares.ts";
import { StagingDirectory } from "../inode_builder/staging_directory.ts";

const ONLY_ADDS = "the old volume has changed since the first restore, and a repeat only adds: " +
  "what was deleted or renamed there stays here too. For an exact copy, restore onto a new volume";

/**
 * Whether a pack was reclaimed, rather than lost or still stored. `isGone` alone cannot decide
 * that, because the last restore point may still contain the record of a reclaimed pack.
 */
function isReclaimedAmong(packs: KnownPacks, pack: KnownPack): boolean {
  if (pack.locations.length > 0) return false;
  if (pack.isGone) return true;
  if (!packs.isListComplete) return false;
  return !pack.isNamed ||
    packs.otherEditions(pack).some((other) =>
      other.locations.length > 0 && packs.isLater(other, pack)
    );
}

/** Removes the records of reclaimed packs, which a volume still has after it was rolled back. */
async function dropStaleRecords(archive: Archive, isReclaimed: (id: string) => boolean) {
  const records = new PackRecords(archive), stale: PackRecord[] = [];
  for await (const record of records.all()) if (isReclaimed(record.id)) stale.push(record);
  for (const record of stale) {
    if ((await Array.fromAsync(packsInUse(archive.volume, record.id))).length > 0) continue;
    // Look again: a running agent may have stored the pack since the targets were listed.
    const locations = await locationsOf(archive.targets.values(), record.id);
    if (locations.length === 0) await records.remove(record);
  }
}

/**
 * Writes the packs' records before any file is created, so that files can be staged and released at
 * once.
 */
async function prepare(
  archive: Archive,
  { history, packs }: Inventory,
  plan: RestorePlan,
  protection: PackProtection,
  isAll: boolean,
) {
  for (const [name, id] of history.targets) {
    if (archive.targets.has(name)) await learnTarget(archive.home, name, id);
  }
  const isReclaimed = (id: string) => isReclaimedAmong(packs, packs.get(id));
  if (isAll && packs.isListComplete) await dropStaleRecords(archive, isReclaimed);
  await protection.renew();
  const write = async (id: string) => {
    if (!protection.missed.has(id) && !packs.stranded.has(id)) await packs.writeRecord(archive, id);
  };
  await inFlight(8, plan.packs, write);
  // Also record the packs of earlier versions, so that they are verified and repaired like the
  // others.
  const isKept = (id: string) => !plan.packs.has(id) && packs.wasVerified(id) && !isReclaimed(id);
  if (isAll) await inFlight(8, packs.indexedIds().filter(isKept), write);
  return await StagingDirectory.open(archive);
}

function requireInPlan(plan: RestorePlan, first: readonly string[]): void {
  const unknown = first.find((path) => plan.typeAt(path) === null);
  if (unknown === undefined) return;
  const message = `${
    printable(unknown)
  }: it is not among what is restored, so it cannot come first`;
  throw new FsError(ENOENT, message);
}

/**
 * Runs a restore. It overwrites no file that users have created or changed, and can be run again at
 * any time.
 */
export async function restore(
  env: ArchiveEnv,
  request: RestoreRequest,
  listener: TellRestoreEvent,
): Promise<RestoreResult> {
  const paths = request.all ? [""] : (request.paths ?? []).map(normalized);
  if (paths.length === 0) throw new FsError(EINVAL, "name what to restore, or --all");
  const to = normalized(request.to ?? ""), isAll = paths.includes("") && to === "";
  const { share } = request, first = (request.first ?? []).map(normalized);
  if (share && !request.all) throw new FsError(EINVAL, "only a restore of everything has shares");
  if (share) checkShare(share);
  let problems = 0, hasFailed = false;
  const tell: TellRestoreEvent = (event) => {
    if (event.kind !== "restored" && event.kind !== "note") problems++;
    hasFailed ||= event.kind === "failed";
    listener(event);
  };

  using _lock = await env.spool.lock("restore");
  const sources = await findSources(env, request.from);
  const digests = await listingDigests(isAll ? sources.usable : []);
  const foreign = isAll ? await foreignSources(env, sources) : [];
  const recovery = isAll && request.all
    ? await Recovery.begin(env, request, foreign.length > 0)
    : null;
  const reading = { env, sources, tell, mayThaw: request.thaw === true && !request.dryRun };
  // Taking the whole volume back is the cure for an intrusion or a wrong `chmod -R`, so it must not
  // keep the rights that these have left.
  const planning = recovery === null ? request : { ...request, oldPermissions: true };
  using consulted = await planPaths(reading, paths, planning, recovery?.ownEras);
  const { inventory, result: { plan, pointTime } } = consulted;
  requireInPlan(plan, first);
  const division = share && JSON.stringify([plan.divide(share.of), share.of, to]);
  const amount = plan.amount(share?.nr ?? JOINT);
  env.monitor.expected = { ...amount };

  // With shares, do not check the number of restored paths against the plan. A node also creates
  // the hard links of its files that lie in other nodes' shares.
  const planned = share ? 0 : amount.files;
  const archive = request.dryRun || plan.typeAt("") === null ? null : await attach(env, sources);
  if (archive !== null && await noteListings(archive, foreign, digests)) {
    tell({ kind: "note", path: null, message: ONLY_ADDS });
  }
  const journal = await recovery?.openJournal(inventory) ?? null;
  const isNewVolume = isAll &&
    await archive?.home.get("partial") === true;
  const protection = archive && new PackProtection(archive, inventory.packs, plan.packs);
  const stagingDir = archive && await prepare(archive, inventory, plan, protection!, isAll);
  const builder = new Builder(env, {
    plan,
    inventory,
    journal,
    stagingDir,
    protection,
    paths,
    to,
    isNewVolume,
    tell,
  });
  await builder.run(share?.nr ?? JOINT, first);
  const prove = () => {
    const { settled, hasSkippedTree } = builder;
    return WholeRestore.from({
      inventory,
      digests,
      foreign,
      planned,
      settled,
      hasFailed,
      hasSkippedTree,
    });
  };
  const shares = archive && share && await endShare(archive.home, share, {
    plan: division!,
    isWhole: await prove() instanceof WholeRestore,
  });
  if (shares?.haveEnded) await builder.run(JOINT, first);
  if (shares?.unfinished) tell({ kind: "note", path: null, message: shares.unfinished });
  await protection?.finish(tell);
  await stagingDir?.sweep();
  // Set quotas last, or the files of a user who is over the limit would be refused.
  if (archive !== null && isNewVolume && (shares?.haveEnded ?? true)) {
    const count = await restoreQuotas(archive, inventory.history, journal, request.at);
    if (count > 0) tell({ kind: "note", path: null, message: `quotas set again: ${count}` });
    const pins = "pins are set again: after `adopt`, the agent stages their files";
    if (await hasPins(archive)) tell({ kind: "note", path: null, message: pins });
  }
  if (archive !== null && isAll) {
    const whole = await prove();
    if (whole instanceof WholeRestore) {
      if (shares?.areWhole ?? true) await whole.record(archive.home, isNewVolume);
    } else if (isNewVolume || journal !== null) tell({ kind: "note", path: null, message: whole });
  }
  if (archive !== null && request.all && (shares?.areWhole ?? true)) await forgetShares(archive);
  await archive?.volume.sync();
  const needsAdopt = (await foreignSources(env, sources)).length > 0;
  return {
    pointTime,
    ...builder.counts,
    unreadTargets: sources.unusable.map(({ target }) => target),
    problems,
    needsAdopt,
    ...shares && { awaitsShares: !shares.areWhole },
  };
}
