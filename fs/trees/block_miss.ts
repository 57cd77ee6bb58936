/**
 * Reading trees without waiting for the device. Tree code is synchronous: where a block is not in
 * memory, a cache that `suspends` asks the device's queue for it and throws `BlockMiss`. The reader
 * waits for that and starts over, so only work that can be repeated may run this way.
 */

export class BlockMiss {
  /** `loaded` rejects with DeviceError or CorruptError. */
  constructor(readonly blkno: number, readonly loaded: Promise<void>) {}
}

/** The switch of a block cache. */
export interface Suspending {
  /** False: a read that misses waits for the device. */
  suspends: boolean;
}

const MAX_MISSES = 1024;
const MAX_MISSES_OF_BLOCK = 3;

/**
 * The misses of one piece of work. One that needs more blocks at once than the cache holds would
 * start over for ever: it has to wait for the device instead.
 */
export class Misses {
  readonly #ofBlock = new Map<number, number>();
  #isStuck = false;

  get isStuck(): boolean {
    return this.#isStuck;
  }

  /** Returns what to wait for. */
  note({ blkno, loaded }: BlockMiss): Promise<void> {
    const count = (this.#ofBlock.get(blkno) ?? 0) + 1;
    this.#ofBlock.set(blkno, count);
    this.#isStuck ||= count >= MAX_MISSES_OF_BLOCK || this.#ofBlock.size >= MAX_MISSES;
    return loaded;
  }
}

export function withSuspension<T>(cache: Suspending, suspends: boolean, work: () => T): T {
  const before = cache.suspends;
  cache.suspends = suspends;
  try {
    return work();
  } finally {
    cache.suspends = before;
  }
}

/** Work in steps: whoever drives it awaits what it yields. */
export type Steps<T> = Generator<Promise<void> | void, T>;

/** Repeats `work` until it finds all its blocks. */
export function* loading<T>(cache: Suspending, work: () => T): Steps<T> {
  for (let misses: Misses | undefined;;) {
    try {
      return withSuspension(cache, misses?.isStuck !== true, work);
    } catch (e) {
      if (!(e instanceof BlockMiss)) throw e;
      yield (misses ??= new Misses()).note(e);
    }
  }
}

/** As `loading`. The result must not be a window of a block: others run before it is seen. */
export async function whenLoaded<T>(cache: Suspending, work: () => T): Promise<T> {
  for (const steps = loading(cache, work);;) {
    const step = steps.next();
    if (step.done === true) return step.value;
    await step.value;
  }
}
