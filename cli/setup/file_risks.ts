/** Finds risks that `scoutfs setup` reports: unstable device names, and exposed password files. */

import { exists, realPath } from "../../fs/sys/paths.ts";
import { fenceFilesOf } from "../fenced/host_table.ts";

/** The kernel numbers these devices in the order in which it finds them. */
const NUMBERED = /^\/dev\/((sd|vd|xvd)[a-z]+\d*|nvme\d\w+|dm-\d+)$/;

/**
 * Returns a name of the device that a reboot does not change: its link in `byId`, or `device` itself
 * if that is not numbered or has no link. Links with characters that udev has escaped are passed
 * over, because a unit's configuration cannot hold them.
 */
export function lastingName(device: string, byId = "/dev/disk/by-id", resolve = realPath): string {
  if (!NUMBERED.test(device) || !exists(byId)) return device;
  return Array.from(Deno.readDirSync(byId), ({ name }) => name)
    .filter((name) => /^[\w.:+=@#-]+$/.test(name)).sort().map((name) => `${byId}/${name}`)
    .findLast((link) => resolve(link) === device) ?? device;
}

/** Warns of device names in an existing definition that can change at a reboot. */
export const unstableNames = (devices: readonly string[], lasting = lastingName): string[] =>
  devices.filter((device) => lasting(device) !== device).map((device) =>
    `${device} can be another disk after a boot: name it ${lasting(device)}`
  );

/**
 * Reports a fence command's password files that other users can read or write. All its files
 * except the first, the table of hosts, hold passwords.
 */
export const exposedPasswords = (run: string, dir: string): string[] =>
  fenceFilesOf(run).slice(1).map((file) => `${dir}/${file}`)
    .filter((path) => exists(path) && (Deno.statSync(path).mode! & 0o066) !== 0)
    .map((path) => `other users can read or write the password in ${path}: chmod 600 it`);
