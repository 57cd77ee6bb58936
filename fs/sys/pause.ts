/** Waiting by the runtime's timers, for commands and the main isolate: they have no reactor. */

export const pause = (ms: number): Promise<void> =>
  new Promise((resolve) => setTimeout(resolve, ms));

/** Looks again and again until `done`, for `ms` at most. */
export async function pauseUntil(done: () => boolean, ms: number): Promise<void> {
  const end = performance.now() + ms;
  while (!done() && performance.now() < end) await pause(10);
}
