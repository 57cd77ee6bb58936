/** How sysfs and the table of mounts name a device. */

import type { BlockDevice } from "./device.ts";

/** MAJ:MIN of a block device, or of the device that a file lies on. */
export function deviceNumber({ fd, isBlockDevice }: BlockDevice): string {
  // Not by its name, which the mount may have covered.
  const info = Deno.statSync(`/proc/self/fd/${fd}`);
  const dev = (isBlockDevice ? info.rdev : info.dev) ?? 0;
  const major = Math.floor(dev / 256) % 4096, minor = dev % 256 + Math.floor(dev / 2 ** 20) * 256;
  return `${major}:${minor}`;
}
