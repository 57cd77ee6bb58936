/**
 * Checks `status` against the bytes, whatever else it complains of: it admits to each offline file that
 * cannot be read, and no change without a copy is older than it says.
 */

import assert from "node:assert/strict";
import { archiveStatus } from "../../../../archive/service/status/status.ts";
import { type ArchiveVerdict, verdictOf } from "../../../../archive/service/status/verdict.ts";
import { Home, openArchive } from "../../../../archive/stored/state/home.ts";
import { originOf } from "../../../../archive/stored/state/origin.ts";
import { infoOf } from "../../model/volume.ts";
import { offlineBlocks } from "../../model/disk.ts";
import { Site } from "../../model/site.ts";
import type { Version } from "./versions.ts";
import { HOUR_MS, type World } from "./world.ts";

/** The reasons which say that `status` does not know all copies. */
const DOUBTS = ["target_went_back", "target_failing", "unchecked"];

/** A copy of the site in which nothing else happens, so that one moment is judged. */
function frozen({ site }: World): Site {
  const copy = new Site(Object.keys(site.places));
  Object.assign(copy, { now: site.now, policy: site.policy, disk: site.disk.snapshot() });
  const { capacity, isMetaFull, isOverQuota, locks, waiting } = site.disk;
  Object.assign(copy.disk, { capacity, isMetaFull, isOverQuota });
  for (const lock of locks) copy.disk.locks.add(lock);
  for (const ino of waiting) copy.disk.waiting.add(ino);
  for (const [name, { objects, fault, isCold, isTape }] of Object.entries(site.places)) {
    Object.assign(copy.places[name], { objects: new Map(objects), fault, isCold, isTape });
  }
  copy.sleep = (ms) => Promise.resolve(void (copy.now += ms));
  return copy;
}

/** Of the first change that has no copy. One whose copy was lost later has no such time. */
function uncopiedSince(version: Version | null): number {
  const isImported = version?.isNewInode && version.previous === null;
  return version === null || version.wasCopied || isImported
    ? Infinity
    : Math.min(version.time, version.isNewInode ? Infinity : uncopiedSince(version.previous));
}

function factsOf(world: World) {
  const holdings = world.seemingHoldings(), unreadable: string[] = [];
  const uncopied: { path: string; since: number }[] = [];
  let imported = 0;
  for (const [path, node] of world.files()) {
    const version = world.versions.of(node);
    if (originOf(infoOf(node)) !== null) imported++;
    else if (offlineBlocks(node) > 0) {
      const seeming = world.unseen.lostStamps.get(node) ?? node;
      if (!holdings.canStage(seeming, version)) unreadable.push(path);
    } else if (!holdings.has(version)) uncopied.push({ path, since: uncopiedSince(version) });
  }
  return { unreadable, uncopied, imported };
}

/** Null if the volume has no archive, so that `status` fails. */
export async function checkVerdict(world: World): Promise<ArchiveVerdict | null> {
  const site = frozen(world), env = site.env(), { unreadable, uncopied, imported } = factsOf(world);
  if (!await (await Home.find(env.volume))?.get("id")) return null;
  const status = await archiveStatus(await openArchive(env)), verdict = verdictOf(status);
  const reasons = verdict.reasons.map(({ id }) => id);
  world.count(`verdict ${verdict.level}`, reasons.join());
  if (unreadable.length > 0) world.count("verdict on unreadable files");
  assert.ok(imported === 0 || status.imports[0].neededFor, "a source that is needed can go");
  const doubt = reasons.find((id) => DOUBTS.includes(id));
  if (unreadable.length > status.offline.withoutCopy) {
    assert.ok(doubt, `status says ${reasons}, but ${unreadable} cannot be read`);
    world.count(`excused: ${doubt}`);
  }
  // Where a copy was lost, status tells of that, and the file enters the backlog later.
  const isLossTold = doubt !== undefined || reasons.includes("too_few_copies");
  for (const { path, since } of uncopied.filter(({ since }) => since < Infinity || !isLossTold)) {
    const { oldest } = status.backlog;
    assert.ok(
      oldest !== null,
      `status says ${reasons} and has no backlog, but ${path} has no copy`,
    );
    assert.ok(oldest <= since, `${path} has had no copy for longer than status says`);
    const limit = 2 * site.policy.settleMs + HOUR_MS;
    const isTold = status.time - since <= limit || reasons.includes("behind");
    assert.ok(isTold, `status says ${reasons}, but ${path} has long had no copy`);
    world.count("backlog compared");
  }
  return verdict;
}
