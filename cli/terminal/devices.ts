/** Devices that a command is going to change. */

import { EBUSY, EROFS } from "../../format/errno.ts";
import { ridText } from "../../format/mount_name.ts";
import { DeviceError, FsError } from "../../fs/io/errors.ts";
import type { SharedDisk } from "../../fs/io/shared_disk.ts";
import { type BlockDevice, openDevice } from "../../fs/sys/device.ts";
import { stateDir } from "../../fs/sys/host_dirs.ts";
import { HostRecords } from "../../fs/sys/host_record.ts";
import { scsiDiskOf } from "../../fs/sys/scsi.ts";
import { admitHost, stateOf } from "../../net/fencing/reservations.ts";

/** A read-only block device can be opened for writing, and then fails writes with EPERM. */
export function refuseReadOnly(device: BlockDevice): void {
  if (device.isReadOnly()) throw new FsError(EROFS, `${device.name}: is read-only`);
}

/** Opens it exclusively and for writing. `isCheck`: nothing will be written, and no key is registered. */
export async function openToChange(
  path: string,
  { isCheck, ...least }: { minBytes?: number; isCheck?: boolean | undefined } = {},
): Promise<BlockDevice> {
  const device = openDevice(path, { write: true, exclusive: true, ...least });
  try {
    refuseReadOnly(device);
    if (!isCheck) await passReservation(device);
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

/** Lets this host write to a device that it has opened exclusively, if `fence=scsi` has reserved it. */
export async function passReservation(device: BlockDevice): Promise<void> {
  const found = await ourReservation(device);
  if (found === null) return;
  refuseRegistered(device.name, found.mounts);
  await admitHost(found.disk, found.mounts);
}

/**
 * The same for a volume whose metadata shows that no mount runs anywhere: the keys of its mounts are
 * removed. Any other key on `data` is refused, since that disk may be another volume's by mistake.
 */
export async function passReservationsOfUnused(
  meta: BlockDevice,
  data: BlockDevice,
): Promise<void> {
  const [onMeta, onData] = [await ourReservation(meta), await ourReservation(data)];
  refuseRegistered(data.name, onData?.mounts.filter((rid) => !onMeta?.mounts.includes(rid)) ?? []);
  // The data disk first: an interruption must not leave keys that only it has.
  for (const found of [onData, onMeta]) {
    if (found !== null) await admitHost(found.disk, found.mounts);
  }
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
