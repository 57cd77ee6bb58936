/**
 * Writes a metadata dump back to devices, for `scoutfs metarestore`. The old super block is wiped
 * first, and the new one is written last, after everything else is durable. An interrupted restore
 * therefore leaves no volume at all, rather than half of one.
 */

import { LG_SIZE, SM_SIZE, SUPER_BLKNO } from "../../../format/constants.ts";
import { sealBlock } from "../../../format/crc32c.ts";
import { EINVAL } from "../../../format/errno.ts";
import type { KeyRecord } from "../../../format/key_record.ts";
import { SuperBlock } from "../../../format/super.ts";
import type { Device } from "../../io/device.ts";
import { FsError } from "../../io/errors.ts";
import { writeKeyCopy } from "../key_record.ts";
import { removeRepairMark } from "../repair_mark.ts";
import { DumpError, type DumpReader, SMALL_DATA } from "./dump_file.ts";

export interface RestoreTargets {
  readonly meta: Device;
  /**
   * The data device receives only a super block, and no file contents. If the dump lacks that super
   * block, it is derived from the metadata device's super block.
   */
  readonly data?: Device;
  /** The cluster key for the restored volume, since a dump holds none. */
  readonly keyRecord?: KeyRecord | undefined;
}

const SUPER_OFF = SUPER_BLKNO * SM_SIZE;

/**
 * Writes a whole dump to the devices, and returns the number of blocks in the dump. `onBlock`
 * receives the number of 64 KiB blocks written so far. Throws DumpError for a broken dump, and
 * FsError for unsuitable devices.
 */
export function restoreVolume(
  reader: DumpReader,
  to: RestoreTargets,
  onBlock?: (blocks: number) => void,
): number {
  const { fsid, metaBytes, dataBytes } = reader.header;
  mustHold(to.meta, metaBytes);
  if (to.data !== undefined) mustHold(to.data, dataBytes);
  wipe(to.meta);
  if (to.data !== undefined) {
    wipe(to.data);
    // The restored volume has the fsid of the one whose repair may have been given up.
    removeRepairMark(to.data);
  }

  let metaSuper: Uint8Array | undefined, dataSuper: Uint8Array | undefined;
  const large = to.meta.allocBuffer(LG_SIZE);
  let blocks = 0;
  const pieces = reader.forEach((kind, off, bytes) => {
    if (kind === SMALL_DATA) {
      if (off === SUPER_OFF) dataSuper = bytes;
      return;
    }
    if (off === SUPER_OFF) {
      metaSuper = bytes;
      return;
    }
    const buf = large.subarray(0, bytes.length);
    buf.set(bytes);
    to.meta.write(buf, off);
    if (bytes.length === LG_SIZE) onBlock?.(++blocks);
  });
  if (metaSuper === undefined) throw new DumpError("the metadata dump holds no super block");
  to.meta.flush();
  if (to.keyRecord !== undefined) {
    if (to.data !== undefined) writeKeyCopy(to.data, "data", fsid, to.keyRecord);
    writeKeyCopy(to.meta, "meta", fsid, to.keyRecord);
  }
  if (to.data !== undefined) writeSuper(to.data, dataSuper ?? dataSuperOf(metaSuper));
  writeSuper(to.meta, metaSuper);
  return pieces;
}

/** Throws FsError if `dev` is smaller than `bytes`, the size of the dumped device. */
export function mustHold(dev: Device, bytes: number): void {
  if (dev.size < bytes) {
    throw new FsError(
      EINVAL,
      `${dev.name}: ${dev.size} bytes are too small: the dumped device has ${bytes}`,
    );
  }
}

function wipe(dev: Device): void {
  dev.write(dev.allocBuffer(SM_SIZE), SUPER_OFF);
  dev.flush();
}

function writeSuper(dev: Device, bytes: Uint8Array): void {
  const block = dev.allocBuffer(SM_SIZE);
  block.set(bytes);
  dev.write(block, SUPER_OFF);
  dev.flush();
}

/** Derives a data super block as mkfs does, by clearing the metadata flag (disk-format §2.3). */
function dataSuperOf(metaSuper: Uint8Array): Uint8Array {
  const block = metaSuper.slice();
  SuperBlock.at(block).flags = 0;
  sealBlock(block);
  return block;
}
