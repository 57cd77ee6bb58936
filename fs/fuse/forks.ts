/**
 * Tells mapped_reads.ts whether a program may have forked during one of its direct READs.
 *
 * Before Linux 6.12, FUSE holds the pages of a read's buffer in a way that fork(2) does not notice.
 * If another thread forks, and the program then writes anywhere in such a page, the program gets a
 * copy of that page. Our answer lands in the original, and the read succeeds with wrong bytes.
 *
 * The kernel does not report forks, so any new process or thread on the host counts as one. We look
 * back as far as the thread's previous READ, because a READ may be queued long before we see it.
 */

import { O_DIRECT } from "../../format/linux.ts";
import type { CallerThreads } from "../io/caller_threads.ts";
import { PINNING_MINOR } from "./abi.ts";
import type { KernelFeatures } from "./init.ts";
import type { FuseRequest } from "./request.ts";

/** The table of known threads is emptied at this size. */
const MAX_THREADS = 4096;

export class Forks {
  /** For each thread, the host's newest pid when the mount last protected a READ of that thread. */
  readonly #newestPids = new Map<number, number>();

  constructor(
    private readonly kernel: Pick<KernelFeatures, "minor">,
    private readonly threads: Pick<CallerThreads, "newestPid">,
  ) {}

  /** Whether the answer to this READ, of a file opened with `flags`, may miss the caller's buffer. */
  mayHaveHit(
    { pid, node, ino }: Pick<FuseRequest, "pid" | "node" | "ino">,
    flags: number,
  ): boolean {
    if (this.kernel.minor >= PINNING_MINOR || pid === 0) return false;
    // open(2) forbids forking during O_DIRECT on any filesystem, and such reads may be asynchronous.
    // We still protect aliases, because the archive's agent uses O_DIRECT on them.
    if ((flags & O_DIRECT) !== 0 && node === ino) return false;
    const newest = this.threads.newestPid();
    return newest === null || newest !== this.#newestPids.get(pid);
  }

  /** Notes that earlier forks can no longer harm the thread, whose READ is being protected. */
  protecting(thread: number): void {
    const newest = this.threads.newestPid();
    if (this.#newestPids.size === MAX_THREADS) this.#newestPids.clear();
    if (newest !== null) this.#newestPids.set(thread, newest);
  }
}
