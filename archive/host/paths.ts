/**
 * Converts between the paths that users type and the archive's paths, which are relative to the
 * volume's root.
 */

import { basename, dirname, join, resolve } from "node:path";
import { isDirectory, isFile } from "../stored/state/inodes.ts";
import { isWithin } from "../transfer/history/paths.ts";
import type { Config } from "../base/policy/config.ts";
import { EISDIR, ENAMETOOLONG, EXDEV } from "../../format/errno.ts";
import { O_NOFOLLOW, O_PATH } from "../../format/linux.ts";
import { FsError } from "../../fs/io/errors.ts";
import { openFile } from "../../fs/live/file.ts";
import { coverOf, type MountEntry, mountTable } from "../../fs/sys/mount_table.ts";
import { exists, realPath, resolvePath } from "../../fs/sys/paths.ts";
import type { CommandContext } from "./context.ts";
import type { HostEnv } from "./env.ts";

/** Twice the names that fit into a path for a system call. */
const MOST_NAMES = 4096;
const SHOWN_CHARACTERS = 80;

export const shownPath = ({ config }: HostEnv, path: string): string => join(config.mount, path);

export const needsRecursive = (path: string): FsError =>
  new FsError(EISDIR, `${path} is a directory: add -r for the files below it`);

/**
 * Returns the inode numbers of `paths`. A path that fails is reported and skipped. `isList` says
 * that the paths come from a list, such as the output of `find`. Anything but a regular file is
 * then skipped silently, except that directories are included if `recursive` is set.
 */
export async function namedInodes(
  report: CommandContext,
  { volume }: HostEnv,
  paths: readonly string[],
  recursive: boolean,
  isList = false,
): Promise<number[]> {
  const inos = new Set<number>(), { device } = await volume.mount.stat();
  // Do not follow the symbolic links in a list. A link may have been listed for its own age or
  // owner, which says nothing about the file that it points to.
  const flags = O_PATH | (isList ? O_NOFOLLOW : 0);
  for (const path of paths) {
    await report.attempt(async () => {
      await using file = await openFile(path, { flags, blocking: true });
      const stat = await file.stat();
      if (stat.device !== device) throw outside(path, volume.mount.path);
      if (isList && !isFile(stat) && !(isDirectory(stat) && recursive)) return;
      if (isDirectory(stat) && !recursive) throw needsRecursive(path);
      if (isDirectory(stat) || isFile(stat)) inos.add(stat.ino);
      else report.note(`${path}: not a regular file, skipped`);
    });
  }
  return [...inos];
}

const outside = (path: string, mount: string): FsError =>
  new FsError(EXDEV, `'${path}' is not in the volume at ${mount}`);

/** The host's mounts, as far as they decide which paths lead into the volume. */
interface Mounts {
  /** The configured mount point, without symbolic links. */
  readonly mount: string;
  /** The volume's device, or undefined if the volume is not mounted there. */
  readonly device: string | undefined;
  /** The mounts that no other mount hides, the deepest first. */
  readonly visible: readonly MountEntry[];
}

/** Caches the mounts, because a list may have millions of paths. */
const knownMounts = new WeakMap<Config, Mounts>();

const mountsOf = (config: Config): Mounts =>
  knownMounts.getOrInsertComputed(config, () => {
    const mount = realPath(config.mount), table = mountTable();
    const own = table.findLast(({ target }) => target === mount);
    const visible = table.filter((entry) => coverOf(entry, table) === undefined)
      .sort((a, b) => b.target.length - a.target.length);
    return { mount, device: own?.root === "/" ? own.device : undefined, visible };
  });

/** Converts a path without symbolic links to a path from the volume's root. Null if it is outside. */
function fromRoot({ mount, device, visible }: Mounts, real: string): string | null {
  if (isWithin(real, mount)) return real.slice(mount.length + 1);
  const bound = visible.find(({ target }) => isWithin(real, target));
  if (bound === undefined || bound.device !== device) return null;
  return join(bound.root, real.slice(bound.target.length)).slice(1);
}

/**
 * Resolves the symbolic links in `path`, but only until the path enters the volume. The links in
 * the volume may have been different at a restore point.
 */
function resolvedOutside(mounts: Mounts, path: string): string {
  if (path === "/") return path;
  const parent = resolvedOutside(mounts, dirname(path));
  return fromRoot(mounts, parent) === null ? realPath(path) : join(parent, basename(path));
}

/** Returns `path` relative to the volume's root, or null if it is outside. */
function below(mounts: Mounts, path: string): string | null {
  if (path.split("/").length - 1 > MOST_NAMES) {
    const why = `the path has more than ${MOST_NAMES} names, which is the limit`;
    throw new FsError(ENAMETOOLONG, `${path.slice(0, SHOWN_CHARACTERS)}…: ${why}`);
  }
  return fromRoot(mounts, resolvedOutside(mounts, path));
}

/**
 * Returns `path`, which need not exist, relative to the volume's root. With `orFromRoot`, a
 * relative path that points outside the volume and does not exist there is resolved from the
 * volume's root instead.
 */
export function volumePath({ config }: HostEnv, path: string, { orFromRoot = true } = {}): string {
  const mounts = mountsOf(config), { mount } = mounts;
  const here = path.startsWith("/") ? "/" : resolvePath(".", "the working directory");
  const found = below(mounts, resolve(here, path)) ??
    (orFromRoot && !exists(path) ? below(mounts, resolve(mount, path)) : null);
  // Refuse the empty path, so that an unset variable in a script does not select everything.
  if (found === null || path === "") throw outside(path, config.mount);
  return found;
}

/**
 * Like `volumePath`, but works without the volume. A relative path that leads outside the volume is
 * always taken as relative to the root, even if a local file has that name.
 */
export function archivedPath(config: Config, path: string): string {
  const mounts = mountsOf(config), { mount } = mounts, here = realPath(".");
  const found = below(mounts, resolve(here, path)) ?? below(mounts, resolve(mount, path));
  if (found === null || path === "") throw outside(path, config.mount);
  return found;
}
