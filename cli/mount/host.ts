/** What the process of a mount asks of its host, and checks of it, before it begins. */

import { EINVAL } from "../../format/errno.ts";
import { FsError } from "../../fs/io/errors.ts";
import { realPath } from "../../fs/sys/paths.ts";

const { symbols: { prctl } } = Deno.dlopen("libc.so.6", {
  prctl: { parameters: ["i32", "u64", "u64", "u64", "u64"], result: "i32" },
});

const PR_SET_IO_FLUSHER = 57;
const OOM_SCORE = "/proc/self/oom_score_adj";

/**
 * An allocation of ours must not wait for the write-out of pages that only we can write, and our
 * death loses data and has the host fenced. Threads and processes started from here on inherit both
 * protections. Returns a line for the log if one was refused.
 */
export function protectFromMemoryPressure(): string | null {
  const exposed: string[] = [];
  if (prctl(PR_SET_IO_FLUSHER, 1n, 0n, 0n, 0n) !== 0) exposed.push("memory reclaim");
  try {
    // A negative score is the administrator's choice.
    if (Number(Deno.readTextFileSync(OOM_SCORE)) >= 0) Deno.writeTextFileSync(OOM_SCORE, "-1000");
  } catch {
    exposed.push("the OOM killer");
  }
  if (exposed.length === 0) return null;
  return `not protected from ${exposed.join(" and ")}: that takes CAP_SYS_RESOURCE and Linux 5.6`;
}

/** With the /proc of another pid namespace, callers would get the rights of other processes. */
export function checkOwnProc(): void {
  if (realPath("/proc/self") === `/proc/${Deno.pid}`) return;
  throw new FsError(
    EINVAL,
    "/proc is not that of this pid namespace: mount one (unshare --mount-proc)",
  );
}
