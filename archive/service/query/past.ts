/**
 * Implements `find --at`, which searches a restore point by using the catalog's index. A user sees
 * only what the directories' permissions at that time allowed her to see, and still allow (today.ts).
 */

import { ROOT_INO } from "../../../format/constants.ts";
import { EACCES, ENOENT } from "../../../format/errno.ts";
import { FsError } from "../../../fs/io/errors.ts";
import { ACCESS_ACL, type InodeRecord, timeOf } from "../../stored/catalog/record.ts";
import { isUnfinished } from "../../stored/index/inodes.ts";
import type { History, Point } from "../../transfer/history/history.ts";
import { join, nameOf, namesOf } from "../../transfer/history/paths.ts";
import { latestUpTo } from "../../transfer/history/timeline.ts";
import { isInHome } from "../../stored/state/home.ts";
import { isDirectory, isFile } from "../../stored/state/inodes.ts";
import { aclText } from "../../stored/state/rights.ts";
import { newestStamp } from "../../stored/state/stamp.ts";
import { bounded, boundedTime, type InodeFacts, packsText } from "../../stored/tree/entry.ts";
import { mayList, maySearch, pathError, type Viewer } from "./access.ts";
import type { Matcher } from "./matcher.ts";
import type { Today } from "./today.ts";
import { descend } from "./walk.ts";

/**
 * Converts a catalog record into the fields that `find` tests. `offline` is always 0, because the
 * catalog does not record which files were offline.
 */
export function factsOf(record: InodeRecord): InodeFacts {
  const { ino, mode, uid, gid, size, project = "0" } = record, xattrs = new Map(record.xattrs);
  const stamp = newestStamp(xattrs), isCopied = `${stamp?.dataVersion}` === record.version;
  const [atime, mtime, ctime] = [record.atime, record.mtime, record.ctime]
    .map((time) => boundedTime(timeOf(time)));
  return {
    ...{ ino, mode, uid, gid, project, size: bounded(size), atime, mtime, ctime, offline: 0 },
    acl: isDirectory(record) ? aclText(xattrs.get(ACCESS_ACL)) : "",
    uncopied: Number(isFile(record) && size > 0 && !isCopied),
    packs: packsText(stamp?.pieces),
  };
}

/**
 * Looks a path up in a restore point, with the permissions of that time and of today. Also fails if the path
 * names a directory that the user could not list.
 */
async function recordOfPath(
  history: History,
  viewer: Viewer,
  today: Today,
  point: Point,
  path: string,
): Promise<InodeRecord> {
  let record = history.recordAt(point, ROOT_INO), at = "";
  for (const name of namesOf(path)) {
    if (record === null) break;
    const isClosed = isDirectory(record) && !await today.admits(point, record.ino, "search");
    if (isClosed || !maySearch(viewer, factsOf(record))) throw pathError(EACCES);
    const found = history.recordOfPath(point, at = join(at, name));
    record = found?.isFormer === false ? found.record : null;
  }
  if (record === null) throw new FsError(ENOENT, "it is not in the restore point of that time");
  if (!isDirectory(record)) return record;
  if (mayList(viewer, factsOf(record)) && await today.admits(point, record.ino, "list")) {
    return record;
  }
  throw pathError(EACCES);
}

/** Searches the last complete restore point up to the time `at`, and returns that point's time. */
export async function findAt(
  history: History,
  viewer: Viewer,
  today: Today,
  { path, at }: { path: string; at: number },
  matcher: Matcher,
): Promise<number> {
  const point = latestUpTo(history.points.from().filter(({ partial }) => !partial), at);
  if (point === undefined) throw new FsError(ENOENT, "no restore point is as old as that");
  const start = await recordOfPath(history, viewer, today, point, path);
  await descend<[string, InodeRecord]>(["", start], async ([below, record]) => {
    const facts = factsOf(record);
    if (matcher.passes(nameOf(below || path), facts)) await matcher.add(below, facts);
    if (!isDirectory(record) || !mayList(viewer, facts)) return [];
    if (!await today.admits(point, record.ino, "list")) return [];
    return history.children(point, record.ino)
      .filter(([name, child]) => !isUnfinished(child) && !isInHome(join(join(path, below), name)))
      .map(([name, child]) => [join(below, name), child]);
  });
  return point.time;
}
