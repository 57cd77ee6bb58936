/** What the process of a mount has used, as /proc tells. */

/** Clock ticks of /proc, microseconds each. */
const TICK = 10_000;

/** The process that serves `mountpoint`. */
export function server(mountpoint: string): number {
  for (const entry of Deno.readDirSync("/proc")) {
    if (!/^\d+$/.test(entry.name)) continue;
    let args: string[];
    try {
      args = Deno.readTextFileSync(`/proc/${entry.name}/cmdline`).split("\0");
    } catch {
      continue; // It ended meanwhile.
    }
    if (!args.includes(mountpoint) || !args.includes("mount") || args.includes("taskset")) continue;
    return Number(entry.name);
  }
  throw new Error(`no process serves ${mountpoint}`);
}

/** Mebibytes of a field of the status of a process. */
export function memory(pid: number, field: string): number {
  const status = Deno.readTextFileSync(`/proc/${pid}/status`);
  return Number(new RegExp(`^${field}:\\s*(\\d+) kB`, "m").exec(status)![1]) / 1024;
}

/** Processor time of a process, µs. */
export function processorTime(pid: number): number {
  const stat = Deno.readTextFileSync(`/proc/${pid}/stat`);
  // Behind the name, which may contain anything: state is field 3, utime 14, stime 15.
  const fields = stat.slice(stat.lastIndexOf(")") + 2).split(" ");
  return (Number(fields[11]) + Number(fields[12])) * TICK;
}
