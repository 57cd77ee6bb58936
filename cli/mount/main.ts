/**
 * The main isolate of a mount begins here, with all that can be checked before anything is touched:
 * options, mount point, devices (exclusively), super blocks, quorum slot. The rest is running.ts.
 */

import { requireMetadev } from "../../fs/engine/options.ts";
import { checkMountable } from "../../fs/fuse/mount.ts";
import { useFastCrc32c } from "../../fs/sys/crc.ts";
import { readSuperBlock } from "../../fs/volume/open.ts";
import { FenceDirectory } from "../../net/fencing/agents.ts";
import { HostRecords } from "../../fs/sys/host_record.ts";
import { checkSlots, slotsOf } from "../../net/quorum/blocks.ts";
import { checkNotLed, findOwnSlot, hasOneSlot, openGuarded, ownSlot } from "./guard.ts";
import { keyFilePath, readKeys } from "./key_file.ts";
import { checkNotCovered, runtimeDir, stateDir } from "./paths.ts";
import { sweepDead } from "./record.ts";
import { type MountEvents, type MountParams, RunningMount } from "./running.ts";
import { isReadOnly } from "../../fs/engine/generic_options.ts";
import { refuseReadOnly } from "../terminal/devices.ts";
import { checkOwnProc, protectFromMemoryPressure } from "./host.ts";

/** Mounts and serves until unmounted. Throws FsError when it could not be mounted, or failed. */
export async function runMount(params: MountParams, events: MountEvents): Promise<void> {
  const { options } = params;
  requireMetadev(options);
  checkOwnProc();
  const exposed = protectFromMemoryPressure();
  checkMountable(params.mountpoint);
  checkNotCovered(params.mountpoint);
  if (options.clusterKey !== "") {
    options.clusterKey = keyFilePath(options.clusterKey, params.mountpoint);
  }
  await useFastCrc32c();
  const guarded = await openGuarded(options.metadevPath, params.dataPath);
  try {
    // Even a read-only mount commits, and a member writes its quorum block.
    refuseReadOnly(guarded.meta);
    if (!isReadOnly(options.vfs)) refuseReadOnly(guarded.data);
    const { fsid } = guarded.volume;
    const keys = await readKeys(options.clusterKey, fsid);
    const records = new HostRecords(stateDir(), fsid);
    sweepDead(runtimeDir());
    FenceDirectory.removeLeftovers(runtimeDir(), fsid, records.deadMounts());
    if (options.serverAddr !== null && options.quorumSlotNr < 0) {
      options.quorumSlotNr = await findOwnSlot(guarded, options.serverAddr, keys[0], events.log);
    }
    if (options.quorumSlotNr >= 0) {
      const slots = slotsOf(readSuperBlock(guarded.meta).qconf, ownSlot(options));
      checkSlots(slots, options.quorumSlotNr);
      if (hasOneSlot(guarded, options)) checkNotLed(guarded, options, records);
    }
    if (exposed !== null) events.log(`scoutfs: ${exposed}`);
    await new RunningMount({ ...params, keys }, guarded, records, events).run();
  } finally {
    guarded.meta.close();
    guarded.data.close();
  }
}
