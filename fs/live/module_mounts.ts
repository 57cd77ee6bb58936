/**
 * The kernel module's mounts on this host, from the table of mounts and its control files in sysfs
 * (interfaces §4). No mount is asked anything: one without a server would not answer.
 */

import { readFile } from "../sys/host_record.ts";
import { mountAt, mountTable } from "../sys/mount_table.ts";
import { exists } from "../sys/paths.ts";

export const MODULE_ROOT = "/sys/fs/scoutfs";

export interface ModuleMount {
  /** f.FFFFFF.r.RRRRRR */
  readonly name: string;
  readonly fsid: string;
  readonly rid: string;
  /** As they were given at mounting. */
  readonly meta: string;
  readonly data: string;
  readonly mountpoint: string;
  /** MAJOR:MINOR of the data device, which is also that of the mounted filesystem. */
  readonly device: string;
  readonly controlDir: string;
}

/** Those that are in our mount namespace. One that is just being unmounted may be left out. */
export function moduleMounts(): ModuleMount[] {
  // First, since reading the table of mounts takes all of Deno's permissions.
  if (!exists(MODULE_ROOT)) return [];
  const entries = mountTable().filter(({ type }) => type === "scoutfs");
  if (entries.length === 0) return [];
  return [...Deno.readDirSync(MODULE_ROOT)].flatMap(({ name }) => {
    const controlDir = `${MODULE_ROOT}/${name}`;
    const [fsid, rid, device, meta] = [
      "fsid",
      "rid",
      "data_device_maj_min",
      "mount_options/metadev_path",
    ]
      .map((file) => readFile(`${controlDir}/${file}`));
    const places = entries.filter((entry) => entry.device === device);
    const place = places.find(({ root }) => root === "/") ?? places.at(0);
    if (fsid === null || rid === null || meta === null || place === undefined) return [];
    const { source: data, target: mountpoint } = place;
    return [{ name, fsid, rid, meta, data, mountpoint, device: place.device, controlDir }];
  });
}

/** The one that is on top at `path`, which is absolute and without symbolic links. */
export function moduleMountAt(path: string): ModuleMount | undefined {
  const device = mountAt(path)?.device;
  return moduleMounts().find((mount) => mount.device === device);
}
