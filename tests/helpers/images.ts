/** Devices as sparse files, and their contents compared. Most of a test's device is zeros. */

import { Buffer } from "node:buffer";
import { createHash } from "node:crypto";
import { LG_SIZE } from "../../format/constants.ts";
import type { Device } from "../../fs/io/device.ts";
import { ImageDevice } from "./image_device.ts";

const ZEROS = new Uint8Array(LG_SIZE);

function forEachUsedBlock(dev: Device, visit: (block: Uint8Array, off: number) => void): void {
  const buf = dev.allocBuffer(LG_SIZE);
  for (let off = 0; off < dev.size; off += LG_SIZE) {
    const block = buf.subarray(0, Math.min(LG_SIZE, dev.size - off));
    dev.read(block, off);
    if (Buffer.compare(block, ZEROS.subarray(0, block.length)) !== 0) visit(block, off);
  }
}

export function saveImage(dev: Device, path: string): void {
  using file = Deno.createSync(path);
  file.truncateSync(dev.size);
  forEachUsedBlock(dev, (block, off) => {
    file.seekSync(off, Deno.SeekMode.Start);
    for (let at = 0; at < block.length;) at += file.writeSync(block.subarray(at));
  });
}

/** Equal for two devices or files just if they have the same size and bytes. */
export function checksumOf(source: Device | string): string {
  const dev = typeof source === "string" ? new ImageDevice(source) : source;
  const hash = createHash("sha256");
  try {
    forEachUsedBlock(dev, (block, off) => hash.update(`${off} `).update(block));
  } finally {
    if (dev !== source) dev.close();
  }
  return `${dev.size} bytes, ${hash.digest("hex")}`;
}
