import { FsError } from "../fs/io/errors.ts";

/** Where the cluster code says what an administrator should know: one line, no newline. */
export type Log = (line: string) => void;

/** A failure in the words of its message; a defect also with its kind. */
export const reasonOf = (e: unknown): string => e instanceof FsError ? e.message : String(e);

/** Lines that are told apart before a log may repeat itself. */
const MAX_REMEMBERED = 1000;

/** For what a peer can cause as often as it likes: a log that has each line once. */
export function withoutRepeats(log: Log): Log {
  const said = new Set<string>();
  return (line) => {
    if (said.has(line)) return;
    if (said.size === MAX_REMEMBERED) said.clear();
    said.add(line);
    log(line);
  };
}
