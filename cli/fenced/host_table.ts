/** The tables by which our fence commands find a host's controller or outlet. */

import { basename, dirname } from "node:path";
import { parseIpv4 } from "../../fs/io/networks.ts";
import { realPath } from "../../fs/sys/paths.ts";
import { textOf } from "../setup/definitions.ts";

export const FENCE_HOME = "/usr/lib/scoutfs/packaging/fence";
/** Our commands, and the configuration files that each needs. The first is its table of hosts. */
export const FENCE_FILES: ReadonlyMap<string, readonly string[]> = new Map([
  ["ipmi", ["bmc", "bmc.password"]],
  ["pdu", ["plugs", "pdu.conf"]],
  ["aws", []],
]);

/** None for a command that is not ours. */
export function fenceFilesOf(run: string): readonly string[] {
  const path = realPath(run);
  return dirname(path).endsWith("/packaging/fence") ? FENCE_FILES.get(basename(path)) ?? [] : [];
}

export interface HostTable {
  readonly path: string;
  /** The controller or outlet of each address. */
  readonly switches: ReadonlyMap<string, string>;
}

/** Null for a command without a table. A table that is missing has no hosts. */
export function hostTableOf(run: string, dir: string): HostTable | null {
  const [file] = fenceFilesOf(run);
  if (file === undefined) return null;
  const path = `${dir}/${file}`, switches = new Map<string, string>();
  for (const line of (textOf(path) ?? "").split("\n")) {
    const [ip, name] = line.trim().split(/\s+/);
    if (parseIpv4(ip) !== null && name !== undefined) switches.set(ip, name);
  }
  return { path, switches };
}

/**
 * Says so if the member at `ip` shares its switch with another member: the wrong host would be switched off,
 * and the right one count as fenced. Other lines may share a switch, since a host can have two addresses.
 */
export function sharedSwitch(
  table: HostTable | null,
  members: readonly string[],
  ip: string,
): string | null {
  const name = table?.switches.get(ip);
  if (table === null || name === undefined || !members.includes(ip)) return null;
  const other = members.find((member) => member !== ip && table.switches.get(member) === name);
  return other === undefined ? null : `${table.path} names ${name} for both ${ip} and ${other}`;
}
