/** What the process of a mount has used, as /proc tells. */

/** Clock ticks of /proc, microseconds each. */
const TICK = 10_000;
const UTIME = 14, CUTIME = 16;

const { symbols: libc } = Deno.dlopen("libc.so.6", {
  clock_getcpuclockid: { parameters: ["i32", "buffer"], result: "i32" },
  clock_gettime: { parameters: ["i32", "buffer"], result: "i32" },
});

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

/** The sum of two neighbouring times in a process's `stat`, µs. */
function timesAt(pid: number, field: number): number {
  const stat = Deno.readTextFileSync(`/proc/${pid}/stat`);
  // Field 3 is the first behind the name, which may contain anything.
  const fields = stat.slice(stat.lastIndexOf(")") + 2).split(" ");
  return (Number(fields[field - 3]) + Number(fields[field - 2])) * TICK;
}

/** Processor time of a process, µs. */
export const processorTime = (pid: number): number => timesAt(pid, UTIME);

/** The same by the scheduler's clock, which counts nanoseconds, and with the children that have ended. */
export function exactProcessorTime(pid: number): number {
  const clock = new Int32Array(1), time = new BigInt64Array(2);
  if (libc.clock_getcpuclockid(pid, clock) !== 0 || libc.clock_gettime(clock[0], time) !== 0) {
    throw new Error(`process ${pid} has ended`);
  }
  return Number(time[0]) * 1e6 + Number(time[1]) / 1000 + timesAt(pid, CUTIME);
}
