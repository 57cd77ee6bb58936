/** Devices that a command is going to change. */

import { EROFS } from "../../format/errno.ts";
import { FsError } from "../../fs/io/errors.ts";
import { type BlockDevice, openDevice } from "../../fs/sys/device.ts";

/** A read-only block device can be opened for writing, and then fails writes with EPERM. */
export function refuseReadOnly(device: BlockDevice): void {
  if (device.isReadOnly()) throw new FsError(EROFS, `${device.name}: is read-only`);
}

/** Opens it exclusively and for writing. */
export function openToChange(path: string, least: { minBytes?: number } = {}): BlockDevice {
  const device = openDevice(path, { write: true, exclusive: true, ...least });
  try {
    refuseReadOnly(device);
    return device;
  } catch (e) {
    device.close();
    throw e;
  }
}
