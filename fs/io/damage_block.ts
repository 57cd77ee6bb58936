/** Reads and changes the record of damage (format/damage_record.ts) on a data device. */

import { SM_SIZE } from "../../format/constants.ts";
import {
  DAMAGE_OFFSET,
  type DamageRecord,
  decodeDamage,
  encodeDamage,
} from "../../format/damage_record.ts";
import type { Device } from "./device.ts";
import { type DeviceQueue, readFrom } from "./device_queue.ts";

/** Returns its argument to have nothing written. */
export type DamageChange = (record: DamageRecord) => DamageRecord;

export function readDamage(data: Device, fsid: bigint): DamageRecord {
  const block = data.allocBuffer(SM_SIZE);
  data.read(block, DAMAGE_OFFSET);
  return decodeDamage(block, fsid);
}

export function changeDamage(data: Device, fsid: bigint, change: DamageChange): void {
  const before = readDamage(data, fsid), after = change(before);
  if (after === before) return;
  data.write(blockOf(data, fsid, after), DAMAGE_OFFSET);
  data.flush();
}

/** As `readDamage`, for an event loop. */
export async function fetchDamage(queue: DeviceQueue, fsid: bigint): Promise<DamageRecord> {
  const block = queue.dev.allocBuffer(SM_SIZE);
  await readFrom(queue, block, DAMAGE_OFFSET);
  return decodeDamage(block, fsid);
}

/** As `changeDamage`, for an event loop. */
export async function storeDamage(queue: DeviceQueue, fsid: bigint, change: DamageChange) {
  const before = await fetchDamage(queue, fsid), after = change(before);
  if (after === before) return;
  await queue.writeDurably({ buf: blockOf(queue.dev, fsid, after), off: DAMAGE_OFFSET });
}

function blockOf(data: Device, fsid: bigint, record: DamageRecord): Uint8Array {
  const block = data.allocBuffer(SM_SIZE);
  encodeDamage(block, fsid, record);
  return block;
}
