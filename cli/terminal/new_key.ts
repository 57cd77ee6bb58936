/**
 * Makes a volume's cluster key for `mkfs`, `metarestore` and `change-cluster-key`, and keeps it
 * from users who can read an image file. With the key, such a user could join from another host,
 * and so change a volume that she may only read.
 */

import { type KeyRecord, SECRET_BYTES } from "../../format/key_record.ts";
import type { BlockDevice } from "../../fs/sys/device.ts";
import { deviceNumber } from "../../fs/sys/device_number.ts";
import { readFile } from "../../fs/sys/host_record.ts";

export interface ExposedImage {
  readonly name: string;
  /** A path that reaches the image. */
  readonly path: string;
  /** The image's mode, less the right to read of those who may not write. */
  readonly privateMode: number;
}

/**
 * Returns the image file that is the device, or lies under a loop device, if some users may read it
 * but not write it. Whoever may write the image has the device, and is trusted anyway.
 */
export function exposedImage(device: BlockDevice): ExposedImage | null {
  const path = device.isBlockDevice
    ? readFile(`/sys/dev/block/${deviceNumber(device)}/loop/backing_file`)
    : `/proc/self/fd/${device.fd}`;
  if (path === null) return null;
  let info: Deno.FileInfo;
  try {
    info = Deno.statSync(path);
  } catch {
    return null; // The loop device's file is deleted, or outside our mount namespace.
  }
  const mode = info.mode! & 0o7777, onlyRead = mode & 0o044 & ~(mode << 1);
  if (!info.isFile || onlyRead === 0) return null;
  return { name: device.isBlockDevice ? path : device.name, path, privateMode: mode & ~onlyRead };
}

/** Closes the image files among `devices` to those who may only read them. */
export function closeImages(...devices: readonly BlockDevice[]): void {
  for (const image of devices.map(exposedImage)) {
    try {
      if (image !== null) Deno.chmodSync(image.path, image.privateMode);
    } catch {
      // The image is another user's, or its filesystem has no modes. A mount refuses it if other
      // hosts could use the key.
    }
  }
}

export const newKeyRecord = (): KeyRecord => ({
  secret: crypto.getRandomValues(new Uint8Array(SECRET_BYTES)),
});
