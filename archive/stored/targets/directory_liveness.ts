/**
 * Gives a directory target the `Liveness` of its directory, and probes that directory.
 *
 * Invariants:
 * - All targets of a process on one directory share one `Liveness`, which outlives them. A daemon
 *   opens its targets again at each reload, and every new target would otherwise lose a few more
 *   threads to a server that still hangs.
 * - A directory gets a new `Liveness` when another filesystem is mounted there. The calls and the
 *   probe on a mount that was detached may never return.
 */

import { statfs } from "node:fs/promises";
import { alignedBuffer } from "../../../fs/live/buffers.ts";
import { O_NONBLOCK, O_RDONLY } from "../../../fs/sys/libc.ts";
import { mountTable } from "../../../fs/sys/mount_table.ts";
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

/** The mount table is read at most this often. */
const TABLE_MS = 1000;

/** Identifies the mounts that lie over `root`. Makes no call on them, since they may hang. */
const mountsOver = (root: string): string =>
  mountTable().filter(({ target }) => `${root}/`.startsWith(target.replace(/\/?$/, "/")))
    .map(({ device }) => device).join();

export class WatchedDirectory {
  /** Each is called when a probe is late. A target removes its own when it is closed. */
  readonly listeners = new Set<() => void>();
  #liveness: Liveness;
  #mounts: string;
  #lookedAt = -Infinity;

  constructor(private readonly root: string, private readonly deadlineMs: number) {
    this.#liveness = this.#newLiveness();
    this.#mounts = mountsOver(root);
  }

  get liveness(): Liveness {
    if (performance.now() - this.#lookedAt < TABLE_MS) return this.#liveness;
    const before = this.#mounts;
    [this.#mounts, this.#lookedAt] = [mountsOver(this.root), performance.now()];
    if (this.#mounts !== before) {
      this.#liveness[Symbol.dispose]();
      this.#liveness = this.#newLiveness();
    }
    return this.#liveness;
  }

  #newLiveness(): Liveness {
    return new Liveness({
      // An error is an answer too, such as that there is no label yet.
      probe: () => Promise.allSettled([readLabel(this.root)]),
      isInKernel: true,
      onLateProbe: () => this.listeners.forEach((listener) => listener()),
      deadlineMs: this.deadlineMs,
    });
  }
}

const watched = new Map<string, WatchedDirectory>();

export function watchedDirectory(root: string, deadlineMs: number): WatchedDirectory {
  const key = `${deadlineMs} ${root}`;
  if (!watched.has(key)) watched.set(key, new WatchedDirectory(root, deadlineMs));
  return watched.get(key)!;
}
