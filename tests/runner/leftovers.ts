/**
 * Ending what a test file left behind. Its processes are known by a mark in their environment, which
 * also those inherit that went into the background; nobody else's process or mount is touched.
 */

import { setTimeout } from "node:timers/promises";
import { readFile } from "../../fs/sys/host_record.ts";
import { processesWith, processOf, run, signal } from "../helpers/volume.ts";

/** Kills the processes that have `mark`; returns a line for each that says where it was. */
export async function endLeftovers(mark: Record<string, string>): Promise<string[]> {
  const lines = new Map<number, string>();
  for (;;) {
    const pids = processesWith(mark).filter((pid) => !lines.has(pid));
    if (pids.length === 0) return [...lines.values()];
    for (const pid of pids) lines.set(pid, describe(pid));
    await kill(pids);
    // One may have started another meanwhile, which shows no environment during its exec(2).
    await setTimeout(200);
  }
}

async function kill(pids: readonly number[]): Promise<void> {
  const inherited = new Set(fuseConnections(Deno.pid));
  const connections = new Set(pids.flatMap(fuseConnections)).difference(inherited);
  for (const pid of pids) signal(processOf(pid), "SIGKILL");
  if (connections.size > 0) await abort([...connections]);
}

function describe(pid: number): string {
  const command = (readFile(`/proc/${pid}/cmdline`) ?? "").replaceAll("\0", " ").trim();
  return `process ${pid} in ${readFile(`/proc/${pid}/wchan`)}: ${command.slice(0, 200)}`;
}

/** Of the ScoutFS mounts that a process sees, as the kernel numbers them. */
function fuseConnections(pid: number): number[] {
  let table: string;
  try {
    table = Deno.readTextFileSync(`/proc/${pid}/mountinfo`);
  } catch {
    return []; // It has just ended, which the kernel tells by one of three errors.
  }
  const mounts = table.matchAll(/^\d+ \d+ (\d+):(\d+) .* - fuse(?:blk)?\.scoutfs /gm);
  return [...mounts].map(([, major, minor]) => Number(major) * 2 ** 20 + Number(minor));
}

/** Who waits in the kernel for a mount does not die before its connection is cut. */
async function abort(connections: readonly number[]): Promise<void> {
  const script = `d=/sys/fs/fuse/connections; mount -t fusectl none $d
    for n; do echo 1 > $d/$n/abort; done`;
  await run("unshare", ["--mount", "sh", "-c", script, "sh", ...connections.map(String)]);
}
