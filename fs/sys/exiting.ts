/**
 * Recognizes a process that has begun to exit. Such a process does no more work. But if it has a
 * file open on a server that hangs, it keeps its locks and sockets until that server is back.
 */

import { readFile } from "./host_record.ts";

const PF_EXITING = 0x4;
/** The index of `flags` among the fields that follow the name in /proc/PID/stat. */
const FLAGS_FIELD = 6;

/** Returns false for a process that is gone, or that we cannot see. */
export function isExiting(pid: number): boolean {
  const stat = readFile(`/proc/${pid}/stat`) ?? "";
  return (Number(stat.slice(stat.lastIndexOf(")") + 2).split(" ")[FLAGS_FIELD]) & PF_EXITING) !== 0;
}
