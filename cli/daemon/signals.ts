/** The signals that a daemon listens to. */

/**
 * Calls `obey` at SIGTERM and SIGINT, but not while an earlier one is being obeyed. Returns what ends
 * that.
 */
export function onRequestToEnd(obey: (signal: "SIGTERM" | "SIGINT") => Promise<void>): () => void {
  let obeying: Promise<void> | null = null;
  const on = (signal: "SIGTERM" | "SIGINT") => (): void => {
    obeying ??= obey(signal).finally(() => obeying = null);
  };
  // A terminal that goes away is no reason to end.
  const ignore = () => {};
  const listeners = [
    ["SIGTERM", on("SIGTERM")],
    ["SIGINT", on("SIGINT")],
    ["SIGHUP", ignore],
  ] as const;
  for (const [name, listener] of listeners) Deno.addSignalListener(name, listener);
  return () => {
    for (const [name, listener] of listeners) Deno.removeSignalListener(name, listener);
  };
}
