/**
 * Lets readers go first. Staging a small file takes about ten short turns of this thread and of the
 * mount, and each would queue behind a batch of some other job.
 *
 * Invariant: a batch gives way to one reader at most, so steady reading slows the jobs but stops none.
 */

import type { Volume } from "../../fs/live/volume.ts";
import type { ArchiveEnv } from "../base/env.ts";

const BATCH_CALLS: readonly PropertyKey[] = ["describe", "measure", "readWhole", "change"];
/** Smaller calls are quick, and carry what must not wait, such as the keeper's signs of life. */
const LEAST_BATCH = 32;
/** Who has waited for longer waits for a target, and gains nothing here. */
const FRESH_MS = 250;
/** Enough to learn of a new waiter. */
const LOOK_MS = 4;

async function giveWay({ clock, progress }: ArchiveEnv): Promise<void> {
  const since = progress.newestWaiterAt;
  if (since === null) return;
  while (progress.newestWaiterAt === since && Math.abs(clock.now() - since) < FRESH_MS) {
    await clock.sleep(LOOK_MS);
  }
}

/** The same environment, whose batches and pauses between steps (`sleep(0)`) give way to readers. */
export function inBackground<T extends ArchiveEnv>(env: T): T {
  const volume = new Proxy(env.volume, {
    get(own, name) {
      const member: unknown = own[name as keyof Volume];
      if (typeof member !== "function") return member;
      if (!BATCH_CALLS.includes(name)) return member.bind(own);
      return (items: readonly unknown[], ...rest: unknown[]) =>
        items.length < LEAST_BATCH
          ? member.call(own, items, ...rest)
          : giveWay(env).then(() => member.call(own, items, ...rest));
    },
  });
  const sleep = (ms: number) =>
    ms > 0 ? env.clock.sleep(ms) : env.clock.sleep(LOOK_MS).then(() => giveWay(env));
  return { ...env, volume, clock: { now: () => env.clock.now(), sleep } };
}
