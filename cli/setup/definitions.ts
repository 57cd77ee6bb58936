/**
 * Finds the volumes that this host is set up to mount, in the configuration files of the unit
 * scoutfs@ and in fstab. It also reads the state of a volume's cluster, for `scoutfs setup`.
 */

import type { KeyRecord } from "../../format/key_record.ts";
import type { FsError } from "../../fs/io/errors.ts";
import { openDevice } from "../../fs/sys/device.ts";
import { SystemRandom } from "../../fs/sys/clock.ts";
import { exists, realPath } from "../../fs/sys/paths.ts";
import { readSmallFile } from "../../fs/sys/small_file.ts";
import { readKeyRecord } from "../../fs/volume/key_record.ts";
import { openVolume } from "../../fs/volume/open.ts";
import { type Census, takeCensus } from "../../net/census.ts";
import { scoutfsEntries } from "../fsck/fstab.ts";
import { findDevices } from "../mount/by_uuid.ts";
import { sharedDisk } from "../mount/registration.ts";
import { type Found, mountsOfHost } from "../status/gather.ts";
import { refuseReadOnly } from "../terminal/devices.ts";
import { editedText } from "../terminal/edited.ts";

export const CONFIG_DIR = "/etc/scoutfs";
const FSTAB = "/etc/fstab";

export interface Definition {
  /** The path of the file that defines the volume. */
  readonly source: string;
  /** The systemd unit that mounts the volume, or null for a line of fstab. */
  readonly unit: string | null;
  readonly meta: string;
  readonly data: string;
  readonly mountpoint: string;
  readonly options: string;
}

/** Reads a hand-edited text file. Returns null if it does not exist. */
export function textOf(path: string): string | null {
  try {
    return editedText(readSmallFile(path));
  } catch (e) {
    if (e instanceof Deno.errors.NotFound) return null;
    throw e;
  }
}

export const confText = ({ meta, data, mountpoint, options }: Definition): string =>
  `METADATA=${meta}\nDATA=${data}\nMOUNTPOINT=${mountpoint}\nOPTIONS=${options}\n`;

function definitionIn(file: string): Definition {
  const source = `${CONFIG_DIR}/${file}`, text = (textOf(source) ?? "").replaceAll("\\\n", "");
  const values = new Map(
    text.matchAll(/^ *(\w+) *= *(["']?)(.*?)\2 *$/gm).map(([, name, , value]) => [name, value]),
  );
  const [meta, data, mountpoint, options] = ["METADATA", "DATA", "MOUNTPOINT", "OPTIONS"].map((
    name,
  ) => values.get(name) ?? "");
  return {
    source,
    unit: `scoutfs@${file.replace(/\.conf$/, "")}`,
    meta,
    data,
    mountpoint,
    options,
  };
}

export function definedVolumes(): Definition[] {
  const files = exists(CONFIG_DIR)
    ? Array.from(Deno.readDirSync(CONFIG_DIR), ({ name }) => name)
    : [];
  return [
    ...files.filter((file) => file.endsWith(".conf")).sort().map(definitionIn).filter((
      { mountpoint },
    ) => mountpoint !== ""),
    ...scoutfsEntries(textOf(FSTAB) ?? "").map((line) => ({ ...line, source: FSTAB, unit: null })),
  ];
}

/** Returns the volume's mount on this host, even if it is still waiting for the cluster. */
export const runningMount = ({ mountpoint }: Pick<Definition, "mountpoint">): Found | undefined =>
  mountsOfHost().find((m) => m.phase !== "dead" && m.mountpoint === realPath(mountpoint));

export interface Cluster extends Census {
  readonly fsid: bigint;
  /** The record of the volume's own key: null if it has none, and an error if that is unknown. */
  readonly keyRecord: KeyRecord | null | FsError;
}

/**
 * Reads the cluster's state from the devices. Throws FsError unless they belong to one volume and,
 * if `reserves` is set, are suitable for `fence=scsi`.
 */
export function clusterOn(named: Pick<Definition, "meta" | "data">, reserves: boolean): Cluster {
  using opened = new DisposableStack();
  const paths = findDevices(named.meta, named.data);
  const [meta, data] = [paths.meta, paths.data]
    .map((path) => opened.adopt(openDevice(path, { write: false }), (device) => device.close()));
  const { fsid } = openVolume(meta, data);
  refuseReadOnly(meta);
  if (reserves) [meta, data].forEach(sharedDisk);
  const keyRecord = readKeyRecord(meta, () => data, fsid);
  return { ...takeCensus(meta, fsid, new SystemRandom()), fsid, keyRecord };
}
