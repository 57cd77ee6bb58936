/**
 * The devices of a mount, taken for ourselves on this host, and what must be certain before
 * anything is written to them.
 */

import { accessSync, constants } from "node:fs";
import { printable } from "../../format/text.ts";
import { ipv4Text } from "../../format/block.ts";
import { EBUSY } from "../../format/errno.ts";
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
import { runtimeDir } from "../../fs/sys/host_dirs.ts";
import { closeFd } from "../../fs/sys/libc.ts";
import { realPath } from "../../fs/sys/paths.ts";
import { udpSocket } from "../../fs/sys/sockets.ts";
import { checkFreeSpace, openVolume, readSuperBlock, type Volume } from "../../fs/volume/open.ts";
import { checkRoots } from "../../fs/volume/preflight.ts";
import type { HostRecords } from "../../fs/sys/host_record.ts";
import { mountName } from "../../format/mount_name.ts";
import { presentSlots, previousLeaders, slotsOf, SmallBlocks } from "../../net/quorum/blocks.ts";
import { isRegistering } from "../../net/fencing/reservations.ts";
import type { ClusterKey } from "../../net/keys/keyring.ts";
import { claimSlot } from "../../net/quorum/claims.ts";
import { rememberedMounts } from "../../net/store/mounted_clients.ts";
import { keptByDeadMounts } from "./dead_mounts.ts";
import { ownSlot } from "./own_slot.ts";
import { pause } from "../../fs/sys/pause.ts";
import { openWhenFree } from "./record.ts";

/** The volume, exclusively ours on this host until `close`. */
export interface Guarded {
  readonly volume: Volume;
  readonly meta: BlockDevice;
  readonly data: BlockDevice;
  /** Absolute and without symbolic links. */
  readonly metaPath: string;
  readonly dataPath: string;
  /**
   * Block devices are only tested for exclusive use here: the kernel then keeps them for the mount.
   */
  readonly blockDevice: boolean;
}

/**
 * Where ours is the only slot nobody else can answer for a leader that did not record its end: it
 * must be known to be dead, or there must be a way to fence it, before anything is written.
 */
export function checkNotLed(guarded: Guarded, options: MountOptions, records: HostRecords): void {
  if (options.assumeFenced || options.fenceRun !== "") return;
  const { meta, volume } = guarded;
  const blocks = new SmallBlocks(meta, volume.fsid);
  const found = previousLeaders([blocks.readSlot(options.quorumSlotNr)], Infinity, 0n)
    .filter((leader) => options.fence !== "scsi" || !isRegistering(leader.rid))
    .find((leader) => !records.provablyDead(leader.rid));
  if (found === undefined) return;
  throw new FsError(
    EBUSY,
    `${meta.name}: mount ${mountName(volume.fsid, found.rid)} did not record its end and may ` +
      "still run on another host; if it certainly does not, mount with -o assume_fenced",
  );
}

/** No other slot could elect a server. */
export const hasOneSlot = ({ meta }: Guarded, options: MountOptions): boolean =>
  presentSlots(slotsOf(readSuperBlock(meta).qconf, ownSlot(options))).length === 1;

/** Finds or claims the slot of `server_addr`; −1: this host is a client only. */
export async function findOwnSlot(
  guarded: Guarded,
  addr: Ipv4Addr,
  key: ClusterKey,
  log: (line: string) => void,
): Promise<number> {
  // A mistyped address must not take a slot for ever.
  closeFd(udpSocket(addr));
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

/** Drops records of dead mounts that the volume has forgotten too. */
export function pruneRecords(
  guarded: Guarded,
  records: HostRecords,
  log: (line: string) => void,
): void {
  const { meta, volume } = guarded;
  try {
    records.prune(rememberedMounts(meta, volume.fsid, new SystemRandom()));
  } catch (e) {
    // A server that is at work elsewhere rewrites what is read here.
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

/** `kept`: the block devices that dead mounts keep busy, which is no reason to refuse. */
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

/** Not a refusal: the command may lie on a filesystem that is mounted later. */
export function warnOfFenceCommand(path: string, log: (line: string) => void): void {
  if (path === "") return;
  try {
    accessSync(path, constants.X_OK);
  } catch {
    log(`warning: fence_run: ${printable(path)} is missing or not executable: fencing will fail`);
  }
}
