/**
 * A mount's key on its disks under `fence=scsi`: it is there before the first write, it is watched
 * while the mount runs, and it goes after the last write. A mount that fails leaves its key, so that
 * whoever fences it also aborts what the disks still have of its writes.
 */

import { QUORUM_EVENT_BEGIN } from "../../format/constants.ts";
import { EBUSY, ENOLINK, EOPNOTSUPP } from "../../format/errno.ts";
import { ridText } from "../../format/mount_name.ts";
import type { Random } from "../../fs/io/env.ts";
import { DeviceError, FsError } from "../../fs/io/errors.ts";
import type { SharedDisk } from "../../fs/io/shared_disk.ts";
import { SystemRandom } from "../../fs/sys/clock.ts";
import type { BlockDevice } from "../../fs/sys/device.ts";
import type { HostRecords } from "../../fs/sys/host_record.ts";
import { scsiDiskOf } from "../../fs/sys/scsi.ts";
import { takeCensus } from "../../net/census.ts";
import { KEY_WATCH_MS } from "../../net/fencing/reservation_agent.ts";
import {
  IDLE_KEY,
  isRegistering,
  type Joining,
  onAnyPath,
  register,
  unregister,
  withMark,
} from "../../net/fencing/reservations.ts";
import { type Log, withoutRepeats } from "../../net/log.ts";
import { mayRun } from "../../net/quorum/blocks.ts";
import { ourReservation } from "../terminal/devices.ts";
import type { Guarded } from "./guard.ts";

/** Throws DeviceError for a device that can have no reservation. */
export function sharedDisk(device: BlockDevice): SharedDisk {
  const disk = scsiDiskOf(device);
  if (disk !== null) return disk;
  throw new DeviceError(
    device.name,
    "fence=scsi needs a whole SCSI disk or a multipath map, with persistent reservations",
    EOPNOTSUPP,
  );
}

/** For a mount without `fence=scsi`, whose writes a reserved disk would refuse. */
export async function refuseReserved(device: BlockDevice): Promise<void> {
  if (await ourReservation(device) === null) return;
  throw new DeviceError(
    device.name,
    "is reserved: mount with -o fence=scsi, or end the reservation with scoutfs fenced --clear",
    EBUSY,
  );
}

/** A rid for a new mount. It says whether the mount registers (net/fencing/reservations.ts). */
export function newRid(random: Pick<Random, "u64">, registers: boolean): bigint {
  for (;;) {
    const rid = registers ? withMark(random.u64()) : random.u64();
    const isTaken = [0n, 0xffff_ffff_ffff_ffffn, IDLE_KEY].includes(rid);
    if (!isTaken && isRegistering(rid) === registers) return rid;
  }
}

/** What a mount must know of the other mounts before it registers. */
export function joining(
  { meta, volume }: Guarded,
  assumeFenced: boolean,
  records: HostRecords,
): Joining {
  const { mounts, slots } = takeCensus(meta, volume.fsid, new SystemRandom());
  const mounted = [
    ...mounts.map(({ rid }) => rid),
    ...slots.filter(mayRun).map(({ events }) => events[QUORUM_EVENT_BEGIN].rid),
  ];
  return {
    mounted,
    knownDead: (rid) => assumeFenced && mounted.includes(rid) || records.provablyDead(rid),
  };
}

export class Registration {
  #isWatching = false;
  #isEnded = false;
  /** The mount has failed: `end` does nothing. */
  isAbandoned = false;

  constructor(
    private readonly disks: readonly SharedDisk[],
    private readonly rid: bigint,
    private readonly log: Log,
  ) {}

  /** Throws FsError, and then leaves no key behind. */
  async begin(joining: Joining): Promise<void> {
    try {
      await register(this.disks, this.rid, joining);
    } catch (e) {
      if (!(e instanceof FsError)) throw e;
      throw new FsError(e.errno, `fence=scsi: ${e.message}`);
    }
    const paths = this.disks.flatMap((disk) => disk.paths().map(({ name }) => name));
    this.log(`fence=scsi: key ${ridText(this.rid)} is registered on ${paths.join(", ")}`);
  }

  /** Calls `onFenced` once if a disk loses the key. Returns what ends the watch. */
  watch(onFenced: (e: FsError) => void, everyMs = KEY_WATCH_MS): () => void {
    this.#isWatching = true;
    const timers = this.disks.map((disk) => {
      const warn = withoutRepeats(this.log);
      let isLooking = false;
      return setInterval(async () => {
        if (isLooking || !this.#isWatching) return;
        isLooking = true;
        const isLost = await this.#hasLostKey(disk, warn);
        isLooking = false;
        if (!isLost || !this.#isWatching) return;
        this.#isWatching = false;
        const why = `this mount was fenced: ${disk.name} no longer has its key`;
        onFenced(new FsError(ENOLINK, `${why}; what was not committed is lost; mount it again`));
      }, everyMs);
    });
    return () => {
      this.#isWatching = false;
      timers.forEach(clearInterval);
    };
  }

  async #hasLostKey(disk: SharedDisk, warn: Log): Promise<boolean> {
    try {
      const keys = await onAnyPath(disk, (path) => path.readKeys());
      const registered = keys.filter((key) => key === this.rid).length;
      // Registering the new path could undo a preemption that came just before.
      if (registered > 0 && registered < disk.paths().length) {
        warn(
          `warning: ${disk.name} has a path without this mount's key, on which writes fail: ` +
            "take new paths out of the map until you have unmounted",
        );
      }
      return registered === 0;
    } catch (e) {
      if (!(e instanceof FsError)) throw e;
      warn(`warning: fence=scsi: the keys cannot be read: ${e.message}`);
      return false;
    }
  }

  /** No write is under way, and none will come. */
  async end(): Promise<void> {
    if (this.#isEnded || this.isAbandoned) return;
    this.#isEnded = true;
    this.#isWatching = false;
    await Promise.all(this.disks.map((disk) =>
      unregister(disk, this.rid).catch((e) => {
        if (!(e instanceof FsError)) throw e;
        this.log(`warning: fence=scsi: its key may stay registered: ${e.message}`);
      })
    ));
  }
}
