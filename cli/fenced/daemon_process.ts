/**
 * Detects whether a fencing daemon serves this host's mounts. It searches the process list, because
 * the reference's daemon and those of older versions leave no other trace.
 */

import { DEFAULT_RUNTIME_DIR, runtimeDir } from "../../fs/sys/host_dirs.ts";
import { readFile } from "../../fs/sys/host_record.ts";
import { realPath } from "../../fs/sys/paths.ts";

export const NO_DAEMON = "the daemon scoutfs-fenced does not run on this host";

/**
 * Matches the daemon's command line, with a newline after each argument. With any option other than
 * `--config`, `scoutfs fenced` is not a daemon.
 */
const DAEMON_ARGUMENTS = /(^|[/\n])scoutfs[^/\n]*\nfenced\n((-c|--config)\n?.+\n)?$/;

export function daemonPid(): number | undefined {
  const found = [...Deno.readDirSync("/proc")].find(({ name }) =>
    /^\d+$/.test(name) && isDaemon(name)
  );
  return found && Number(found.name);
}

export const daemonRuns = (): boolean => daemonPid() !== undefined;

function isDaemon(pid: string): boolean {
  const read = (file: string) => (readFile(`/proc/${pid}/${file}`) ?? "").replaceAll("\0", "\n");
  const [, name = "", state] = /\((.*)\) (\S)/s.exec(read("stat")) ?? [];
  // Do not read other programs' arguments: that read blocks while a program hangs in a page fault.
  if (!/^(deno|scoutfs)/.test(name) || "TtZX".includes(state)) return false;
  if (name === "scoutfs-fenced") return true;
  if (!DAEMON_ARGUMENTS.test(read("cmdline"))) return false;
  const [, served = DEFAULT_RUNTIME_DIR] = /^SCOUTFS_RUNTIME_DIR=(.*)/m.exec(read("environ")) ?? [];
  return realPath(served) === realPath(runtimeDir());
}
