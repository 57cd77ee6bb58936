/** The device queues of a mount's workers. */

import type { BlockDevice } from "../../fs/sys/device.ts";
import { SystemQueue } from "../../fs/sys/queue/system_queue.ts";
import type { WorkerContext } from "./worker.ts";

/** Of the kernel's queue of a device. The rest is for direct calls, and for requests that it splits. */
const SHARES = { data: 3 / 4, meta: 1 / 2, server: 1 / 4, quorum: 1 / 32, discards: 1 / 32 };

export function openQueue(
  { init, reactor, log }: WorkerContext,
  dev: BlockDevice,
  user: keyof typeof SHARES,
): SystemQueue {
  // The quorum makes no direct call, however fast the device is now; its rare requests need no more.
  // The server only discards on the data device, which threads do anyway.
  const method = user === "quorum" || user === "discards" ? "threads" : init.options.ioMethod;
  const queue = new SystemQueue(dev, reactor, method, SHARES[user]);
  if (user === "data" || user === "meta") log(String(queue));
  return queue;
}
