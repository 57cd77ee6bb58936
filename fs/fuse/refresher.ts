/** How Linux is told what it does not ask for (in_use.ts). */

import { textOfBytes } from "../../format/text.ts";
import { runTool } from "../sys/programs.ts";
import type { SystemReactor } from "../sys/reactor.ts";
import type { Refresher } from "./in_use.ts";
import type { Notifier } from "./notify.ts";
import type { Remounts } from "./remounts.ts";

/** By a process of its own: no thread of ours may wait for our filesystem. */
const LOOK_UP = 'for path do [ -h "$path" ]; done; :';

export function systemRefresher(
  notifier: Notifier,
  { reactor, remounts, log }: {
    reactor: SystemReactor;
    remounts: Remounts;
    log: (line: string) => void;
  },
): Refresher {
  return {
    growTo: (ino, size) => notifier.growTo(ino, size),
    async lookUp(paths) {
      const { target } = remounts;
      if (target === undefined) return;
      const args = paths.map((path) => `${target}/${textOfBytes(path)}`);
      const why = await reactor.outside(runTool("/bin/sh", ["-c", LOOK_UP, "sh", ...args]));
      if (why !== null) log(`warning: cannot look up directories that another node moved: ${why}`);
    },
  };
}
