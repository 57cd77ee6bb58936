/**
 * Which test files share a process. Loading the program and warming its code take longer than the
 * tests of a short file, and the files of one folder load the same modules.
 */

import { dirname } from "node:path";

/** Folders below `tests/`, with theirs, that have many short files. */
const SHARING = [
  ...["agent", "service/query", "upkeep/reclaim"].map((folder) => `archive/${folder}/`),
  ...["catalog", "index", "targets/encoding"].map((folder) => `archive/stored/${folder}/`),
  ...["copy", "import", "nodes"].map((folder) => `archive/transfer/${folder}/`),
  ...["background", "check", "engine", "fuse", "io", "ioctl", "live", "ops"]
    .map((folder) => `fs/${folder}/`),
  "format/",
];

/** So that a group takes no longer than a long file. */
const MAX_FILES = 8;

/** A file that mounts, starts programs or changes what others would see has a process of its own. */
const NEEDS_OWN =
  /helpers\/(admin|hosts|installation|volume)\.ts|\.prototype\b|Deno\.(chdir|umask|env\.(set|delete))/;

/** Each of `files` is in one group. `read` returns the source of a file. */
export function groupsOf(files: readonly string[], read: (file: string) => string): string[][] {
  const shares = (file: string) =>
    SHARING.some((folder) => file.startsWith(`tests/${folder}`)) && !NEEDS_OWN.test(read(file));
  const groups: string[][] = [];
  for (const all of Map.groupBy(files, (file) => shares(file) ? dirname(file) : file).values()) {
    while (all.length > 0) groups.push(all.splice(0, MAX_FILES));
  }
  return groups;
}
