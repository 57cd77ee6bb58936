/**
 * Coordinates `scoutfs umount` with a mount that has no block device. For such a mount, the kernel
 * neither makes umount(8) wait nor reports `umount -f`. So umount(8) must call our helper, which
 * does both.
 */

import { ENOLINK } from "../../format/errno.ts";
import type { KernelMount } from "../../fs/fuse/mount.ts";
import { FsError } from "../../fs/io/errors.ts";
import { exists } from "../../fs/sys/paths.ts";
import { runTool } from "../../fs/sys/programs.ts";

export const UMOUNT_HELPER = "umount.fuse.scoutfs";

/** Returns the reason why umount(8) cannot be made to call our helper, or null. */
export function whyNoUmountHelper(): string | null {
  if (Deno.uid() !== 0) return "not root";
  return exists(`/sbin/${UMOUNT_HELPER}`)
    ? null
    : "`scoutfs install-mount-helper` has not been run";
}

/**
 * Arranges for umount(8) to call our helper. Returns null on success, and otherwise the reason.
 *
 * Given an absolute path, umount(8) takes the filesystem type from statfs(2), which says only
 * "fuse", unless libmount has a record of the mount. A fake mount with a userspace option creates
 * that record.
 */
export async function announceToUmount(
  { source, mountpoint }: KernelMount,
): Promise<string | null> {
  const pretend = ["--fake", "--internal-only", "--no-canonicalize"];
  return await runTool("mount", [...pretend, "-tfuse.scoutfs", "-ox-scoutfs", source, mountpoint]);
}

export class ForcedUnmount extends FsError {
  constructor() {
    super(ENOLINK, "unmounted by force: what was not committed is lost, nothing more is written");
  }
}

const forceFile = (controlDir: string): string => `${controlDir}/forced`;

/**
 * Runs `act` while a marker file exists. If the mount's session ends during that time, the mount
 * treats the unmount as forced, and writes nothing more.
 */
export async function whileForced<T>(controlDir: string, act: () => Promise<T>): Promise<T> {
  Deno.writeTextFileSync(forceFile(controlDir), "");
  try {
    return await act();
  } finally {
    // If the mount has ended, it has already removed the file with its control directory.
    await Deno.remove(forceFile(controlDir)).catch(() => {});
  }
}

export const isForced = (controlDir: string): boolean => exists(forceFile(controlDir));
