/**
 * A draft in a directory target: a pack that is written directly on the target, and gets its key
 * when it is committed.
 *
 * The pack's writer goes back to fill in chunk tables. Direct I/O does not allow such small,
 * unaligned writes, so the draft is written through the host's page cache. Each time a certain
 * amount of data (a *window*) has been written, that data is synced and dropped from the cache in
 * the background, while the next window is being written.
 *
 * Invariant: after a call on the file has failed, nothing more is written, and the file never gets
 * a key.
 */

import type { Draft } from "../../base/target.ts";
import type { DiskFile } from "./disk_file.ts";

/**
 * The window size adapts to the target's speed, so that a fast target needs few syncs, and a sync
 * on a slow target does not miss its deadline.
 */
const LEAST_WINDOW_BYTES = 4 << 20, MOST_WINDOW_BYTES = 128 << 20, QUICK_SYNC_MS = 1000;

/** The data that a call may have to transfer. */
export interface CallBytes {
  /** The bytes that the call itself reads or writes. */
  readonly moved?: number;
  /**
   * The cached data that the call may have to write out first, since a filesystem can cache a whole
   * file until it is synced or closed. The call's deadline is extended by the time for these bytes.
   */
  readonly unsynced?: number;
}

/** A new file below `.incoming`. */
export interface IncomingFile {
  readonly file: DiskFile;
  /** Runs `work` with a deadline. A failure becomes a `TargetError`. */
  call(work: () => Promise<void>, bytes: CallBytes): Promise<void>;
  /** Durably renames the file, which must be closed, to `key`. */
  publish(key: string): Promise<void>;
  /** Closes the file and removes its temporary name. Never fails. */
  discard(): Promise<void>;
}

export class DirectoryDraft implements Draft {
  #failure: Error | null = null;
  #syncing = Promise.resolve();
  #windowBytes = LEAST_WINDOW_BYTES;
  #unsyncedBytes = 0;
  #syncingBytes = 0;
  #discarded: Promise<void> | undefined;

  constructor(private readonly incoming: IncomingFile) {}

  /**
   * Tests whether the file can be overwritten and truncated. Some filesystems allow only sequential
   * writes.
   */
  async canRewrite(): Promise<boolean> {
    await this.write(new Uint8Array(2), 0);
    await this.#attempt((file) => file.sync());
    await this.write(new Uint8Array(1), 0);
    await this.#attempt((file) => file.truncate(1));
    return this.#failure === null;
  }

  async write(data: Uint8Array, offset: number): Promise<void> {
    // Allow extra time, because this write may have to wait for the sync of the previous window.
    await this.#attempt((file) => file.write(data, offset), this.#syncingBytes, data.length);
    this.#unsyncedBytes += data.length;
    if (this.#unsyncedBytes < this.#windowBytes) return;
    await this.#syncing;
    [this.#syncingBytes, this.#unsyncedBytes] = [this.#unsyncedBytes, 0];
    this.#syncing = this.#attempt((file) => this.#syncWindow(file), this.#syncingBytes)
      .then(() => void (this.#syncingBytes = 0));
  }

  async #syncWindow(file: DiskFile): Promise<void> {
    using beside = file.duplicate();
    const began = performance.now();
    await beside.sync();
    await beside.dropCache();
    this.#windowBytes = performance.now() - began < QUICK_SYNC_MS
      ? Math.min(2 * this.#windowBytes, MOST_WINDOW_BYTES)
      : Math.max(this.#windowBytes / 2, LEAST_WINDOW_BYTES);
  }

  async commit(key: string, size: number): Promise<void> {
    try {
      await this.#syncing;
      await this.#attempt((file) => file.truncate(size), size);
      await this.#attempt((file) => file.sync().then(() => file.close()), size);
      if (this.#failure !== null) throw this.#failure;
      await this.incoming.publish(key);
    } finally {
      await this.discard();
    }
  }

  discard(): Promise<void> {
    return this.#discarded ??= this.#syncing.then(() => this.incoming.discard());
  }

  async #attempt(work: (file: DiskFile) => Promise<void>, unsynced = 0, moved = 0): Promise<void> {
    if (this.#failure !== null) return;
    await this.incoming.call(() => work(this.incoming.file), { unsynced, moved }).catch((e) =>
      this.#failure ??= e
    );
  }
}
