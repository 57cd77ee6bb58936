/** Formats and writes the log lines of long-running commands, such as mounts and the agent. */

import { printable } from "../../format/text.ts";
import { logsToJournal, priorityOf, withPriority } from "../terminal/journal.ts";
import { LogQueue } from "./log_queue.ts";

/**
 * Escapes control characters, and indents continuation lines, so that they cannot be mistaken for
 * separate log entries.
 */
export const logText = (line: string): string => line.split("\n").map(printable).join("\n    ");

export const timed = (line: string): string => `${new Date().toISOString()} ${logText(line)}`;

/**
 * Returns a function that logs to standard error, with a journal priority or a timestamp. If that
 * is an offline file, the first write waits for the staging, which this daemon may have to do.
 */
export function daemonLog({ isOffline = false } = {}): (line: string) => void {
  const isJournal = logsToJournal();
  const queue = new LogQueue((line) => {
    const text = printable(line);
    return isJournal ? `<${priorityOf(line)}>${text}` : timed(text);
  });
  if (isOffline) queue.addSlowly("this log was offline, and has been staged");
  return queue.add;
}

/** Returns the log of a mount in the foreground, whose lines have no timestamp. */
export const foregroundLog = (): (line: string) => void =>
  new LogQueue((line) => withPriority(logText(line))).add;
