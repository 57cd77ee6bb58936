/**
 * The mark with which fsck keeps mounts away from a volume that it is changing (cluster §32.7). It
 * lies in a small block of the data device that the reference never touches.
 *
 *      0 le32   crc
 *      4 le32   magic
 *      8 le64   fsid
 *     16 le64   a random number, which tells the marks of two runs apart
 *     24        the name of fsck's host, then zeros
 */

import { SM_SIZE } from "./constants.ts";
import { blockCrcOk, sealBlock } from "./crc32c.ts";

export const REPAIR_MARK_OFFSET = 19 * SM_SIZE;

const MAGIC = 0x50524353; // "SCRP"
const HOST_AT = 24;

export interface RepairMark {
  readonly fsid: bigint;
  readonly run: bigint;
  readonly host: string;
}

export function encodeRepairMark(block: Uint8Array, { fsid, run, host }: RepairMark): void {
  const v = new DataView(block.buffer, block.byteOffset, SM_SIZE);
  block.fill(0);
  v.setUint32(4, MAGIC, true);
  v.setBigUint64(8, fsid, true);
  v.setBigUint64(16, run, true);
  new TextEncoder().encodeInto(host, block.subarray(HOST_AT));
  sealBlock(block);
}

/** Returns null if the block holds no mark. */
export function decodeRepairMark(block: Uint8Array): RepairMark | null {
  const v = new DataView(block.buffer, block.byteOffset, SM_SIZE);
  if (v.getUint32(4, true) !== MAGIC || !blockCrcOk(block)) return null;
  const host = new TextDecoder().decode(block.subarray(HOST_AT)).replace(/\0+$/, "");
  return { fsid: v.getBigUint64(8, true), run: v.getBigUint64(16, true), host };
}
