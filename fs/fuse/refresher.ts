/** Implements the `Refresher` of in_use.ts for Linux, with notifications and path lookups. */

import { AT_FDCWD } from "../../format/linux.ts";
import { textOfBytes } from "../../format/text.ts";
import type { BlockingCalls } from "../sys/blocking_calls.ts";
import { cString } from "../sys/c_values.ts";
import { cachedStatus } from "../sys/file_identity.ts";
import { runTool } from "../sys/programs.ts";
import type { SystemReactor } from "../sys/reactor.ts";
import { numberOf } from "../sys/system_calls.ts";
import { HIDDEN_NAME } from "./hidden_tree.ts";
import type { Refresher } from "./in_use.ts";
import type { Notifier } from "./notify.ts";
import type { Remounts } from "./remounts.ts";
import { PROBES } from "./size_probes.ts";

/**
 * A shell script that looks up paths, and exits with status 1 and no message if one is not found.
 * It runs as a process, since it may block on any directory.
 */
const LOOK_UP = `status=0
  for path do
    tries=20
    until [ -h "$path" ] || [ -d "$path" ]; do
      [ $((tries -= 1)) -gt 0 ] || { status=1; break; }
    done
  done
  exit $status`;
/** As a time's nanoseconds, tells utimensat(2) to leave that time alone. */
const UTIME_OMIT = 2 ** 30 - 2;

export function systemRefresher(
  notifier: Notifier,
  { reactor, calls, remounts, log }: {
    calls: BlockingCalls;
    reactor: SystemReactor;
    remounts: Remounts;
    log: (line: string) => void;
  },
): Refresher {
  return {
    growTo: (ino, size) => notifier.growTo(ino, size),
    // A thread does this lookup, since a process would take many times as long. If we are killed
    // while that thread waits for us, cli/mount/watchdog.ts ends the wait.
    async sizeAt(name) {
      const { target } = remounts;
      if (target === undefined) return null;
      return (await cachedStatus(calls, `${target}/${HIDDEN_NAME}/${PROBES}/${name}`))?.size ??
        null;
    },
    async touch(name, { sec, nsec }) {
      const { target } = remounts;
      if (target === undefined) return;
      const times = new Uint8Array(BigInt64Array.from([sec, nsec, 0, UTIME_OMIT], BigInt).buffer);
      const path = cString(`${target}/${HIDDEN_NAME}/${PROBES}/${name}`);
      await calls.call(numberOf("utimensat"), [AT_FDCWD, path, times, 0]);
    },
    async lookUp(paths) {
      const { target } = remounts;
      if (target === undefined) return true;
      const args = paths.map((path) => `${target}/${textOfBytes(path)}`);
      const why = await reactor.outside(runTool("/bin/sh", ["-c", LOOK_UP, "sh", ...args]));
      if (why) log(`warning: cannot look up directories that another node moved: ${why}`);
      return why === null;
    },
  };
}
