/** The priorities of lines, for systemd's journal and the host's log. */

/** As syslog(3) numbers them. */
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

/** A line for standard error: the journal is told if it is an error or a warning. */
export function withPriority(line: string): string {
  const priority = priorityOf(line);
  return priority !== INFO && logsToJournal() ? `<${priority}>${line}` : line;
}
