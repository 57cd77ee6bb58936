/** Implements `ArchiveClock` with the system's clock and timers. */

import type { ArchiveClock } from "../base/env.ts";

/** The longest delay that `setTimeout` supports. A longer timer would fire at once. */
const LONGEST_TIMER_MS = 2 ** 31 - 1;

export function systemClock(signal: AbortSignal): ArchiveClock {
  const sleep = async (ms: number): Promise<void> => {
    signal.throwIfAborted();
    const { promise, resolve } = Promise.withResolvers<unknown>();
    const timer = setTimeout(resolve, Math.max(0, Math.min(ms, LONGEST_TIMER_MS)));
    signal.addEventListener("abort", resolve);
    await promise;
    clearTimeout(timer);
    signal.removeEventListener("abort", resolve);
    signal.throwIfAborted();
    if (ms > LONGEST_TIMER_MS) await sleep(ms - LONGEST_TIMER_MS);
  };
  const monotonic = () => Math.floor(performance.timeOrigin + performance.now());
  return { now: Date.now, monotonic, sleep };
}
