/**
 * Catches an administrator who is wrong that no other host uses a volume, before her word lets a
 * command destroy it: `mkfs -ff` and its like, `fsck --force`, and the mount option `assume_fenced`.
 * Each commit changes the super block, and members that have peers write their quorum blocks every
 * two seconds. An idle leader without peers writes nothing, so silence is no proof.
 */

import { bytesEqual } from "../../format/bytes.ts";
import { QUORUM_BLKNO, QUORUM_BLOCKS, SM_SIZE, SUPER_BLKNO } from "../../format/constants.ts";
import { EBUSY } from "../../format/errno.ts";
import { DeviceError, FsError } from "../../fs/io/errors.ts";
import type { BlockDevice } from "../../fs/sys/device.ts";
import { pause } from "../../fs/sys/pause.ts";

/** The watch counts looks, not seconds, so that a stall of the device does not shorten it. */
const LOOKS = 20, LOOK_MS = 500;

/** Reads the super block and the quorum blocks, with null for each that is unreadable. */
function look(meta: BlockDevice, buffer: Uint8Array): (Uint8Array | null)[] {
  return Array.from({ length: QUORUM_BLKNO + QUORUM_BLOCKS - SUPER_BLKNO }, (_, i) => {
    try {
      meta.read(buffer, (SUPER_BLKNO + i) * SM_SIZE);
      return buffer.slice();
    } catch (e) {
      if (e instanceof DeviceError) return null;
      throw e;
    }
  });
}

/**
 * Watches a metadata device for ten seconds, and throws EBUSY, with `cure`, if somebody writes to
 * it. An image file needs no watch, because the caller holds the lock that a mount would have.
 */
export async function refuseIfWritten(meta: BlockDevice, cure: string): Promise<void> {
  if (!meta.isBlockDevice) return;
  const buffer = meta.allocBuffer(SM_SIZE), before = look(meta, buffer);
  for (let looks = 0; looks < LOOKS; looks++) {
    await pause(LOOK_MS);
    const isWritten = look(meta, buffer).some((now, i) =>
      now !== null && before[i] !== null && !bytesEqual(now, before[i])
    );
    if (isWritten) {
      throw new FsError(EBUSY, `${meta.name}: another host is writing to this volume: ${cure}`);
    }
  }
}
