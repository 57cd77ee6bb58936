/** Finds risks that `scoutfs setup` reports: unstable device names, and exposed password files. */

import { exists, realPath } from "../../fs/sys/paths.ts";
import { fenceFilesOf } from "../fenced/host_table.ts";

/** The kernel numbers these devices in the order in which it finds them. */
const NUMBERED = /^\/dev\/((sd|vd|xvd)[a-z]+\d*|nvme\d\w+|dm-\d+)$/;

/**
 * Warns of device names that can change at a reboot. A device without a link in `byId` gets no
 * warning, because there is no better name to suggest.
 */
export function unstableNames(
  devices: readonly string[],
  byId = "/dev/disk/by-id",
  resolve = realPath,
): string[] {
  const links = exists(byId)
    ? Array.from(Deno.readDirSync(byId), ({ name }) => `${byId}/${name}`).sort()
    : [];
  return devices.filter((device) => NUMBERED.test(device)).flatMap((device) => {
    const link = links.findLast((path) => resolve(path) === device);
    return link === undefined ? [] : `${device} can be another disk after a boot: name it ${link}`;
  });
}

/**
 * Reports a fence command's password files that other users can read or write. All its files
 * except the first, the table of hosts, hold passwords.
 */
export const exposedPasswords = (run: string, dir: string): string[] =>
  fenceFilesOf(run).slice(1).map((file) => `${dir}/${file}`)
    .filter((path) => exists(path) && (Deno.statSync(path).mode! & 0o066) !== 0)
    .map((path) => `other users can read or write the password in ${path}: chmod 600 it`);
