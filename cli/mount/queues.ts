/** The device queues of a mount's workers. */

import type { BlockDevice } from "../../fs/sys/device.ts";
import { SystemQueue } from "../../fs/sys/queue/system_queue.ts";
import type { WorkerContext } from "./worker.ts";

/** Of the kernel's queue of a device. The rest is for the quorum, and for requests that it splits. */
const SHARES = { data: 3 / 4, meta: 1 / 2, server: 1 / 4 };

export function openQueue(
  { init, reactor, log }: WorkerContext,
  dev: BlockDevice,
  user: keyof typeof SHARES,
): SystemQueue {
  const queue = new SystemQueue(dev, reactor, init.options.ioMethod, SHARES[user]);
  if (user !== "server") log(String(queue));
  return queue;
}
