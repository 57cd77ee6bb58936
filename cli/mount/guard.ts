/**
 * Opens a mount's devices exclusively on this host, and provides the checks that must pass before
 * the mount writes to them. main.ts and running.ts call these functions while a mount starts.
 */

import { accessSync, constants } from "node:fs";
import { printable } from "../../format/text.ts";
import { ipv4Text } from "../../format/block.ts";
import { EADDRNOTAVAIL, EBUSY, strerror } from "../../format/errno.ts";
import type { MountOptions } from "../../fs/engine/options.ts";
import type { Ipv4Addr } from "../../fs/io/env.ts";
import { FsError } from "../../fs/io/errors.ts";
import { SystemClock, SystemRandom } from "../../fs/sys/clock.ts";
import {
  type BlockDevice,
  isBlockDevice,
  openDevice,
  probeExclusive,
} from "../../fs/sys/device.ts";
import { deviceNumber } from "../../fs/sys/device_number.ts";
import { runtimeDir, stateDir } from "../../fs/sys/host_dirs.ts";
import { closeFd } from "../../fs/sys/libc.ts";
import { realPath } from "../../fs/sys/paths.ts";
import { formatAddr, hasAddress, udpSocket } from "../../fs/sys/sockets.ts";
import { checkFreeSpace, openVolume, readSuperBlock, type Volume } from "../../fs/volume/open.ts";
import { checkRoots } from "../../fs/volume/preflight.ts";
import {
  explainRepairMark,
  readRepairMark,
  removeRepairMark,
} from "../../fs/volume/repair_mark.ts";
import type { HostRecords } from "../../fs/sys/host_record.ts";
import { mountName } from "../../format/mount_name.ts";
import { presentSlots, previousLeaders, slotsOf, SmallBlocks } from "../../net/quorum/blocks.ts";
import { readEnded } from "../../net/ended_mounts.ts";
import { isRegistering } from "../../net/fencing/reservations.ts";
import type { ClusterKey } from "../../net/keys/keyring.ts";
import { claimSlot } from "../../net/quorum/claims.ts";
import { rememberedMounts } from "../../net/store/mounted_clients.ts";
import { keptByDeadMounts } from "./dead_mounts.ts";
import { ownSlot } from "./own_slot.ts";
import { writingTo } from "./paths.ts";
import { pause } from "../../fs/sys/pause.ts";
import { openWhenFree } from "./record.ts";

export const CHANGE_SLOT =
  "unmount the volume everywhere, and change the slot with `scoutfs change-quorum-config`";

/**
 * A volume and its devices, which this mount holds exclusively on this host until it closes them.
 */
export interface Guarded {
  readonly volume: Volume;
  readonly meta: BlockDevice;
  readonly data: BlockDevice;
  /** Absolute and without symbolic links. */
  readonly metaPath: string;
  readonly dataPath: string;
  /**
   * Whether the data device is a block device. Such a device is only probed for other users here,
   * because the kernel opens it exclusively when it mounts it.
   */
  readonly blockDevice: boolean;
}

/**
 * Checks a volume with only one quorum slot, whose previous leader may not have recorded its end.
 * No other member can deal with that leader. So before anything is written, the leader must be
 * provably dead, be listed as ended, or have a SCSI key to remove. Otherwise this throws EBUSY,
 * unless `assume_fenced` is set. A fence command cannot help, because that leader had this host's
 * address.
 */
export function checkNotLed(guarded: Guarded, options: MountOptions, records: HostRecords): void {
  if (options.assumeFenced) return;
  const { meta, volume } = guarded;
  const blocks = new SmallBlocks(meta, volume.fsid), ended = readEnded(meta, volume.fsid);
  const found = previousLeaders([blocks.readSlot(options.quorumSlotNr)], Infinity, 0n)
    .filter((leader) => options.fence !== "scsi" || !isRegistering(leader.rid))
    .find((leader) => !records.provablyDead(leader.rid) && !ended.has(leader.rid));
  if (found === undefined) return;
  throw new FsError(
    EBUSY,
    `${meta.name}: mount ${mountName(volume.fsid, found.rid)} did not record its end and may ` +
      `still run on another host; if it ran on this host, run \`scoutfs fenced --was-here ${meta.name}\`; ` +
      "if its host is off, mount with -o assume_fenced",
  );
}

/**
 * Throws EBUSY if fsck is changing the volume, or has not finished. `assume_fenced` passes a mark of
 * this host, so that a volume which fsck cannot finish can still be salvaged: that fsck has ended,
 * since we hold the devices. Returns whether there is such a mark.
 */
export function checkNotRepaired({ data, volume }: Guarded, options: MountOptions): boolean {
  const mark = readRepairMark(data);
  if (mark?.fsid !== volume.fsid) return false;
  if (options.assumeFenced && mark.host === Deno.hostname()) return true;
  throw new FsError(EBUSY, `${data.name}: ${explainRepairMark(mark)}`);
}

/**
 * Removes the mark that `checkNotRepaired` passes. Call it after all checks, so that a refused mount
 * leaves the mark. It reads the mark again, because another host's fsck may have come meanwhile.
 */
