/** The code that a mount's three workers share: their startup, mailbox and reports of failure. */

import { ENOLINK } from "../../format/errno.ts";
import { Counters } from "../../fs/io/counters.ts";
import { errnoOf, FsError } from "../../fs/io/errors.ts";
import { Gate } from "../../fs/io/gate.ts";
import { useFastCrc32c } from "../../fs/sys/crc.ts";
import { openDevice } from "../../fs/sys/device.ts";
import { listen } from "../../fs/sys/mailbox.ts";
import { lastingPath } from "../../fs/sys/paths.ts";
import { SystemReactor } from "../../fs/sys/reactor.ts";
import { HostRecords } from "../../fs/sys/host_record.ts";
import { type KeyRefusal, Keyring } from "../../net/keys/keyring.ts";
import { isReplaced, presentSlots, slotsOf, SmallBlocks } from "../../net/quorum/blocks.ts";
import { ownSlot } from "./own_slot.ts";
import { nowAndThen } from "./key_refusals.ts";
import type { SetKeys, SetOptions, ToMain, WorkerInit } from "./messages.ts";

export interface WorkerContext {
  readonly init: WorkerInit;
  readonly reactor: SystemReactor;
  readonly keyring: Keyring;
  readonly gate: Gate;
  readonly counters: Counters;
  readonly tell: (message: ToMain) => void;
  readonly log: (line: string) => void;
  readonly onKeyRefusal: (refusal: KeyRefusal) => void;
  /** Whether the mount `rid` is proven dead, or was declared dead with `assume_fenced`. */
  readonly knownDead: (rid: bigint) => boolean;
  /** Ends this mount, which has found on the metadata device that the cluster has fenced it. */
  readonly onFenced: () => void;
}

/** The worker's global scope, typed for its messages. */
const scope = self as unknown as {
  onmessage: ((e: MessageEvent<WorkerInit>) => void) | null;
  postMessage(message: ToMain): void;
};

/**
 * Runs a worker. It waits for the `WorkerInit` message, calls `start`, which returns the handler
 * for the mailbox, and then runs the event loop for ever. An error from `start` is reported to the
 * main thread. A later uncaught error ends the worker, which the main thread notices.
 */
export function runWorker<M>(
  start: (context: WorkerContext) => Promise<(message: M) => void> | ((message: M) => void),
): void {
  scope.onmessage = async (e) => {
    const init = e.data;
    const tell = (message: ToMain) => scope.postMessage(message);
    await useFastCrc32c();
    const reactor = new SystemReactor();
    const assumed = new Set(init.assumedDead);
    const records = new HostRecords(init.stateDir, init.fsid);
    const gate = new Gate(init.gate);
    // Pin the device now. Its path may later resolve differently: from another working directory,
    // or into the mount itself.
    const metaPath = lastingPath(init.metaPath);
    gate.lookout = {
      clock: reactor,
      replaced: () => {
        const gone = leaderIsReplaced(init, metaPath);
        if (gone) tell({ is: "failed", errno: ENOLINK, message: REPLACED });
        return gone;
      },
    };
    const context: WorkerContext = {
      init,
      reactor,
      keyring: new Keyring(init.keys),
      gate,
      counters: new Counters(init.counters, init.thread),
      tell,
      log: (line) => tell({ is: "log", line }),
      onKeyRefusal: nowAndThen(reactor, (refusal) => tell({ is: "keyRefused", refusal })),
      knownDead: (rid) => assumed.has(rid) || records.provablyDead(rid),
      onFenced: () => tell({ is: "failed", errno: ENOLINK, message: FENCED }),
    };
    try {
      const receive = await start(context);
      listen(reactor, init.mailbox, (message) => {
        const m = message as M | SetOptions | SetKeys;
        if (isSetOptions(m)) Object.assign(init.options, m.options);
        else if (isSetKeys(m)) context.keyring.replace(m.keys);
        else receive(m);
      });
    } catch (error) {
      tell(failure(error));
      return;
    }
    await reactor.run();
  };
}

const isSetOptions = (message: unknown): message is SetOptions =>
  (message as SetOptions).do === "setOptions";

const isSetKeys = (message: unknown): message is SetKeys => (message as SetKeys).do === "setKeys";

const REPLACED =
  "this host did not run for longer than the heartbeat timeout, and another leader " +
  "was elected: nothing more is written";

const FENCED = "this mount was fenced: the cluster has gone on without it; " +
  "what was not committed is lost; mount it again";

/**
 * Checks in the quorum blocks whether another leader has replaced this mount. It opens its own
 * device handle, because the worker's other handles may be in use.
 */
function leaderIsReplaced(init: WorkerInit, metaPath: string): boolean {
  const device = openDevice(metaPath, { write: false });
  try {
    const blocks = new SmallBlocks(device, init.fsid);
    const slots = presentSlots(slotsOf(blocks.readSuper().qconf, ownSlot(init.options)));
    const records = slots.map((slot) => blocks.readSlot(slot));
    return isReplaced(records, init.options.quorumSlotNr, init.rid);
  } catch (e) {
    if (e instanceof FsError) return true; // If the blocks are unreadable, assume the worst.
    throw e;
  } finally {
    device.close();
  }
}

/** Converts an error into the "failed" message, which makes the main thread end the mount. */
export function failure(e: unknown): ToMain {
  const message = e instanceof FsError ? e.message : e instanceof Error ? `${e.stack}` : String(e);
  return { is: "failed", errno: errnoOf(e), message };
}
