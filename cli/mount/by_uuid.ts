/**
 * Devices that are named `UUID=`. Both devices of a volume have the same one, so that udev's one link
 * for it cannot do: the super blocks of this host's block devices are read.
 */

import { EINVAL } from "../../format/errno.ts";
import { FsError } from "../../fs/io/errors.ts";
import { openDevice } from "../../fs/sys/device.ts";
import { exists, realPath } from "../../fs/sys/paths.ts";
import { formatUuid, readSuperBlock } from "../../fs/volume/open.ts";
import { devicePath } from "../terminal/device_tags.ts";

const BLOCK = "/sys/class/block";

/** The paths of two devices, each named by a path or a tag. Throws FsError where a UUID is ambiguous. */
export function findDevices(
  metaSpec: string,
  dataSpec: string,
  candidates = blockDevices,
): { meta: string; data: string } {
  const find = (spec: string, isMeta: boolean): string => {
    const uuid = /^UUID="?([^"]*)"?$/.exec(spec)?.[1]?.toLowerCase();
    const found = uuid === undefined
      ? []
      : candidates().filter((path) => holds(path, uuid, isMeta));
    if (found.length <= 1) return found[0] ?? devicePath(spec);
    // A snapshot beside its original: to take either could mix the two.
    throw new FsError(
      EINVAL,
      `${spec}: both ${found[0]} and ${found[1]} have it: name one by its path`,
    );
  };
  const meta = find(metaSpec, true), data = find(dataSpec, false);
  // mount(8) resolves the first field of fstab itself, to either of the two.
  return { meta, data: realPath(data) === realPath(meta) ? find(metaSpec, false) : data };
}

function holds(path: string, uuid: string, isMeta: boolean): boolean {
  try {
    const device = openDevice(path, { write: false });
    try {
      const found = readSuperBlock(device);
      return formatUuid(found.uuid) === uuid && found.isMetaDev === isMeta;
    } finally {
      device.close();
    }
  } catch (e) {
    if (e instanceof FsError) return false; // Empty, not ours to read, or something else.
    throw e;
  }
}

/** Without those that are part of another, as the paths of a multipath device are. */
function blockDevices(): string[] {
  const names = (dir: string) => exists(dir) ? [...Deno.readDirSync(dir)].map((e) => e.name) : [];
  return names(BLOCK).filter((name) => names(`${BLOCK}/${name}/holders`).length === 0)
    .map((name) => `/dev/${name.replaceAll("!", "/")}`);
}
