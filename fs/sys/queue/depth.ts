/**
 * How much a device takes at once. io_submit(2) sleeps when the kernel's queue of a device is full,
 * so we keep below that and let the rest wait in our own queue.
 */

import { SM_SIZE } from "../../../format/constants.ts";
import { assert } from "../../io/errors.ts";
import type { BlockDevice } from "../device.ts";
import { PAGE } from "../memory.ts";

export interface Depth {
  readonly requests: number;
  /** The kernel splits what is larger. */
  readonly requestBytes: number;
  /** And what is larger than this, unless its pages happen to be neighbours in memory. */
  readonly scatteredBytes: number;
}

/** For image files and where sysfs does not tell; also the most that is used. */
const MOST = { requests: 128, requestBytes: 1 << 20 };
const LEAST_REQUESTS = 4;

/** `share`: the part of the kernel's queue that this user of the device may fill. */
export function depthOf(dev: BlockDevice, share: number): Depth {
  assert(share > 0, "a queue without a share of its device");
  const setting = (name: string) => (dev.isBlockDevice ? queueSetting(dev, name) : 0) || Infinity;
  const shared = Math.min(MOST.requests, Math.floor(setting("nr_requests") * share));
  const requests = Math.max(LEAST_REQUESTS, shared);
  const scatteredBytes = Math.min(MOST.requestBytes, setting("max_segments") * PAGE);
  // A transfer fits into the quarter of the queue that reads and writes leave to each other.
  const fitting = scatteredBytes * Math.floor(requests / 4);
  const bytes = Math.min(MOST.requestBytes, fitting, setting("max_sectors_kb") * 1024);
  return { requests, requestBytes: Math.max(SM_SIZE, bytes - bytes % SM_SIZE), scatteredBytes };
}

/** The places in the kernel's queue that a transfer may take. */
export const placesOf = (depth: Depth, bytes: number): number =>
  Math.max(1, Math.ceil(bytes / depth.scatteredBytes));

/** An image counts as able: only trying shows whether its filesystem punches holes. */
export const takesDiscards = (dev: BlockDevice): boolean =>
  !dev.isBlockDevice || queueSetting(dev, "discard_max_bytes") > 0;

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
