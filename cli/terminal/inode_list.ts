/** What commands share that take an inode number and list something about it. */

import { JSON_LINES, PATH_ARGUMENT, PATH_OPTION } from "./arguments.ts";
import { type Command, UsageError } from "./command.ts";
import { parseU64 } from "./parse.ts";

/** `INO [PATH] [-p PATH] [--json]`. */
export const inodeListArguments = (c: Command) =>
  c.argument("[ino]", "inode number")
    .argument(...PATH_ARGUMENT)
    .option(...PATH_OPTION)
    .option(...JSON_LINES);

/** 0 counts as missing, as for the reference. */
export function parseInode(text = "0"): bigint {
  const ino = parseU64(text);
  if (ino === 0n) throw new UsageError("must provide inode number");
  return ino;
}
