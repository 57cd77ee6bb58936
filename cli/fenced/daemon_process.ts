/**
 * Whether a fencing daemon serves this host's mounts. It is looked for among the processes, because
 * the reference's daemon and those of older versions leave no other trace.
 */

import { DEFAULT_RUNTIME_DIR, runtimeDir } from "../../fs/sys/host_dirs.ts";
import { readFile } from "../../fs/sys/host_record.ts";
import { realPath } from "../../fs/sys/paths.ts";

export const NO_DAEMON = "the daemon scoutfs-fenced does not run on this host";

/** With any other option, `scoutfs fenced` is no daemon. Each argument ends with a newline here. */
const DAEMON_ARGUMENTS = /(^|[/\n])scoutfs[^/\n]*\nfenced\n((-c|--config)\n?.+\n)?$/;

export const daemonRuns = (): boolean =>
  [...Deno.readDirSync("/proc")].some(({ name }) => /^\d+$/.test(name) && isDaemon(name));

function isDaemon(pid: string): boolean {
  const read = (file: string) => (readFile(`/proc/${pid}/${file}`) ?? "").replaceAll("\0", "\n");
  const [, name = "", state] = /\((.*)\) (\S)/s.exec(read("stat")) ?? [];
  // The arguments of other programs are not read: that waits while one of them hangs in a page fault.
  if (!/^(deno|scoutfs)/.test(name) || "TtZX".includes(state)) return false;
  if (name === "scoutfs-fenced") return true;
  if (!DAEMON_ARGUMENTS.test(read("cmdline"))) return false;
  const [, served = DEFAULT_RUNTIME_DIR] = /^SCOUTFS_RUNTIME_DIR=(.*)/m.exec(read("environ")) ?? [];
  return realPath(served) === realPath(runtimeDir());
}
