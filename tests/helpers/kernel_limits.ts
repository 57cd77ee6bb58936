/**
 * Lists what tests cannot demand of some kernels. Tests ask here instead of comparing versions.
 *
 * Invariant: each limit quotes the row of the manual that states it, and a skipped test has that
 * quotation in its name. `house/kernel_limits_test.ts` checks that the rows exist.
 */

import { existsSync } from "node:fs";
import { testUnless } from "./needs.ts";

export type KernelLimit =
  & {
    readonly page: string;
    /** Words from the page's row, which also names the version or the file. */
    readonly words: string;
  }
  /** The first version of Linux without the limit, the first with it, or a file whose absence causes it. */
  & ({ readonly before: string } | { readonly from: string } | { readonly without: string });

const KERNELS = "docs/filesystem/installing.md#kernels";
const LOSSES = "docs/limits.md#what-can-lose-data-or-stop-a-site";

export const KERNEL_LIMITS = {
  syncWithoutDevice: { from: "6.18", page: LOSSES, words: "`sync` does not wait for such a mount" },
  earlierClosesQueue: { before: "6.16", page: KERNELS, words: "closing a descriptor of that file" },
  offlineMappings: { before: "6.6", page: KERNELS, words: "cannot be mapped with `MAP_SHARED`" },
  creationTime: { before: "6.6", page: KERNELS, words: "To see a file's creation time" },
  tmpfile: { before: "6.1", page: KERNELS, words: "`O_TMPFILE` fails" },
  flush: { before: "5.16", page: KERNELS, words: "Every `close` costs an extra FUSE request" },
  closesQueue: { before: "5.16", page: KERNELS, words: "every `close` of that file waits too" },
  changesQueue: {
    without: "/proc/PID/syscall",
    page: KERNELS,
    words: "calls such as `chmod` [queue behind a writer]",
  },
  readsIntoMappings: {
    without: "/proc/PID/syscall",
    page: KERNELS,
    words: "any read into a shared mapping [can be lost]",
  },
} satisfies Record<string, KernelLimit>;

export type LimitName = keyof typeof KERNEL_LIMITS;

function rankOf(version: string): number {
  const [major, minor] = version.split(".").map((part) => parseInt(part));
  return major * 1000 + minor;
}

export const isKernelBefore = (version: string): boolean =>
  rankOf(Deno.osRelease()) < rankOf(version);

export function kernelHasLimit(name: LimitName): boolean {
  const limit: KernelLimit = KERNEL_LIMITS[name];
  if ("from" in limit) return !isKernelBefore(limit.from);
  return "before" in limit
    ? isKernelBefore(limit.before)
    : !existsSync(limit.without.replace("PID", "self"));
}

/** Returns the reason to skip a test on this kernel, or null. */
export function whyLimited(name: LimitName): string | null {
  const limit: KernelLimit = KERNEL_LIMITS[name];
  return kernelHasLimit(name) ? `${conditionOf(limit)}, "${limit.words}" in ${limit.page}` : null;
}

/** Says when the limit applies. The last word is the version or the file. */
export function conditionOf(limit: KernelLimit): string {
  if ("from" in limit) return `from Linux ${limit.from}`;
  return "before" in limit ? `before Linux ${limit.before}` : `without ${limit.without}`;
}

/**
 * Lets a test leave out one part and keep the rest. Returns whether this kernel has the limit, and
 * if so, declares a skipped test with the name `part`. Call it outside of any test.
 */
export function skipsPart(name: LimitName, part: string): boolean {
  const why = whyLimited(name);
  if (why !== null) testUnless(why, part, () => {});
  return why !== null;
}

/**
 * Returns the flag with which a test maps offline data. A private mapping faults its pages in as a
 * shared mapping does, so it serves where the kernel refuses the shared one. Call it outside of any test.
 */
export const offlineSharing = (): string =>
  skipsPart("offlineMappings", "a fault in a shared mapping waits for offline data")
    ? "MAP_PRIVATE"
    : "MAP_SHARED";

/**
 * Returns the kernels that a test should imitate by `SCOUTFS_AS_KERNEL`. In a guest of
 * `deno task kernels` there are none, because that command runs the real ones.
 */
export const imitated = (...versions: string[]): string[] =>
  Deno.env.has("SCOUTFS_IN_GUEST") ? [] : versions;

/** Tells the scripts of a test which limits this kernel has. */
export const LIMITS_ENV = {
  SCOUTFS_KERNEL_LIMITS: (Object.keys(KERNEL_LIMITS) as LimitName[]).filter(kernelHasLimit).join(),
};
