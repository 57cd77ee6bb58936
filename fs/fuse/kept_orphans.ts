/**
 * Has the kernel forget files that another node deleted: nobody may free their space while it knows
 * them. Most go with their lock (kernel_cache.ts). Left are those that were in use at that moment,
 * and before Linux 6.18 all; the scan for orphans finds them.
 *
 * Invariant: no request and no lock waits for this, so it may wait for anything in the kernel.
 */

import type { ServeContext } from "./handler.ts";
import type { KnownNames } from "./known_names.ts";

/** What is told of each orphan that this mount refers to. */
export function orphanEvictor(
  { fs: { refs }, kernel, notifier }: ServeContext,
  names: KnownNames,
): (ino: number) => void {
  const queue = new Set<number>();
  const isKept = (ino: number) => refs.lookupCount(ino) > 0 && refs.openCount(ino) === 0;

  const evict = async (ino: number): Promise<void> => {
    if (kernel.prunes) await notifier.prune([ino]);
    else for (const { dir, name } of names.take(ino)) await notifier.dropName(dir, name);
  };
  // One at a time: each takes a thread.
  const drain = async (): Promise<void> => {
    for (const ino of queue) {
      if (isKept(ino)) await evict(ino);
      queue.delete(ino);
    }
  };
  return (ino) => {
    const idle = queue.size === 0;
    queue.add(ino);
    if (idle) void drain();
  };
}
