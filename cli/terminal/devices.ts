/** Devices that a command is going to change. */

import { EBUSY, EROFS } from "../../format/errno.ts";
import { ridText } from "../../format/mount_name.ts";
import { DeviceError, FsError } from "../../fs/io/errors.ts";
import type { SharedDisk } from "../../fs/io/shared_disk.ts";
import { type BlockDevice, openDevice } from "../../fs/sys/device.ts";
import { HostRecords } from "../../fs/sys/host_record.ts";
import { scsiDiskOf } from "../../fs/sys/scsi.ts";
import { admitHost, stateOf } from "../../net/fencing/reservations.ts";
import { stateDir } from "../mount/paths.ts";

/** A read-only block device can be opened for writing, and then fails writes with EPERM. */
export function refuseReadOnly(device: BlockDevice): void {
  if (device.isReadOnly()) throw new FsError(EROFS, `${device.name}: is read-only`);
}

/** Opens it exclusively and for writing. */
export async function openToChange(
  path: string,
  least: { minBytes?: number } = {},
): Promise<BlockDevice> {
  const device = openDevice(path, { write: true, exclusive: true, ...least });
  try {
    refuseReadOnly(device);
    await passReservation(device);
    return device;
  } catch (e) {
    device.close();
    throw e;
  }
}

/**
 * The reservation that `fence=scsi` has left on a device; null if none is seen. Most disks have no
 * reservations, and most users may not ask. If one is missed, the disk still refuses the writes.
 */
export async function ourReservation(
  device: BlockDevice,
): Promise<{ disk: SharedDisk; mounts: readonly bigint[] } | null> {
  const disk = scsiDiskOf(device);
  if (disk === null) return null;
  try {
    const { isOurs, mounts } = await stateOf(disk);
    return isOurs ? { disk, mounts } : null;
  } catch (e) {
    if (e instanceof DeviceError) return null;
    throw e;
  }
}

/**
 * Lets this host write to a device that it has opened exclusively, if `fence=scsi` has reserved it.
 * `isUnused`: the caller knows that no mount runs anywhere; the keys of all mounts are removed.
 */
export async function passReservation(
  device: BlockDevice,
  { isUnused = false } = {},
): Promise<void> {
  const found = await ourReservation(device);
  if (found === null) return;
  if (!isUnused) refuseRegistered(device.name, found.mounts);
  await admitHost(found.disk, found.mounts);
}

/** Throws unless all these mounts ran on this host and are dead. */
export function refuseRegistered(device: string, mounts: readonly bigint[]): void {
  const isDead = (rid: bigint) => HostRecords.all(stateDir()).some((r) => r.provablyDead(rid));
  const running = mounts.find((rid) => !isDead(rid));
  if (running === undefined) return;
  throw new DeviceError(
    device,
    `has the key of mount ${ridText(running)}, which may be running; if no host has it mounted, ` +
      "scoutfs fenced --force --clear removes all keys",
    EBUSY,
  );
}
