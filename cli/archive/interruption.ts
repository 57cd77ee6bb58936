/**
 * Work that has something to take back when a signal ends the command.
 *
 * Invariant: once a signal has come, it alone decides the exit status. The work usually fails because of
 * what is taken back, and that is no error to report.
 */

import { pause } from "../../fs/sys/pause.ts";
import { isUnderNohup } from "../terminal/nohup.ts";

const SIGNALS = [["SIGHUP", 1], ["SIGINT", 2], ["SIGTERM", 15]] as const;
/** Who has pressed Ctrl-C does not wait longer for a peer that does not answer. */
const UNDO_MS = 5000;

/** Runs `work`. At a signal it runs `undo` instead, and ends the process as the signal would have. */
export async function undoneAtSignal(
  work: () => Promise<void>,
  undo: () => Promise<void>,
): Promise<void> {
  using listeners = new DisposableStack();
  const signal = Promise.withResolvers<number>();
  for (const [name, nr] of SIGNALS) {
    if (name === "SIGHUP" && isUnderNohup()) continue;
    const listener = () => signal.resolve(nr);
    Deno.addSignalListener(name, listener);
    listeners.defer(() => Deno.removeSignalListener(name, listener));
  }
  const nr = await Promise.race([work(), signal.promise]);
  if (nr === undefined) return;
  await Promise.race([undo(), pause(UNDO_MS)]).finally(() => Deno.exit(128 + nr));
}
