/**
 * Reads and writes the two copies of the record of a volume's cluster key (format/key_record.ts),
 * for mounts and for the commands that make or change a volume.
 *
 * Invariants:
 * - The copy on the metadata device counts if it is intact, and otherwise the one on the data
 *   device. The data device is written first, so a power cut leaves the old record or the new one.
 * - A volume has no record only if both blocks were read, and neither shows a trace of one.
 * - No message contains any part of the secret.
 */

import { SM_SIZE } from "../../format/constants.ts";
import { EIO } from "../../format/errno.ts";
import {
  DATA_KEY_OFFSET,
  decodeKeyRecord,
  encodeKeyRecord,
  type KeyRecord,
  META_KEY_OFFSET,
} from "../../format/key_record.ts";
import type { Device } from "../io/device.ts";
import { DeviceError, FsError } from "../io/errors.ts";

const OFFSETS = { meta: META_KEY_OFFSET, data: DATA_KEY_OFFSET };
type Role = keyof typeof OFFSETS;

/** Reads one copy. Returns null if the device has none, and an error if that is unknown. */
export function readKeyCopy(device: Device, role: Role, fsid: bigint): KeyRecord | null | FsError {
  const block = device.allocBuffer(SM_SIZE);
  try {
    device.read(block, OFFSETS[role]);
  } catch (e) {
    if (e instanceof DeviceError) return e;
    throw e;
  }
  const found = decodeKeyRecord(block, fsid);
  if (found === "damaged") return new FsError(EIO, `${device.name}: its record is damaged`);
  return found === "absent" ? null : found;
}

export const isIntact = (copy: KeyRecord | null | FsError): copy is KeyRecord =>
  copy !== null && !(copy instanceof FsError);

/**
 * Returns the volume's record, null if it has none, or an error if that is unknown. Calls `data`
 * only if the metadata device has no intact copy.
 */
export function readKeyRecord(
  meta: Device,
  data: () => Device,
  fsid: bigint,
): KeyRecord | null | FsError {
  const first = readKeyCopy(meta, "meta", fsid);
  if (isIntact(first)) return first;
  const second = readKeyCopy(data(), "data", fsid);
  return isIntact(second) ? second : first ?? second;
}

/** Writes one copy durably. */
export function writeKeyCopy(device: Device, role: Role, fsid: bigint, record: KeyRecord): void {
  const block = device.allocBuffer(SM_SIZE);
  encodeKeyRecord(block, fsid, record);
  device.write(block, OFFSETS[role]);
  device.flush();
}

export function writeKeyRecord(meta: Device, data: Device, fsid: bigint, record: KeyRecord): void {
  writeKeyCopy(data, "data", fsid, record);
  writeKeyCopy(meta, "meta", fsid, record);
}
