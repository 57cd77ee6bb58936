/**
 * The record of a volume's own cluster key (cluster §32.3), which only hosts that have the devices
 * can read. Each device holds a copy, in a small block that the reference never touches.
 *
 *      0 le32    crc
 *      4 le32    magic
 *      8 le64    fsid
 *     16 u8[32]  the secret, or zeros if the administrator has chosen to have no key
 */

import { SM_SIZE } from "./constants.ts";
import { blockCrcOk, sealBlock } from "./crc32c.ts";

export const META_KEY_OFFSET = 0;
export const DATA_KEY_OFFSET = 18 * SM_SIZE;
export const SECRET_BYTES = 32;

const MAGIC = 0x594b4353; // "SCKY"
const SECRET_AT = 16;

export interface KeyRecord {
  /** Null if the administrator has chosen to have no key. */
  readonly secret: Uint8Array | null;
}

export function encodeKeyRecord(block: Uint8Array, fsid: bigint, { secret }: KeyRecord): void {
  const v = new DataView(block.buffer, block.byteOffset, SM_SIZE);
  block.fill(0);
  v.setUint32(4, MAGIC, true);
  v.setBigUint64(8, fsid, true);
  block.set(secret ?? [], SECRET_AT);
  sealBlock(block);
}

/** Encodes a record that says only that there is a key. It decodes as damaged. */
export function encodeWithheldKey(block: Uint8Array, fsid: bigint): void {
  encodeKeyRecord(block, fsid, { secret: null });
  block[0] ^= 0xff;
}

/**
 * Decodes a block. An intact record of another volume counts as absent, because the reference's
 * mkfs leaves the old record in place. A wrong crc beside the right magic or fsid means damage.
 */
export function decodeKeyRecord(block: Uint8Array, fsid: bigint): KeyRecord | "absent" | "damaged" {
  const v = new DataView(block.buffer, block.byteOffset, SM_SIZE);
  const hasMagic = v.getUint32(4, true) === MAGIC, hasFsid = v.getBigUint64(8, true) === fsid;
  if (!blockCrcOk(block)) return hasMagic || hasFsid ? "damaged" : "absent";
  if (!hasMagic || !hasFsid) return "absent";
  const secret = block.slice(SECRET_AT, SECRET_AT + SECRET_BYTES);
  return { secret: secret.some((byte) => byte !== 0) ? secret : null };
}
