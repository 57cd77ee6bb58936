/**
 * Gives a directory target the `Liveness` of its directory, and probes that directory.
 *
 * Invariant: all targets of a process on one directory share one `Liveness`, which outlives them. A
 * daemon opens its targets again at each reload, and every new target would otherwise lose a few
 * more threads to a server that still hangs.
 */

import { statfs } from "node:fs/promises";
import { alignedBuffer } from "../../../fs/live/buffers.ts";
import { O_NONBLOCK, O_RDONLY } from "../../../fs/sys/libc.ts";
import { PAGE } from "../../../fs/sys/memory.ts";
import { Liveness } from "../../base/liveness.ts";
import { DiskFile } from "./disk_file.ts";

/**
 * Waits for an answer of the filesystem. A network filesystem passes `statfs` to its server. A local
 * or FUSE filesystem answers that from memory, so this also reads a label past the caches.
 */
async function readLabel(root: string): Promise<void> {
  await statfs(root);
  const [{ name }] = await Array.fromAsync(Deno.readDir(`${root}/labels`));
  using file = await DiskFile.open(`${root}/labels/${name}`, O_RDONLY | O_NONBLOCK);
  file.setDirect(true);
  await file.read(alignedBuffer(PAGE), 0);
}

interface WatchedDirectory {
  readonly liveness: Liveness;
  /** Each is called when a probe is late. A target removes its own when it is closed. */
  readonly listeners: Set<() => void>;
}

const watched = new Map<string, WatchedDirectory>();

export function watchedDirectory(root: string, deadlineMs: number): WatchedDirectory {
  const key = `${deadlineMs} ${root}`;
  if (!watched.has(key)) {
    const listeners = new Set<() => void>();
    const liveness = new Liveness({
      // An error is an answer too, such as that there is no label yet.
      probe: () => Promise.allSettled([readLabel(root)]),
      isInKernel: true,
      onLateProbe: () => listeners.forEach((listener) => listener()),
      deadlineMs,
    });
    watched.set(key, { liveness, listeners });
  }
  return watched.get(key)!;
}
