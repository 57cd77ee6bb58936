/**
 * Keeps other hosts from mounting a volume while fsck changes it (format/repair_mark.ts). fsck sets
 * the mark before its first write, so a run that finds nothing to repair writes nothing. A mount
 * that comes earlier makes fsck stop instead (fs/repair/supers/fixed_area.ts).
 *
 * Invariants:
 * - A bad sector under the mark stops neither a repair nor a mount, since nothing could cure that.
 *   `FixedArea` still protects the volume then.
 * - The mark is written only to a data device whose super block shows that it is the volume's.
 */

import { SM_SIZE } from "../../format/constants.ts";
import {
  decodeRepairMark,
  encodeRepairMark,
  REPAIR_MARK_OFFSET,
  type RepairMark,
} from "../../format/repair_mark.ts";
import { printable } from "../../format/text.ts";
import type { Device } from "../io/device.ts";
import { DeviceError, FsError } from "../io/errors.ts";
import { readSuperBlock } from "./open.ts";

export function readRepairMark(data: Device): RepairMark | null {
  const block = data.allocBuffer(SM_SIZE);
  try {
    data.read(block, REPAIR_MARK_OFFSET);
  } catch (e) {
    if (e instanceof DeviceError) return null;
    throw e;
  }
  return decodeRepairMark(block);
}

/** Says why the mark is there, and how the administrator of this host gets past it. */
export function explainRepairMark({ host }: RepairMark): string {
  const fsck = `fsck on ${printable(host)}`;
  return host === Deno.hostname()
    ? `${fsck} has not finished repairing this volume: run it again until no problem is left, or ` +
      "mount the volume as it is with -o assume_fenced, to salvage files"
    : `${fsck} is repairing this volume: wait for it; if it has ended, run it again there; if ` +
      "that host is off, run `scoutfs fsck -p --force` here";
}

/**
 * Sets the mark durably. Returns null while a super block is unusable, so that nothing can mount
 * the volume anyway. Throws DeviceError if the write fails.
 */
export function setRepairMark(meta: Device, data: Device, host: string): RepairMark | null {
  let fsid: bigint;
  try {
    fsid = readSuperBlock(meta).hdr.fsid;
    if (readSuperBlock(data).hdr.fsid !== fsid) return null;
  } catch (e) {
    if (e instanceof FsError) return null;
    throw e;
  }
  const block = data.allocBuffer(SM_SIZE);
  const mark = { fsid, run: crypto.getRandomValues(new BigUint64Array(1))[0], host };
  encodeRepairMark(block, mark);
  data.write(block, REPAIR_MARK_OFFSET);
  data.flush();
  return mark;
}

/** Removes the mark if there is one, whoever has set it. Throws DeviceError. */
export function removeRepairMark(data: Device): void {
  if (readRepairMark(data) === null) return;
  data.write(data.allocBuffer(SM_SIZE).fill(0), REPAIR_MARK_OFFSET);
  data.flush();
}
