/**
 * Removing what earlier owners of a device are recognized by, at its beginning and its end: filesystems,
 * volume managers, RAID and partition tables. Otherwise blkid and mount(8) would go on finding, say, the
 * old ext4 under its UUID, and write over the new volume.
 *
 * Blocks that are zero are not written, so that sparse image files stay sparse.
 */

import type { Device } from "../io/device.ts";

/** Holds every signature that libblkid knows; ZFS has the widest, in the last half MiB. */
const WIPED_BYTES = 1 << 20;
const PIECE_BYTES = 64 << 10;
const PAGE_BYTES = 4096;

/**
 * Wipes both ends of the first `used` bytes of a device. What lies beyond is not ours to change; the
 * device's own end is wiped only when it is used up to there.
 */
export function wipeSignatures(dev: Device, used: number): void {
  const end = Math.floor(Math.min(dev.size, Number.MAX_SAFE_INTEGER) / PAGE_BYTES) * PAGE_BYTES;
  const beginning = Math.min(WIPED_BYTES, Math.floor(used / PAGE_BYTES) * PAGE_BYTES);
  wipe(dev, 0, beginning);
  // Less than a block of the volume may be left over.
  if (end - used < PIECE_BYTES) wipe(dev, Math.max(beginning, end - WIPED_BYTES), end);
}

function wipe(dev: Device, from: number, to: number): void {
  const piece = dev.allocBuffer(PIECE_BYTES);
  for (let at = from; at < to; at += PIECE_BYTES) {
    const part = piece.subarray(0, Math.min(PIECE_BYTES, to - at));
    dev.read(part, at);
    if (part.every((byte) => byte === 0)) continue;
    part.fill(0);
    dev.write(part, at);
  }
}
