/**
 * Connects a mount to net/health/. The fs worker answers the server's HEALTH requests, and the main
 * thread sends pulses while the fs worker does not answer.
 */

import type { Ipv4Addr } from "../../fs/io/env.ts";
import { FsError } from "../../fs/io/errors.ts";
import type { BlockDevice } from "../../fs/sys/device.ts";
import { post } from "../../fs/sys/mailbox.ts";
import { type Pulse, PULSE_MS } from "../../net/health/pulse.ts";
import { HealthResponder } from "../../net/health/responder.ts";
import type { HealthSummary } from "../../net/health/summary.ts";
import type { ClusterKey } from "../../net/keys/keyring.ts";
import { type Log, reasonOf, withoutRepeats } from "../../net/log.ts";
import type { ToServer } from "./messages.ts";
import { withNetwork } from "./network.ts";
import type { WorkerContext } from "./worker.ts";

export function healthAnswers(
  { init, reactor, tell }: WorkerContext,
  serverTerm: () => number,
  commitUnderWay: () => number,
  devices: readonly [meta: BlockDevice, data: BlockDevice],
) {
  const slot = init.options.quorumSlotNr, responder = new HealthResponder(reactor, slot);
  let followed = 0;
  return (summary: HealthSummary, server: Ipv4Addr): Uint8Array => {
    const term = serverTerm(), standBy: ToServer = { do: "standBy", term };
    if (slot >= 0 && term !== followed) post(init.serverBox, standBy);
    followed = term;
    tell({ is: "watched", server, term, summary });
    return responder.answer(summary, commitUnderWay(), devices.map(sizeNow));
  };
}

/**
 * Returns the device's size, or the last known one if the kernel does not tell. An image file sets
 * no limit: it needs no rescan, and asking for its size could block.
 */
function sizeNow(device: BlockDevice): number {
  if (!device.isBlockDevice) return Number.MAX_SAFE_INTEGER;
  try {
    device.grow();
  } catch (e) {
    if (!(e instanceof FsError)) throw e;
  }
  return device.size;
}

/** Sends pulses when they are due, until the returned function is called. */
export function keepPulsing(
  pulse: Pulse,
  source: number | null,
  keys: () => readonly ClusterKey[],
  log: Log,
): () => void {
  const logOnce = withoutRepeats(log);
  let sending: Promise<void> | null = null;
  const timer = setInterval(() => {
    if (!pulse.isDue()) return;
    sending ??= withNetwork(keys(), (network) => pulse.send(network), source)
      .catch((e) =>
        logOnce(`warning: cannot show the leader that this mount lives: ${reasonOf(e)}`)
      )
      .finally(() => sending = null);
  }, PULSE_MS);
  return () => clearInterval(timer);
}
