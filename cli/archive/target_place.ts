/**
 * Checks where a new directory target would lie, for `archive init` and `setup --archive`. The
 * target must outlive the host's next reboot and its system disk, because it holds the only copies
 * of released files.
 */

import { basename, dirname, relative, resolve } from "node:path";
import { realPathsOf } from "../../archive/host/places.ts";
import { textOfBytes } from "../../format/text.ts";
import { type MountEntry, mountTable } from "../../fs/sys/mount_table.ts";
import { exists, realPath, runtimePath } from "../../fs/sys/paths.ts";
import { fstabLines } from "../fsck/fstab.ts";
import { editedText } from "../terminal/edited.ts";

const FSTAB = "/etc/fstab";
const IN_MEMORY = ["tmpfs", "ramfs", "devtmpfs"];
const RAM_DISK = /^\/dev\/z?ram\d+$/;

export const liesIn = (path: string, folder: string): boolean =>
  `${path}/`.startsWith(`${folder.replace(/\/+$/, "")}/`);

/** Resolves the symbolic links in an absolute path whose last components may not exist yet. */
export function resolved(path: string): string {
  const parent = dirname(path);
  if (exists(path) || parent === path) return realPath(path);
  return resolved(parent).replace(/\/$/, "") + path.slice(parent.replace(/\/$/, "").length);
}

/**
 * Returns why a target cannot be created in `directory`, if fstab has a filesystem above it that is
 * not mounted. Mounting that filesystem would hide the target. Returns null otherwise.
 */
export function whyHiddenLater(directory: string): string | null {
  if (!exists(FSTAB)) return null;
  const mounted = new Set(mountTable().map(({ target }) => target));
  // Look at the target itself only if some filesystem is missing, since its server may hang.
  const missing = fstabLines(editedText(Deno.readFileSync(FSTAB)))
    .map(({ mountpoint }) => mountpoint)
    .filter((point) => point.startsWith("/") && !mounted.has(point))
    .map(resolved)
    .find((point) => !mounted.has(point) && liesIn(resolved(directory), point));
  if (missing === undefined || exists(`${directory}/labels`)) return null;
  return `${FSTAB} has a filesystem at ${missing}, but it is not mounted: mount it first`;
}

/** Returns the mount that holds `real`, a path without symbolic links. */
const mountWith = (real: string): MountEntry | undefined =>
  mountTable().filter(({ target }) => liesIn(real, target))
    .sort((a, b) => a.target.length - b.target.length).at(-1);

const filesystemOf = (directory: string) => mountWith(resolved(directory));

const isRamDisk = (device: string): boolean =>
  device.startsWith("/") && exists(device) && RAM_DISK.test(realPath(device));

/** Returns the image file that `device` is, or that backs it as a loop device, or null. */
function imageOf(device: string): string | null {
  if (!device.startsWith("/") || !exists(device)) return null;
  const real = realPath(device), backing = `/sys/block/${basename(real)}/loop/backing_file`;
  const image = exists(backing) ? textOfBytes(Deno.readFileSync(backing)).slice(0, -1) : real;
  return exists(image) && Deno.statSync(runtimePath(image)).isFile ? image : null;
}

/** Whether a mounted filesystem, or the devices and files that hold it, end up in memory. */
function isKeptInMemory(mount: MountEntry | undefined): boolean {
  if (mount === undefined) return false;
  if (IN_MEMORY.includes(mount.type) || isRamDisk(mount.source)) return true;
  const image = imageOf(mount.source);
  if (image === null) return false;
  const below = mountWith(image);
  // An image can lie under the very mount point of its own filesystem.
  return below?.device !== mount.device && isKeptInMemory(below);
}

export const isInMemory = (directory: string): boolean => isKeptInMemory(filesystemOf(directory));

/**
 * Returns the name of a target that a reboot would empty, or null. That is harmless only if the
 * volume at `mountpoint` is lost with it, as in a trial.
 */
export async function lostAtReboot(directories: Map<string, string>, mountpoint: string) {
  const places = await realPathsOf(directories);
  const [name] = places.find(([, real]) => isKeptInMemory(mountWith(real))) ?? [];
  return name === undefined || isInMemory(mountpoint) ? null : name;
}

/** Whether a volume's data device lies in memory, or in an image file on the system disk. */
function isTrial(device: string): boolean {
  const image = imageOf(device), below = image === null ? undefined : mountWith(image);
  if (below === undefined) return isRamDisk(device);
  return below.device === mountWith("/")?.device || isKeptInMemory(below);
}

/**
 * Returns why these directories, given by their real paths, must not hold all copies of a file
 * unasked, or null. A file server that is not mounted also looks like the system disk. Directories
 * that all have labels are accepted, because the site is using them.
 */
export function whyLostWithHost(places: readonly string[], dataDevice: string): string | null {
  if (!places.every((real) => mountWith(real)?.target === "/")) return null;
  if (places.every((real) => exists(`${real}/labels`)) || isTrial(dataDevice)) return null;
  return "released files would have their only copy on this host's system disk: mount the " +
    "filesystem that belongs there, choose another place, or accept that with --system-disk";
}

/** Returns the source of the mount at `mountpoint`, which for a volume is its data device. */
export const deviceAt = (mountpoint: string): string => filesystemOf(mountpoint)?.source ?? "";

/**
 * Returns the names of two targets of which one lies in the other, or null. Unlike `parseConfig`,
 * this sees through symbolic links and second mounts. Targets that both have labels already are
 * accepted, because the site is using them.
 */
export async function overlapAmong(directories: Map<string, string>) {
  const places = (await realPathsOf(directories)).flatMap(([name, real]) => {
    const mount = mountWith(real);
    if (mount === undefined) return [];
    // Two exports of one NFS server can have the same device number, so compare the sources too.
    const filesystem = `${mount.device} ${mount.source}`;
    return [{ name, real, filesystem, path: resolve(mount.root, relative(mount.target, real)) }];
  });
  for (const inner of places) {
    for (const outer of places) {
      if (inner === outer || inner.filesystem !== outer.filesystem) continue;
      if (!liesIn(inner.path, outer.path)) continue;
      if (![inner, outer].every(({ real }) => exists(`${real}/labels`))) {
        return { inner: inner.name, outer: outer.name };
      }
    }
  }
  return null;
}
