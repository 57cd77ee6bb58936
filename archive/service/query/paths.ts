/**
 * Finds the inodes for a user's paths, using only that user's permissions. Used by stage requests,
 * `compare` and the HTTP server, all of which run as root.
 *
 * Invariant: the user learns no more than the kernel would tell her. Paths outside the volume, or
 * in the archive's own directory, appear not to exist.
 */

import { ROOT_INO } from "../../../format/constants.ts";
import { EACCES, ELOOP, ENAMETOOLONG, ENOENT, ENOTDIR } from "../../../format/errno.ts";
import { bytesOfText } from "../../../format/text.ts";
import { FsError } from "../../../fs/io/errors.ts";
import type { InodeInfo } from "../../../fs/live/volume.ts";
import { maySearch, pathError, type Viewer } from "./access.ts";
import { rightsOf } from "../../stored/state/rights.ts";
import type { Archive } from "../../stored/state/home.ts";
import { describeOne, isDirectory } from "../../stored/state/inodes.ts";

export const MOST_PATH_BYTES = 4096;
const MOST_NAME_BYTES = 255, MOST_LINKS = 40;

interface GivenPath {
  /** Relative to the volume's root. */
  readonly path: string;
  /** If set, a symbolic link at the end of the path is not followed. */
  readonly isListed?: boolean | undefined;
}

/** The state of one path while it is being resolved. */
interface PathWalk {
  /** The inodes from the root down to the current position. */
  readonly line: InodeInfo[];
  /** The names that are still to be resolved, in reverse order. */
  readonly names: string[];
  readonly followsLast: boolean;
  links: number;
  failure?: FsError;
}

/**
 * Splits a path into names, in reverse order. Repeated `.` are merged, because each would cost a
 * permission check.
 */
const stackOf = (path: string): string[] =>
  path.split("/").filter(Boolean).filter((name, i, all) => name !== "." || all[i - 1] !== ".")
    .reverse();

function begin(root: InodeInfo, { path, isListed }: GivenPath): PathWalk {
  const names = stackOf(path.slice(0, MOST_PATH_BYTES));
  const walk: PathWalk = { line: [root], names, followsLast: !isListed, links: 0 };
  const isLong = (text: string, most: number) =>
    4 * text.length > most && bytesOfText(text).length > most;
  if (isLong(path, MOST_PATH_BYTES) || walk.names.some((name) => isLong(name, MOST_NAME_BYTES))) {
    walk.failure = pathError(ENAMETOOLONG);
  } else if (path.includes("\0")) walk.failure = pathError(ENOENT);
  return walk;
}

/**
 * Checks search permission, and resolves `.` and `..`, which need no call to the mount. Returns
 * whether a name remains to be looked up.
 */
function advance(walk: PathWalk, viewer: Viewer): boolean {
  const { line, names } = walk;
  while (walk.failure === undefined && names.length > 0) {
    const dir = line.at(-1)!, name = names.at(-1);
    if (!isDirectory(dir)) walk.failure = pathError(ENOTDIR);
    else if (!maySearch(viewer, rightsOf(dir))) walk.failure = pathError(EACCES);
    else if (name !== "." && name !== "..") return true;
    else if (names.pop() === ".") continue;
    else if (line.length === 1) walk.failure = pathError(ENOENT);
    else line.pop();
  }
  return false;
}

function enter(walk: PathWalk, found: InodeInfo | FsError, mount: string): void {
  const { line, names } = walk;
  names.pop();
  if (found instanceof FsError) return void (walk.failure = found);
  const { target } = found, top = mount.replace(/\/?$/, "/");
  if (target === null || (names.length === 0 && !walk.followsLast)) line.push(found);
  else if (++walk.links > MOST_LINKS) walk.failure = pathError(ELOOP);
  else if (!target.startsWith("/")) names.push(...stackOf(target));
  else if (!`${target}/`.startsWith(top)) walk.failure = pathError(ENOENT);
  else {
    line.length = 1;
    names.push(...stackOf(target.slice(top.length)));
  }
}

/**
 * Resolves all paths together, with two calls to the mount for each directory level. An absolute
 * symbolic link is followed only if it begins with `mount`. The caller must check whether the user
 * may read the resulting inode. Each result is a *line*: the inodes from the root down to that inode.
 */
export async function resolveLines(
  { volume, home }: Archive,
  viewer: Viewer,
  mount: string,
  paths: readonly GivenPath[],
): Promise<(InodeInfo[] | FsError)[]> {
  const root = await describeOne(volume, ROOT_INO), walks = paths.map((one) => begin(root, one));
  for (let open = walks; (open = open.filter((walk) => advance(walk, viewer))).length > 0;) {
    const groups = [
      ...Map.groupBy(open, ({ line, names }) => `${line.at(-1)!.ino}/${names.at(-1)}`).values(),
    ];
    const inos = await volume.lookupAll(
      groups.map(([{ line, names }]) => ({ parent: line.at(-1)!.ino, name: names.at(-1)! })),
    );
    const isFound = (ino: unknown): ino is number => typeof ino === "number" && ino !== home.ino;
    const infos = (await volume.describe(inos.filter(isFound))).values();
    inos.forEach((ino, i) => {
      const found = isFound(ino) ? infos.next().value! : ino;
      // A file can be deleted between the two calls. Report it as if it had never existed.
      const isGone = found instanceof FsError && found.errno === ENOENT;
      const result = typeof found === "object" && found !== null && !isGone
        ? found
        : pathError(ENOENT);
      for (const walk of groups[i]) enter(walk, result, mount);
    });
  }
  return walks.map(({ failure, line }) => failure ?? line);
}

/** Like `resolveLines`, but returns only the last inode of each line. */
export async function resolvePaths(
  ...args: Parameters<typeof resolveLines>
): Promise<(InodeInfo | FsError)[]> {
  return (await resolveLines(...args)).map((line) => line instanceof FsError ? line : line.at(-1)!);
}

export const withSingleSlashes = (path: string): string => path.replace(/\/{2,}/g, "/");
