/** Lines of a daemon's log. */

import { printable } from "../../format/text.ts";
import { tryPrintError } from "../terminal/output.ts";

/** Harmless to a terminal; further lines are indented, so that none passes for an entry. */
export const logText = (line: string): string => line.split("\n").map(printable).join("\n    ");

export const timed = (line: string): string => `${new Date().toISOString()} ${logText(line)}`;

/** The priorities of syslog(3). */
export const ERROR = 3;
const WARNING = 4, INFO = 6;

/** By the word that a line begins with, or that follows the name of its mount. */
export function priorityOf(line: string): number {
  const word = /^(?:scoutfs (?:\S+ )?)?(error|warning): /.exec(line)?.[1];
  return word === undefined ? INFO : word === "error" ? ERROR : WARNING;
}

/** Whether standard error is systemd's journal, which adds the time, and takes `<3>` for an error. */
export function logsToJournal(): boolean {
  const stream = Deno.env.get("JOURNAL_STREAM");
  if (stream === undefined) return false;
  const { dev, ino } = Deno.statSync("/proc/self/fd/2");
  return stream === `${dev}:${ino}`;
}

/** To standard error. */
export function daemonLog(): (line: string) => void {
  const isJournal = logsToJournal();
  return (line) => {
    const text = printable(line);
    tryPrintError(isJournal ? `<${priorityOf(line)}>${text}` : timed(text));
  };
}
