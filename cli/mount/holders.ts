/**
 * Who keeps a filesystem alive that was unmounted here. Every mount namespace made while it was mounted
 * has a copy of the mount (containers, systemd units with private mounts), and after `umount -l` it
 * lasts as long as any of its files is in use. An administrator has to be told where to look.
 */

import { printable } from "../../format/text.ts";
import { fileIdentity } from "../../fs/sys/file_identity.ts";
import { isMountOf, type MountIdentity, mountTable } from "../../fs/sys/mount_table.ts";
import { readFile } from "../../fs/sys/host_record.ts";

/** A mount of a filesystem in a namespace other than ours. */
export interface Copy {
  /** A process in that namespace. */
  readonly pid: number;
  readonly mountpoint: string;
}

/** One copy for each other mount namespace, of these processes, that has the filesystem mounted. */
export function copiesOf(identity: MountIdentity, pids = allProcesses()): Copy[] {
  const seen = new Set([Deno.readLinkSync("/proc/self/ns/mnt")]);
  const copies: Copy[] = [];
  for (const pid of pids) {
    const namespace = ifVisible(() => Deno.readLinkSync(`/proc/${pid}/ns/mnt`));
    if (namespace === null || seen.has(namespace)) continue;
    const table = ifVisible(() => mountTable(pid));
    if (table === null) continue;
    seen.add(namespace);
    const entry = table.find((m) => isMountOf(m, identity));
    if (entry !== undefined) copies.push({ pid, mountpoint: entry.target });
  }
  return copies;
}

/** The end of a sentence that says why a filesystem lives on; "" when nobody is seen to hold it. */
export async function describeHolders(identity: MountIdentity): Promise<string> {
  const copies = copiesOf(identity).map(({ pid, mountpoint }) =>
    `, still mounted in the mount namespace of ${named(pid)}: ` +
    `nsenter -t ${pid} -m umount ${printable(mountpoint)}`
  );
  if (copies.length > 0) return copies.join("");
  for (const pid of allProcesses()) {
    if (await usesDetached(pid, identity.device)) return `, still used by ${named(pid)}`;
  }
  return "";
}

/** Does a process have a file open or mapped, or stand in a directory, of a filesystem it cannot see? */
async function usesDetached(pid: number, device: string): Promise<boolean> {
  const dir = `/proc/${pid}`;
  const open = ifVisible(() => [...Deno.readDirSync(`${dir}/fd`)].map((e) => `fd/${e.name}`)) ?? [];
  const inMaps = device.split(":").map((n) => Number(n).toString(16).padStart(2, "0")).join(":");
  let uses = ifVisible(() => Deno.readTextFileSync(`${dir}/maps`))?.includes(` ${inMaps} `) ??
    false;
  for (const link of ["cwd", "root", ...open]) {
    uses ||= (await fileIdentity(`${dir}/${link}`))?.device === device;
  }
  // One that it sees is another, which has got the number since.
  return uses && ifVisible(() => mountTable(pid))?.some((m) => m.device === device) === false;
}

const named = (pid: number): string =>
  `process ${pid} (${printable(readFile(`/proc/${pid}/comm`) ?? "")})`;

const allProcesses = (): number[] =>
  [...Deno.readDirSync("/proc")].map((e) => Number(e.name)).filter(Number.isInteger);

/** Null for a process that has ended, or is not ours to look at. */
function ifVisible<T>(look: () => T): T | null {
  try {
    return look();
  } catch {
    return null;
  }
}
