/** Lines of a daemon's log. */

import { printable } from "../../format/text.ts";
import { logsToJournal, priorityOf } from "../terminal/journal.ts";
import { tryPrintError } from "../terminal/output.ts";

/** Harmless to a terminal; further lines are indented, so that none passes for an entry. */
export const logText = (line: string): string => line.split("\n").map(printable).join("\n    ");

export const timed = (line: string): string => `${new Date().toISOString()} ${logText(line)}`;

/** To standard error. */
export function daemonLog(): (line: string) => void {
  const isJournal = logsToJournal();
  return (line) => {
    const text = printable(line);
    tryPrintError(isJournal ? `<${priorityOf(line)}>${text}` : timed(text));
  };
}
