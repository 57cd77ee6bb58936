/** Lists the test files that `main.ts` runs on Debian's kernels: those that use a real mount. */

import { root } from "../house/imports.ts";
import { isIn, testFiles } from "../runner/selection.ts";
import type { KernelVersion } from "./debian.ts";
import { EMULATED, type Machine, USER_MODE } from "./machines.ts";

/** Beginnings of paths below `tests/`. All tests of these folders use real mounts. */
const MOUNTING = ["mount/", "cluster/"];
/** Of the archive's files, only those run that declare a test with a mount. */
const ARCHIVE = ["archive/", "cli/archive"];
const DECLARES_MOUNT = /\b(mountTest|adminTest|hostsTest|procedureTest|whyNoMounts)\(/;

/** Continuous integration runs these files. They depend most on the kernel's caches. */
const CORE = [
  "mount/posix_test",
  "mount/mapped_memory_test",
  "mount/sync_test",
  "cluster/coherence_test",
  "cluster/mappings_test",
  "cluster/late_callers_test",
];

/** The mounts of these files must tell which call of a program waits, which only a PC shows them. */
const NEED_PC = ["mount/offline_test", "cluster/waiting_test", "cluster/file_locks_test"];

/** These files discard through loop devices, which User-Mode Linux 5.10.46 cannot do. */
const DISCARD = ["mount/trim_test", "cluster/damage_test"];

export const machineFor = (file: string, version: KernelVersion): Machine =>
  isIn(NEED_PC, file) || version === "5.10" && isIn(DISCARD, file) ? EMULATED : USER_MODE;

const usesMount = (file: string): boolean =>
  isIn(MOUNTING, file) ||
  isIn(ARCHIVE, file) && DECLARES_MOUNT.test(Deno.readTextFileSync(root + file));

export const needsRadosgw = (file: string): boolean =>
  Deno.readTextFileSync(root + file).includes("startRadosgw(");

export const isCore = (file: string): boolean => isIn(CORE, file);

/** The core comes first and the archive last, so that an interrupted run has told the most. */
export function kernelTestFiles(): string[] {
  const rank = (file: string) => [CORE, MOUNTING, ARCHIVE].findIndex((group) => isIn(group, file));
  return testFiles().filter(usesMount).sort((a, b) => rank(a) - rank(b));
}
