/** The memory that this process may use: the host's, or less by its control groups. */

import { dirname, join } from "node:path";

const CGROUPS = "/sys/fs/cgroup";

/** "" for a file that is not there: most groups have only some of them. */
function textOf(path: string): string {
  try {
    return Deno.readTextFileSync(path);
  } catch (e) {
    if (e instanceof Deno.errors.NotFound || e instanceof Deno.errors.PermissionDenied) return "";
    throw e;
  }
}

/** The files with limits of a line of /proc/self/cgroup: those of its group and all above it. */
function* limitFiles(line: string): Generator<string> {
  const [, controllers, group] = /^\d+:([^:]*):(\/.*)$/.exec(line) ?? [];
  if (group === undefined) return;
  for (let at = group;; at = dirname(at)) {
    if (controllers === "") yield* ["memory.max", "memory.high"].map((f) => join(CGROUPS, at, f));
    else if (controllers === "memory") yield join(CGROUPS, "memory", at, "memory.limit_in_bytes");
    if (at === "/") return;
  }
}

/** In bytes. */
export function usableMemory(hostBytes = Deno.systemMemoryInfo().total, read = textOf): number {
  const files = read("/proc/self/cgroup").split("\n").flatMap((line) => [...limitFiles(line)]);
  return Math.min(hostBytes, ...files.map((file) => Number(read(file))).filter((n) => n > 0));
}
