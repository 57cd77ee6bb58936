/**
 * Frees the blocks that were allocated for cached pages of holes (fs/ops/page_space.ts), if no
 * program has stored into those pages. A sparse file therefore stays sparse when it is read. The
 * handlers call this when a file is closed, when its lock is lost, after each such allocation, and
 * before an ioctl that treats a hole differently from a block.
 *
 * Invariants:
 * - A block is freed only when no program can store into its page: the page has been dropped and
 *   written out, or the file is no longer open for reading and writing.
 * - A mount keeps about two batches of unused blocks at most.
 */

import { SM_SIZE } from "../../format/constants.ts";
import type { Fs } from "../engine/fs.ts";
import { FsError } from "../io/errors.ts";
import { freePageBlocks } from "../ops/page_space.ts";
import type { KernelCache } from "./kernel_cache.ts";

/** The blocks of one batch (256 MiB). On a small device, a batch is `DEVICE_SHARE` of the device. */
const BATCH_BLOCKS = 65536, DEVICE_SHARE = 1 / 32;

export class UnusedBlocks {
  /** The mark, and the number of blocks ever allocated, at the beginning of the present batch. */
  #batch = { mark: -1, added: 0 };
  #isDropping = false;
  #isStopped = false;
  /** The freeing that no caller waits for. */
  readonly #running = new Set<Promise<void>>();

  constructor(private readonly fs: Fs, private readonly cache: KernelCache) {}

  /** When a batch is full, drops the pages of the batch before it, and frees what is unused. */
  allocated(): void {
    const { pageBlocks, superBlock } = this.fs, { mark, added } = this.#batch;
    const limit = Math.min(BATCH_BLOCKS, superBlock.totalDataBlocks * DEVICE_SHARE);
    if (pageBlocks.added - added < limit || this.#isDropping) return;
    this.#batch = { mark: pageBlocks.mark(), added: pageBlocks.added };
    this.#isDropping = true;
    this.#dropUpTo(mark).catch(ignoreFsError).finally(() => this.#isDropping = false);
  }

  async #dropUpTo(mark: number): Promise<void> {
    const { pageBlocks } = this.fs;
    for (const ino of [...pageBlocks.files.keys()]) {
      const ranges = pageBlocks.runsUpTo(ino, mark).map(bytesOf);
      if (ranges.length === 0) continue;
      await this.cache.flushRanges(ino, ranges);
      await this.#freeInBackground(ino, mark);
    }
  }

  /**
   * Turns the unused blocks from byte `from` up to `to` back into holes, after dropping their pages.
   * Returns null if there are none.
   */
  restoreHoles(ino: number, from = 0, to = Infinity): Promise<void> | null {
    const { pageBlocks } = this.fs;
    if (!pageBlocks.files.has(ino)) return null;
    const mark = pageBlocks.mark();
    const runs = pageBlocks.runsUpTo(ino, mark).map(({ first, end }) => ({
      first: Math.max(first, Math.floor(from / SM_SIZE)),
      end: Math.min(end, Math.ceil(to / SM_SIZE)),
    })).filter(({ first, end }) => first < end);
    if (runs.length === 0) return null;
    return this.cache.flushRanges(ino, runs.map(bytesOf))
      .then(() => freePageBlocks(this.fs, ino, mark, false, runs)).catch(ignoreFsError);
  }

  /** Called after a handle of the file has been released. */
  released(ino: number): void {
    const { pageBlocks } = this.fs;
    if (!pageBlocks.files.has(ino) || this.cache.isMappable(ino)) return;
    void this.#freeInBackground(ino, pageBlocks.mark());
  }

  /** Runs `dropPages`, which precedes the loss of the lock of these inodes, and frees their blocks. */
  revoked(
    first: number,
    last: number,
    dropPages: () => void | Promise<void>,
  ): void | Promise<void> {
    const { pageBlocks } = this.fs;
    if (pageBlocks.files.size === 0) return dropPages();
    const inos = pageBlocks.files.keys().filter((ino) => ino >= first && ino <= last).toArray();
    if (inos.length === 0) return dropPages();
    const mark = pageBlocks.mark();
    return Promise.resolve(dropPages()).then(async () => {
      for (const ino of inos) await this.#free(ino, mark, true);
    });
  }

  /** Frees all unused blocks. Call it at unmount, when the kernel has no pages any more. */
  async stop(): Promise<void> {
    const { pageBlocks } = this.fs, mark = pageBlocks.mark();
    for (const ino of [...pageBlocks.files.keys()]) void this.#freeInBackground(ino, mark);
    this.#isStopped = true;
    await Promise.all(this.#running);
  }

  #freeInBackground(ino: number, mark: number): Promise<void> {
    if (this.#isStopped) return Promise.resolve();
    const freed = this.#free(ino, mark, false).finally(() => this.#running.delete(freed));
    this.#running.add(freed);
    return freed;
  }

  async #free(ino: number, mark: number, isRevoked: boolean): Promise<void> {
    try {
      await freePageBlocks(this.fs, ino, mark, isRevoked);
    } catch (e) {
      // The file is gone, or cannot be changed. Its blocks are freed when it is deleted or released.
      ignoreFsError(e);
      this.fs.pageBlocks.files.delete(ino);
    }
  }
}

const bytesOf = ({ first, end }: { first: number; end: number }) => ({
  from: first * SM_SIZE,
  to: end * SM_SIZE,
});

function ignoreFsError(e: unknown): void {
  if (!(e instanceof FsError)) throw e;
}
