/**
 * Decides whether a mount without a block device is safe. The kernel sends such a mount neither
 * SYNCFS nor DESTROY. So sync(2) depends on fs/fuse/sync_relay.ts, and umount(8) on the helper of
 * umount_helper.ts. attachment.ts asks here before it mounts, and again before it reports success.
 *
 * Invariant: unless the administrator has set SCOUTFS_LOOP=0, both commands wait for the commit.
 */

import { EOPNOTSUPP } from "../../format/errno.ts";
import type { KernelMount } from "../../fs/fuse/mount.ts";
import { FsError } from "../../fs/io/errors.ts";
import { announceToUmount, whyNoUmountHelper } from "./umount_helper.ts";

/** Whether the administrator has chosen to mount without a loop device. */
export const isLoopDeclined = (): boolean => Deno.env.get("SCOUTFS_LOOP") === "0";

/** Throws if `sync` or `umount` would not wait. If that was chosen, it logs a warning instead. */
export function checkWithoutDevice(log: (line: string) => void): void {
  const gaps = Object.entries({ sync: whySyncIsLost(), umount: whyNoUmountHelper() })
    .flatMap(([command, why]) => why === null ? [] : `${command} does not wait for it (${why})`);
  if (gaps.length > 0) refuseUnlessChosen(gaps, log);
}

/** Makes umount(8) call the helper for this mount. A failure counts as in `checkWithoutDevice`. */
export async function makeUmountWait(
  kernel: KernelMount,
  log: (line: string) => void,
): Promise<void> {
  if (whyNoUmountHelper() !== null) return; // `checkWithoutDevice` has dealt with that.
  const why = await announceToUmount(kernel);
  if (why === null) return;
  const [firstLine] = why.split("\n");
  refuseUnlessChosen([`umount does not wait for it (mount --fake failed: ${firstLine})`], log);
}

function refuseUnlessChosen(gaps: readonly string[], log: (line: string) => void): void {
  const what = `the mount has no loop device, and ${gaps.join(", and ")}`;
  if (isLoopDeclined()) return log(`warning: ${what}`);
  throw new FsError(
    EOPNOTSUPP,
    `${what}; mount as root on a host with loop devices, or set SCOUTFS_LOOP=0 and ` +
      "rely only on fsync and `scoutfs umount`",
  );
}

function whySyncIsLost(): string | null {
  // Newer kernels wait for no FUSE inode in sync(2), and that change is meant for 6.18 as well.
  const [major, minor] = Deno.osRelease().split(".").map((part) => parseInt(part));
  if (major > 6 || (major === 6 && minor >= 18)) return "Linux 6.18 or newer";
  // The kernel's writeback threads run as the host's root. FUSE drops the requests of a user who
  // has no id in the mount's user namespace. The owner of /proc/sys then appears as the
  // overflow id.
  const { uid } = Deno.statSync("/proc/sys/kernel");
  return uid === overflowUid() ? "the host's root has no id in this user namespace" : null;
}

const overflowUid = (): number => Number(Deno.readTextFileSync("/proc/sys/kernel/overflowuid"));
