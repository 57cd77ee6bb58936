/**
 * Explains why a volume that this host is set up for is not mounted, for `scoutfs status` and
 * `scoutfs setup --check`. No device is read here, because a device may hang.
 */

import { ENOENT } from "../../format/errno.ts";
import { FsError } from "../../fs/io/errors.ts";
import { mountTable } from "../../fs/sys/mount_table.ts";
import { exists, realPath } from "../../fs/sys/paths.ts";
import { lastFailureAt } from "../mount/failure_note.ts";
import { definedVolumes, type Definition, runningMount } from "../setup/definitions.ts";
import { ask, isEnabled } from "../setup/systemd.ts";
import { devicePath } from "../terminal/device_tags.ts";
import { localDiskProblems } from "./local_disks.ts";

/**
 * Describes each device of the volume that this host does not see. A device that is named by
 * `UUID=` is not checked.
 */
const missingDevices = ({ meta, data }: Definition): string[] =>
  [meta, data].filter((name) => !name.startsWith("UUID=") && !exists(devicePath(name)))
    .map((name) => `the mount waits for the device ${name}: attach it, or correct its name`);

/**
 * Says which units systemd waits for, if it has yet to start `unit`. That happens when a host boots
 * without its network cable. `jobs` is the output of `systemctl list-jobs --no-legend`.
 */
export function awaitedUnits(unit: string, jobs: string): string[] {
  const rows = jobs.split("\n").map((line) => line.trim().split(/\s+/));
  const unitsIn = (wanted: string) =>
    rows.filter(([, , type, state]) => type === "start" && state === wanted).map(([, name]) =>
      name
    );
  if (!unitsIn("waiting").includes(`${unit}.service`)) return [];
  const others = unitsIn("running").filter((name) => !name.startsWith("scoutfs-wait@"));
  return [
    "the mount starts after the network and the filesystem that holds its mount point, and " +
    `systemd still waits for ${others.join(", ") || "those"}`,
  ];
}

export function whyNotMounted(volume: Definition): string[] {
  const missing = missingDevices(volume), failure = lastFailureAt(volume.mountpoint);
  const jobs = ask("systemctl", "list-jobs", "--no-legend", "--full").said;
  const causes = [
    ...volume.unit === null ? [] : awaitedUnits(volume.unit, jobs),
    ...missing.length > 0 || failure === undefined ? missing : [`its mount has failed: ${failure}`],
    ...localDiskProblems(),
  ];
  const { unit } = volume;
  if (causes.length > 0 || unit === null) return causes;
  const isStopped =
    ask("systemctl", "show", "--value", "-p", "ActiveState", unit).said === "inactive";
  return isStopped ? [`its unit is stopped: run \`systemctl start ${unit}\``] : [];
}

/**
 * Returns an error for each volume that this host mounts at boot, but that is not mounted. Only
 * root sees the mounts of such volumes, so other users get none.
 */
export function missingVolumes(): FsError[] {
  if (Deno.uid() !== 0) return [];
  const isMounted = (volume: Definition) =>
    runningMount(volume) !== undefined ||
    mountTable().some(({ target, type }) =>
      target === realPath(volume.mountpoint) && /scoutfs/.test(type)
    );
  const isWanted = ({ unit, options }: Definition) =>
    unit === null ? !/(^|,)(noauto|x-systemd\.automount)(,|$)/.test(options) : isEnabled(unit);
  return definedVolumes().filter((volume) => !isMounted(volume) && isWanted(volume)).map((volume) =>
    new FsError(
      ENOENT,
      [`${volume.mountpoint}: is not mounted, though ${volume.source} asks for it`]
        .concat(whyNotMounted(volume)).join("; "),
    )
  );
}
