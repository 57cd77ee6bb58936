/** Lines of a daemon's log. */

import { printable } from "../../format/text.ts";
import { tryPrintError } from "../terminal/output.ts";

/** Harmless to a terminal; further lines are indented, so that none passes for an entry. */
export const logText = (line: string): string => line.split("\n").map(printable).join("\n    ");

export const timed = (line: string): string => `${new Date().toISOString()} ${logText(line)}`;

/** To standard error. systemd's journal adds the time itself, and takes `<3>` for an error. */
export function daemonLog(): (line: string) => void {
  const { dev, ino } = Deno.statSync("/proc/self/fd/2"),
    isJournal = Deno.env.get("JOURNAL_STREAM") === `${dev}:${ino}`;
  return (line) => {
    const text = printable(line);
    tryPrintError(isJournal ? `<${line.startsWith("error: ") ? 3 : 6}>${text}` : timed(text));
  };
}
