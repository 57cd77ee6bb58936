/**
 * Narrows the directories and files of a plan by their barriers (history/barriers.ts), so that a
 * restore or an export from an old point does not open what was closed afterwards. plan_paths.ts
 * calls it when the plan is complete.
 *
 * Invariants:
 * - An inode keeps its archived rights unless they let in somebody whom a barrier keeps out. So
 *   below a directory that has been narrowed, the others usually stay as they were.
 * - For a file only reading counts, and only its group and others lose rights.
 */

import { ACCESS_ACL, type InodeRecord } from "../../stored/catalog/record.ts";
import {
  exposureOf,
  isOpenToAll,
  type Line,
  narrowed,
  narrowedFile,
} from "../../stored/state/exposure.ts";
import { isFile } from "../../stored/state/inodes.ts";
import { rightsOf } from "../../stored/state/rights.ts";
import { Barriers, type DirectoryBarriers, type LastState } from "../history/barriers.ts";
import type { History } from "../history/history.ts";
import { namesOf } from "../history/paths.ts";
import type { RestorePlan } from "./plan.ts";
import type { PlanOptions } from "./planner.ts";

const isClosed = ({ rights }: LastState): boolean => rights !== null && !isOpenToAll(rights);

function withRightsOf(dir: InodeRecord, { mode, uid, gid, xattrs }: InodeRecord): InodeRecord {
  const others = dir.xattrs.filter(([name]) => name !== ACCESS_ACL);
  const acl = xattrs.filter(([name]) => name === ACCESS_ACL);
  return { ...dir, mode, uid, gid, xattrs: [...others, ...acl] };
}

/** Returns `dir` itself if it exposes nothing. `line` holds the planned directories above it. */
function behind({ own, above }: DirectoryBarriers, dir: InodeRecord, line: Line): InodeRecord {
  for (const { record: later } of own) {
    const source = [rightsOf(later)];
    if (exposureOf(source, [rightsOf(dir)]) === null) continue;
    // Prefer the later rights to narrower ones, which the directory in the volume would not meet.
    // But give nothing to a stranger who has only taken the name. A restore keeps the crtime.
    const isHeir = later.uid === dir.uid || `${later.crtime}` === `${dir.crtime}`;
    dir = isHeir
      ? narrowed(withRightsOf(dir, later), [rightsOf(dir)], [])
      : narrowed(dir, source, []);
  }
  return narrowed(dir, [...above.map(({ record }) => rightsOf(record)), rightsOf(dir)], line);
}

/** Leaves out the directories without a record, since an existing one of those is not checked. */
function lineAbove(plan: RestorePlan, path: string): Line {
  if (path === "") return [];
  const names = namesOf(path);
  const between = names.slice(1).flatMap((_, i) =>
    plan.itemAt(names.slice(0, i + 1).join("/")) ?? []
  );
  return [...plan.rootLine, ...between.map(({ record }) => rightsOf(record))];
}

/** Returns `file` itself if it exposes nothing. `line` gives the planned directories above it. */
function fileBehind(
  history: History,
  barriers: Barriers,
  era: number,
  file: InodeRecord,
  line: () => Line,
): InodeRecord {
  if (!isFile(file) || (file.mode & 0o044) === 0) return file;
  const last = history.recordsOf(era, file.ino).at(-1);
  // A file from a manifest can be newer than all that the points have under its number.
  const isLater = `${last?.crtime}` === `${file.crtime}` &&
    BigInt(last!.version) >= BigInt(file.version);
  if (!isLater) return file;
  if (!history.isInSomePoint(era, file.ino)) return narrowedFile(file, [rightsOf(last!)], []);
  const parents = new Set(file.links.map(([parent]) => parent));
  for (const state of barriers.lastStatesOf(history.points.eras.get(era)!.last, file.ino)) {
    const { point, record, rights, parent } = state;
    if (rights !== null) file = narrowedFile(file, [rights], []);
    // The directory that it was in has been narrowed already.
    const hasStayed = point.era === era && record.links.some(([dir]) => parents.has(dir));
    if (hasStayed || parent === null) continue;
    const { own, above } = barriers.of(parent.point, parent.ino);
    const closed = [...above, ...own].filter(isClosed).map(({ record }) => rightsOf(record));
    if (closed.length > 0) file = narrowedFile(file, [...closed, rightsOf(file)], line());
  }
  return file;
}

/**
 * Narrows the plan, and tells of that in one note. With `keepsRights`, it only tells which
 * directories are opened again.
 */
export async function closeAsLater(options: PlanOptions, keepsRights: boolean): Promise<void> {
  const { inventory: { history }, plan, tell, pause } = options, barriers = new Barriers(history);
  let count = 0, first: string | undefined, last: string | undefined;
  for (const { path, era, ino } of plan.origins()) {
    await pause();
    const all = barriers.of(history.points.eras.get(era)!.last, ino);
    const closed = { own: all.own.filter(isClosed), above: all.above.filter(isClosed) };
    if (closed.own.length + closed.above.length === 0) continue;
    const item = plan.itemAt(path);
    if (item === null) {
      for (const { record } of keepsRights ? [] : closed.own) plan.addRootBarrier(record);
      continue;
    }
    const record = behind(closed, item.record, lineAbove(plan, path));
    if (record === item.record) continue;
    if (!keepsRights) plan.setRecord(path, record);
    if (path !== last) count++;
    first ??= path;
    last = path;
  }
  for (const { path, era } of keepsRights ? [] : plan.filePaths()) {
    await pause();
    const file = plan.itemAt(path)!.record;
    const record = fileBehind(history, barriers, era, file, () => lineAbove(plan, path));
    if (record === file) continue;
    plan.setFileRecord(path, record);
    count++;
    first ??= path;
  }
  if (first === undefined) return;
  const kinds = keepsRights ? "directories" : "paths";
  const which = count === 1 ? "it was" : `it is the first of ${count} ${kinds} that were`;
  const outcome = keepsRights
    ? "what is newly written has the old rights, and so is open again"
    : "what is written is closed as far. --old-permissions leaves it open in a new destination";
  tell({ kind: "note", path: first, message: `${which} closed later: ${outcome}` });
}
