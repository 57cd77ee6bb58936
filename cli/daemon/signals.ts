/** The signals that a daemon listens to. */

/**
 * Calls `obey` at SIGTERM and SIGINT, but not while an earlier one is being obeyed. Returns what ends
 * that.
 */
export function onRequestToEnd(obey: () => Promise<void>): () => void {
  let obeying: Promise<void> | null = null;
  const onSignal = (): void => {
    obeying ??= obey().finally(() => obeying = null);
  };
  // A terminal that goes away is no reason to end.
  const listeners = [["SIGTERM", onSignal], ["SIGINT", onSignal], ["SIGHUP", () => {}]] as const;
  for (const [name, listener] of listeners) Deno.addSignalListener(name, listener);
  return () => {
    for (const [name, listener] of listeners) Deno.removeSignalListener(name, listener);
  };
}