export function passUnfinishedRepair(
  guarded: Guarded,
  options: MountOptions,
  log: (line: string) => void,
): void {
  if (!checkNotRepaired(guarded, options)) return;
  log("scoutfs: assume_fenced: mounting in spite of an unfinished repair: run fsck afterwards");
  try {
    const device = openDevice(guarded.data.name, { write: true });
    try {
      removeRepairMark(device);
    } finally {
      device.close();
    }
  } catch (e) {
    // Files must be salvageable from a data device that takes no more writes.
    if (!(e instanceof FsError)) throw e;
    log(`scoutfs: other mounts are still refused: ${e.message}`);
  }
}

/** Returns whether the volume has only one quorum slot, so that no other member could lead. */
export const hasOneSlot = ({ meta }: Guarded, options: MountOptions): boolean =>
  presentSlots(slotsOf(readSuperBlock(meta).qconf, ownSlot(options))).length === 1;

/** Throws FsError unless this host has the address, and the UDP port is free. */
export function checkCanBind(addr: Ipv4Addr): void {
  if (hasAddress(addr.addr)) return closeFd(udpSocket(addr));
  throw new FsError(
    EADDRNOTAVAIL,
    `cannot bind to ${formatAddr(addr)}: ${strerror(EADDRNOTAVAIL)}; ` +
      `if this host has a new address, ${CHANGE_SLOT}`,
  );
}

/** Finds or claims the quorum slot for `server_addr`. Returns −1 if this mount is only a client. */
export async function findOwnSlot(
  guarded: Guarded,
  addr: Ipv4Addr,
  key: ClusterKey,
  log: (line: string) => void,
): Promise<number> {
  // Check this first, so that a typo does not occupy a slot for ever.
  checkCanBind(addr);
  const { fsid } = guarded.volume;
  const device = openDevice(guarded.meta.name, { write: true });
  const clock = new SystemClock(), random = new SystemRandom();
  let refusal = "";
  try {
    const slot = await claimSlot({
      device,
      blocks: new SmallBlocks(device, fsid),
      fsid,
      rid: random.u64(),
      addr,
      now: () => {
        const { sec, nsec } = clock.monotonic();
        return sec * 1000 + nsec / 1e6;
      },
      sleep: pause,
      below: (n) => random.below(n),
      key,
      onRefused: (why) => refusal = ` (${why})`,
    });
    const at = `${ipv4Text(addr.addr)}:${addr.port}`;
    log(
      slot < 0
        ? `scoutfs: no quorum slot for ${at}: mounts as a client${refusal}`
        : `scoutfs: ${at} has quorum slot ${slot}`,
    );
    return slot;
  } finally {
    device.close();
  }
}

/** Deletes this host's records of dead mounts that the volume no longer lists either. */
export function pruneRecords(
  guarded: Guarded,
  records: HostRecords,
  log: (line: string) => void,
): void {
  const { meta, volume } = guarded;
  try {
    const remembered = rememberedMounts(meta, volume.fsid, new SystemRandom());
    writingTo(stateDir(), () => records.prune(remembered));
  } catch (e) {
    // A server on another host may be rewriting these blocks, or the directory is read-only.
    if (!(e instanceof FsError)) throw e;
    log(`records of former mounts are kept: ${e.message}`);
  }
}

export async function openGuarded(metaPath: string, dataPath: string): Promise<Guarded> {
  const runtime = runtimeDir();
  const [metaReal, dataReal] = [realPath(metaPath), realPath(dataPath)];
  const meta = await openWhenFree(
    runtime,
    metaReal,
    () => openDevice(metaPath, { write: false, exclusive: true }),
  );
  try {
    const data = await openWhenFree(runtime, dataReal, () => {
      if (dataReal === metaReal) return openDevice(dataPath, { write: false });
      return openData(dataPath, keptByDeadMounts(metaReal));
    });
    try {
      const volume = openVolume(meta, data);
      checkFreeSpace(volume);
      checkRoots(volume, new SystemRandom());
      return {
        volume,
        meta,
        data,
        metaPath: metaReal,
        dataPath: dataReal,
        blockDevice: data.isBlockDevice,
      };
    } catch (e) {
      data.close();
      throw e;
    }
  } catch (e) {
    meta.close();
    throw e;
  }
}

/** Opens the data device. A device in `kept` is busy only through a dead mount, and is accepted. */
function openData(path: string, kept: readonly string[]): BlockDevice {
  if (!isBlockDevice(path)) {
    return openDevice(path, { write: false, exclusive: true, idleLoops: kept });
  }
  const data = openDevice(path, { write: false });
  try {
    if (!kept.includes(deviceNumber(data))) probeExclusive(path);
    return data;
  } catch (e) {
    data.close();
    throw e;
  }
}

/**
 * Warns if the fence command cannot be run. This is not an error, because the command may be on a
 * filesystem that is mounted later.
 */
export function warnOfFenceCommand(path: string, log: (line: string) => void): void {
  if (path === "") return;
  try {
    accessSync(path, constants.X_OK);
  } catch {
    log(`warning: fence_run: ${printable(path)} is missing or not executable: fencing will fail`);
  }
}
