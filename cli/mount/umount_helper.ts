/**
 * What a mount without a block device and `scoutfs umount` agree on. The kernel neither waits for
 * such a mount nor tells it of `umount -f`; umount(8) leaves both to a helper.
 */

import { ENOLINK } from "../../format/errno.ts";
import type { KernelMount } from "../../fs/fuse/mount.ts";
import { FsError } from "../../fs/io/errors.ts";
import { exists } from "../../fs/sys/paths.ts";
import { runTool } from "../../fs/sys/programs.ts";

export const UMOUNT_HELPER = "umount.fuse.scoutfs";

/**
 * Makes umount(8) call the helper; why it will not, or null. Given an absolute path it takes the type
 * from statfs(2), which says only "fuse", unless libmount has a note on the mount. A pretended mount
 * with an option of user space leaves one.
 */
export async function announceToUmount(
  { source, mountpoint }: KernelMount,
): Promise<string | null> {
  if (!exists(`/sbin/${UMOUNT_HELPER}`)) return `/sbin/${UMOUNT_HELPER} is not installed`;
  if (Deno.uid() !== 0) return "not root";
  const pretend = ["--fake", "--internal-only", "--no-canonicalize"];
  return await runTool("mount", [...pretend, "-tfuse.scoutfs", "-ox-scoutfs", source, mountpoint]);
}

export class ForcedUnmount extends FsError {
  constructor() {
    super(ENOLINK, "unmounted by force: what was not committed is lost, nothing more is written");
  }
}

const forceFile = (controlDir: string): string => `${controlDir}/forced`;

/** While `act` runs, an end of the mount's session means that nothing more may be written. */
export async function whileForced<T>(controlDir: string, act: () => Promise<T>): Promise<T> {
  Deno.writeTextFileSync(forceFile(controlDir), "");
  try {
    return await act();
  } finally {
    // A mount that has ended took it along.
    await Deno.remove(forceFile(controlDir)).catch(() => {});
  }
}

export const isForced = (controlDir: string): boolean => exists(forceFile(controlDir));
