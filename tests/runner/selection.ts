/**
 * Which test files a run takes.
 *
 * Invariant: each file is either among the first tests or among the rest, and runs the same in both.
 */

import { existsSync } from "node:fs";
import { filesBelow, importsOf, root } from "../house/imports.ts";

/** Beginnings of paths below `tests/`. They touch every layer, and need only `FIRST_PACKAGES`. */
const FIRST = [
  ...["house/", "format/", "mod_test", "fs/fuse/", "fs/ioctl/", "fs/ops/", "fs/trees/btree_test"],
  ...["crash/crash_test", "crash/fsync_test", "cli/fsck/repair_test", "net/quorum/", "net/server/"],
  ...["mount/posix_test", "mount/offline_test", "mount/tutorial_test", "cluster/joining_test"],
  ...["directory_test", "s3_test", "tape/target_test"].map((f) => `archive/stored/targets/${f}`),
  ...["base/", "stored/pack/", "transfer/copy/", "transfer/restore/restore_test"].map((f) =>
    `archive/${f}`
  ),
];

export const testFiles = (): string[] => filesBelow("tests", "_test.ts");

export const isIn = (starts: readonly string[], file: string): boolean =>
  starts.some((start) => file.startsWith(`tests/${start}`));

export const isFirst = (file: string): boolean => isIn(FIRST, file);

/** What makes the tests that take a sample try all of their cases, or many more. */
export const LONG_ENV = {
  SCOUTFS_LONG: "1",
  SCOUTFS_CRASH_POINTS: "all",
  SCOUTFS_SWEEP: "all",
  SCOUTFS_ENCODINGS: "all",
  SCOUTFS_REPAIR_STRIDE: "1",
};

/** The variables of `LONG_ENV` that a test file reads, itself or through its helpers. */
export function longVariablesOf(file: string): string[] {
  const reached = new Set([file]), found = new Set<string>();
  for (const path of reached) {
    const text = Deno.readTextFileSync(root + path);
    for (const name of Object.keys(LONG_ENV)) if (text.includes(`("${name}")`)) found.add(name);
    for (const next of importsOf(path, text)) {
      if (next.startsWith("tests/") && existsSync(root + next)) reached.add(next);
    }
  }
  return [...found];
}
