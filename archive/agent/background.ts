/**
 * Makes background jobs wait briefly for programs that are reading offline files. Staging a small
 * file takes about ten short steps in this thread and in the mount. Without this file, each step
 * could queue behind a large batch of some other job.
 *
 * Invariant: a batch waits for at most one reader, so constant reading slows the jobs but never
 * stops them.
 */

import type { Volume } from "../../fs/live/volume.ts";
import type { ArchiveEnv } from "../base/env.ts";

const BATCH_CALLS: readonly PropertyKey[] = ["describe", "measure", "readWhole", "change"];
/**
 * A call to the mount is delayed only if it has at least this many items. Smaller calls are quick,
 * and some must not wait, such as the keeper's heartbeats.
 */
const LEAST_BATCH = 32;
/**
 * The longest time for which the jobs pause for one reader. A reader that has waited longer is
 * waiting for a target, so pausing the jobs would not help it.
 */
const FRESH_MS = 250;
/**
 * The interval at which a paused job checks the readers again. It is long enough for the agent to
 * notice a program that has begun to wait for offline data.
 */
const LOOK_MS = 4;

async function giveWay({ clock, progress }: ArchiveEnv): Promise<void> {
  const since = progress.newestWaiterAt;
  if (since === null) return;
  while (progress.newestWaiterAt === since && clock.monotonic() - since < FRESH_MS) {
    await clock.sleep(LOOK_MS);
  }
}

/**
 * Returns a copy of `env` in which large calls to the mount, and the pauses between steps
 * (`sleep(0)`), first wait for a new reader to be served.
 */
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
  return { ...env, volume, clock: { ...env.clock, sleep } };
}
