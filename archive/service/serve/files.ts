/**
 * Reports the state of the files that a user names, for the HTTP server's calls `status` and
 * `archiveinfo`.
 *
 * Invariant: the user learns only about files that she may read, by paths that she could have found
 * herself.
 */

import { EACCES, EISDIR, ENOENT } from "../../../format/errno.ts";
import { FsError } from "../../../fs/io/errors.ts";
import type { InodeInfo } from "../../../fs/live/volume.ts";
import { statusOf } from "../status/status.ts";
import { batchesOf } from "../../stored/catalog/inode_set.ts";
import { Copies } from "../../stored/copies/copies.ts";
import { surveyFiles } from "../../stored/copies/survey.ts";
import { mayList, mayRead, pathError } from "../query/access.ts";
import type { AskedPath } from "../requests/api.ts";
import { resolvePaths } from "../query/paths.ts";
import { rightsOf } from "../../stored/state/rights.ts";
import { isDirectory, isFile } from "../../stored/state/inodes.ts";
import type { HttpCall } from "./call.ts";
import type { PathFailure, ShownFile } from "./protocol.ts";

export const BATCH = 1024;

interface ResolvedPath {
  readonly path: string;
  readonly found: InodeInfo | FsError;
}

/**
 * Returns why the path's state cannot be reported. Null for a file that the user may read and, with
 * `recursive`, for a directory that she may list.
 */
function failureOf(
  { viewer }: HttpCall,
  found: ResolvedPath["found"],
  recursive: boolean,
): string | null {
  if (found instanceof FsError) return found.message;
  if (isDirectory(found) && !recursive) return pathError(EISDIR).message;
  if (!isFile(found) && !isDirectory(found)) return "it is not a regular file";
  return (isFile(found) ? mayRead : mayList)(viewer, rightsOf(found))
    ? null
    : pathError(EACCES).message;
}

async function* shownFiles(
  call: HttpCall,
  named: readonly ResolvedPath[],
  recursive: boolean,
): AsyncIterable<ShownFile | PathFailure> {
  const { archive } = call.served, copies = await Copies.of(archive);
  const failures = named.map(({ found }) => failureOf(call, found, recursive));
  const allowed = named.filter((_, i) => failures[i] === null).map(({ found }) =>
    found as InodeInfo
  );
  const surveyed = new Map(
    (await surveyFiles(archive, allowed)).files.map((one) => [one.info, one]),
  );
  for (const [i, { path, found }] of named.entries()) {
    const error = failures[i], file = surveyed.get(found as InodeInfo);
    if (error !== null) yield { path, error };
    else if (file === undefined) yield* filesBelow(call, path, found as InodeInfo);
    else {
      const status = await statusOf(copies, file);
      const { ino, size, data, sha256, pieces, safety, copies: states } = status;
      yield { ino, path, size, data, sha256, pieces, safety, copies: states };
    }
  }
}

async function* filesBelow(call: HttpCall, path: string, dir: InodeInfo) {
  const { volume, home } = call.served.archive, prefix = path.replace(/\/*$/, path && "/");
  const matters = ({ found }: ResolvedPath) =>
    found instanceof FsError ? found.errno !== ENOENT : isFile(found) || isDirectory(found);
  try {
    for await (const all of volume.list(dir.ino)) {
      const entries = all.filter(({ ino }) => ino !== home.ino);
      const infos = await volume.describe(entries.map(({ ino }) => ino));
      const named = entries.map(({ name }, i) => ({ path: prefix + name, found: infos[i] }));
      yield* shownFiles(call, named.filter(matters), true);
    }
  } catch (e) {
    if (!(e instanceof FsError && e.errno === ENOENT)) throw e;
  }
}

/**
 * Yields the state of each path, in order. With `recursive`, a directory stands for the files below
 * it.
 */
export async function* statesOf(call: HttpCall, paths: readonly AskedPath[], recursive: boolean) {
  const { served: { archive, mount }, viewer } = call;
  for (const batch of batchesOf(paths, BATCH)) {
    const found = await resolvePaths(archive, viewer, mount, batch);
    const named = batch.map(({ path, shown = path }, i) => ({ path: shown, found: found[i] }));
    yield* shownFiles(call, named, recursive);
  }
}

export async function hasDirectory({ served, viewer }: HttpCall, paths: readonly AskedPath[]) {
  for (const batch of batchesOf(paths, BATCH)) {
    const all = await resolvePaths(served.archive, viewer, served.mount, batch);
    if (all.some((found) => !(found instanceof FsError) && isDirectory(found))) return true;
  }
  return false;
}
