/**
 * How much a device takes at once. io_submit(2) sleeps when the kernel's queue of a device is full,
 * so we keep below that and let the rest wait in our own queue.
 */

import { SM_SIZE } from "../../../format/constants.ts";
import type { BlockDevice } from "../device.ts";

export interface Depth {
  readonly requests: number;
  /** The kernel splits what is larger. */
  readonly requestBytes: number;
}

/** For image files and where sysfs does not tell; also the most that is used. */
const MOST: Depth = { requests: 128, requestBytes: 1 << 20 };
const LEAST_REQUESTS = 4;

/** `share`: the part of the kernel's queue that this user of the device may fill. */
export function depthOf(dev: BlockDevice, share: number): Depth {
  const setting = (name: string) => (dev.isBlockDevice ? queueSetting(dev, name) : 0) || Infinity;
  const requests = Math.min(MOST.requests, Math.floor(setting("nr_requests") * share));
  const bytes = Math.min(MOST.requestBytes, setting("max_sectors_kb") * 1024);
  return {
    requests: Math.max(LEAST_REQUESTS, requests),
    requestBytes: Math.max(SM_SIZE, bytes - bytes % SM_SIZE),
  };
}

/** 0: unknown. A partition has the queue of its disk. */
function queueSetting(dev: BlockDevice, name: string): number {
  const rdev = Deno.statSync(`/proc/self/fd/${dev.fd}`).rdev ?? 0;
  const number = `${rdev >>> 8 & 0xfff}:${rdev & 0xff | rdev >>> 12 & 0xfff00}`;
  try {
    const dir = Deno.realPathSync(`/sys/dev/block/${number}`);
    const isPartition = [...Deno.readDirSync(dir)].some((entry) => entry.name === "partition");
    return Number(Deno.readTextFileSync(`${dir}/${isPartition ? "../" : ""}queue/${name}`));
  } catch (e) {
    if (e instanceof Deno.errors.NotFound || e instanceof Deno.errors.PermissionDenied) return 0;
    throw e;
  }
}
