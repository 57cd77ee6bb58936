/**
 * Drops pages of the kernel's cache for kernel_cache.ts, without deadlocking with our own READs.
 *
 * The kernel keeps a READ's pages locked until we answer it, and a drop waits for locked pages. But
 * the READ may be waiting for a cluster lock or for offline data, which it gets only after the
 * drop. Its pages hold nothing yet, and will get the data that is current at the time of the
 * answer. So a drop skips them. If a READ begins to wait while the kernel is already dropping its
 * range, the drop is repeated for the rest of the range. The thread that sent the first drop may
 * stay stuck at the READ's pages until the READ is answered, and nothing waits for that thread.
 *
 * Invariant: in any order of requests, a drop resolves once every page that was filled before it is
 * gone. It never waits for a parked READ. It does wait for the write-out of dirty pages (`writeOut`
 * in engine/op.ts), and for the `onSpared` callbacks.
 */

/** An offset beyond the last byte that a file can have. */
const END = Number.MAX_SAFE_INTEGER;

/** Bytes from `from` up to, not including, `to`. */
export interface ByteRange {
  readonly from: number;
  readonly to: number;
}

interface Read extends ByteRange {
  /** Called and awaited by each drop that skips this range. */
  readonly onSpared: (() => Promise<void>) | undefined;
}

interface Drop extends ByteRange {
  /** Called when a READ begins to wait within the range. */
  readonly obstructed: () => void;
}

interface Change extends ByteRange {
  readonly done: Promise<unknown>;
}

/** Asks the kernel to drop pages; resolves when they are gone, however long that takes. */
export type DropPages = (ino: number, from: number, to: number) => Promise<void>;

const overlap = (a: ByteRange, b: ByteRange): boolean => a.from < b.to && b.from < a.to;

export class PageLocks {
  /** The waiting READs, and the waiting WRITEs through the page cache, by inode. */
  readonly #reads = new Map<number, Set<Read>>();
  /** The drops that the kernel is carrying out, by inode. */
  readonly #drops = new Map<number, Set<Drop>>();
  /** The running changes of data, by inode. READs of their ranges must wait for them. */
  readonly #changes = new Map<number, Set<Change>>();

  constructor(
    private readonly dropPages: DropPages,
    /** Called when a drop may be stuck at pages of `ino` until their READ is answered. */
    private readonly onStuck: (ino: number) => void = () => {},
  ) {}

  /** Whether waiting requests keep pages of `ino` locked. */
  hasLocked(ino: number): boolean {
    return this.#reads.has(ino);
  }

  /** Registers `work` as a change of the range until it ends, and returns its result. */
  changing<T>(ino: number, range: ByteRange, work: Promise<T>): Promise<T> {
    const done = work.finally(() => remove(this.#changes, ino, change));
    const change: Change = { from: range.from, to: range.to, done };
    add(this.#changes, ino, change);
    return done;
  }

  /** Returns a promise for the end of a running change in the range, or null if there is none. */
  changeOf(ino: number, range: ByteRange): Promise<unknown> | null {
    for (const change of this.#changes.get(ino) ?? []) {
      if (overlap(change, range)) return change.done.catch(() => {});
    }
    return null;
  }

  /**
   * Records that a READ of these whole pages, or a WRITE through them, has to wait. Call the result
   * just before the request's answer.
   */
  wait(ino: number, offset: number, length: number, onSpared?: () => Promise<void>): () => void {
    const read: Read = { from: offset, to: offset + length, onSpared };
    add(this.#reads, ino, read);
    const stuck = [...this.#drops.get(ino) ?? []].filter((drop) => overlap(drop, read));
    for (const drop of stuck) drop.obstructed();
    if (stuck.length > 0) this.onStuck(ino);
    return () => remove(this.#reads, ino, read);
  }

  /** Drops the pages of `ino` from byte `from` up to `to` that were filled before this call. */
  async drop(ino: number, from = 0, to = END): Promise<void> {
    for (;;) {
      const range: ByteRange = { from, to };
      for (const read of this.#reads.get(ino) ?? []) {
        if (!overlap(range, read)) continue;
        const around = [read.onSpared?.()];
        if (from < read.from) around.push(this.drop(ino, from, read.from));
        if (read.to < to) around.push(this.drop(ino, read.to, to));
        await Promise.all(around);
        return;
      }
      if (await this.#try(ino, range)) return;
    }
  }

  /** Drops the range. Returns false early if the kernel may be stuck at a waiting READ's pages. */
  async #try(ino: number, range: ByteRange): Promise<boolean> {
    let obstructed = (): void => {};
    const stuck = new Promise<boolean>((resolve) => obstructed = () => resolve(false));
    const drop: Drop = { ...range, obstructed };
    add(this.#drops, ino, drop);
    try {
      return await Promise.race([
        this.dropPages(ino, range.from, range.to).then(() => true),
        stuck,
      ]);
    } finally {
      remove(this.#drops, ino, drop);
    }
  }
}

function add<T>(map: Map<number, Set<T>>, ino: number, entry: T): void {
  const set = map.get(ino);
  if (set === undefined) map.set(ino, new Set([entry]));
  else set.add(entry);
}

function remove<T>(map: Map<number, Set<T>>, ino: number, entry: T): void {
  const set = map.get(ino);
  set?.delete(entry);
  if (set?.size === 0) map.delete(ino);
}
