/**
 * The entry point of a mount's main thread. It checks the options, the mount point, the super
 * blocks and the quorum slot, and opens the devices exclusively. running.ts then runs the mount.
 */

import { mountName } from "../../format/mount_name.ts";
import { printable } from "../../format/text.ts";
import { evidenceOfUse } from "../../fs/check/in_use.ts";
import { requireMetadev } from "../../fs/engine/options.ts";
import { checkFuse, checkMountable, isDead, ownMountAt } from "../../fs/fuse/mount.ts";
import { recordAt } from "../../fs/live/mount_records.ts";
import { SystemRandom } from "../../fs/sys/clock.ts";
import { useFastCrc32c } from "../../fs/sys/crc.ts";
import { runtimeDir, stateDir } from "../../fs/sys/host_dirs.ts";
import { readSuperBlock } from "../../fs/volume/open.ts";
import { FenceDirectory } from "../../net/fencing/agents.ts";
import { HostRecords } from "../../fs/sys/host_record.ts";
import { checkSlots, slotsOf } from "../../net/quorum/blocks.ts";
import {
  checkCanBind,
  checkNotLed,
  checkNotRepaired,
  findOwnSlot,
  hasOneSlot,
  openGuarded,
  passUnfinishedRepair,
} from "./guard.ts";
import { keyFilePath } from "./key_file.ts";
import { namedLine } from "./log.ts";
import { ownSlot } from "./own_slot.ts";
import { checkFenceOutside, checkNotCovered } from "./paths.ts";
import { sweepDead } from "./record.ts";
import { joining, newRid, refuseReserved, Registration, sharedDisk } from "./registration.ts";
import { type MountEvents, type MountParams, RunningMount } from "./running.ts";
import { isReadOnly } from "../../fs/engine/generic_options.ts";
import { refuseReadOnly } from "../terminal/devices.ts";
import { refuseIfWritten } from "../terminal/other_writers.ts";
import { checkOwnProc, protectFromMemoryPressure } from "./host.ts";
import { keysForMount } from "./volume_key.ts";

/** Mounts and serves until unmounted. Throws FsError when it could not be mounted, or failed. */
export async function runMount(params: MountParams, events: MountEvents): Promise<void> {
  const { options } = params;
  requireMetadev(options);
  checkOwnProc();
  const exposed = protectFromMemoryPressure();
  await checkMountPoint(params.mountpoint);
  checkNotCovered(params.mountpoint);
  if (options.clusterKey !== "") {
    options.clusterKey = keyFilePath(options.clusterKey, params.mountpoint);
  }
  checkFenceOutside(options.fenceRun, params.mountpoint);
  await useFastCrc32c();
  const guarded = await openGuarded(options.metadevPath, params.dataPath);
  let registration: Registration | null = null;
  try {
    // Even a read-only mount commits, and a member writes its quorum block.
    refuseReadOnly(guarded.meta);
    if (!isReadOnly(options.vfs)) refuseReadOnly(guarded.data);
    const { fsid } = guarded.volume;
    if (options.assumeFenced && evidenceOfUse(guarded.meta).length > 0) {
      await refuseIfWritten(guarded.meta, "mount without assume_fenced, or switch that host off");
    }
    checkNotRepaired(guarded, options);
    const keys = await keysForMount(guarded, options);
    const records = new HostRecords(stateDir(), fsid);
    sweepDead(runtimeDir());
    FenceDirectory.removeLeftovers(runtimeDir(), fsid, records.deadMounts());
    const devices = [guarded.meta, guarded.data];
    const rid = newRid(new SystemRandom(), options.fence === "scsi");
    if (options.fence === "scsi") {
      const log = (line: string) => events.log(namedLine(mountName(fsid, rid), printable(line)));
      const made = new Registration(devices.map(sharedDisk), rid, log);
      await made.begin(joining(guarded, options.assumeFenced, records));
      registration = made;
    } else {
      for (const device of devices) await refuseReserved(device);
    }
    if (options.serverAddr !== null && options.quorumSlotNr < 0) {
      options.quorumSlotNr = await findOwnSlot(guarded, options.serverAddr, keys[0], events.log);
    }
    if (options.quorumSlotNr >= 0) {
      const slots = slotsOf(readSuperBlock(guarded.meta).qconf, ownSlot(options));
      checkSlots(slots, options.quorumSlotNr);
      checkCanBind(slots[options.quorumSlotNr]!);
      if (hasOneSlot(guarded, options)) checkNotLed(guarded, options, records);
    }
    passUnfinishedRepair(guarded, options, events.log);
    if (exposed !== null) events.log(`scoutfs: ${exposed}`);
    await new RunningMount({ ...params, keys, rid, registration }, guarded, records, events).run();
  } finally {
    await registration?.end();
    // After a failure with `fence=scsi`, keep the devices until the process has ended, and with it
    // the last write. Otherwise this host's next mount could register its key on the same SCSI
    // paths too early.
    if (registration?.isAbandoned !== true) {
      guarded.meta.close();
      guarded.data.close();
    }
  }
}

/**
 * Checks the mount point. A dead mount of ours is accepted, and is not detached until just before
 * we mount, so that programs do not see the directory beneath it meanwhile.
 */
async function checkMountPoint(mountpoint: string): Promise<void> {
  const found = ownMountAt(mountpoint);
  const isServed = found !== undefined && recordAt(runtimeDir(), found.target) !== undefined;
  if (found !== undefined && !isServed && await isDead(found)) checkFuse();
  else checkMountable(mountpoint);
}
