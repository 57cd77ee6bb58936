/** Keeps several calls in flight at once, to hide the latency of a mount or a server. */

/**
 * Runs `work` on each item, with at most `most` calls at once. After a failure, no further call
 * starts, and the first failure is thrown once the running calls have ended.
 */
export async function inFlight<T>(
  most: number,
  items: Iterable<T>,
  work: (item: T) => Promise<void>,
): Promise<void> {
  const iterator = items[Symbol.iterator](), failures: unknown[] = [];
  async function drain(): Promise<void> {
    while (failures.length === 0) {
      const next = iterator.next();
      if (next.done) return;
      await work(next.value);
    }
  }
  await Promise.all(Array.from({ length: most }, () => drain().catch((e) => failures.push(e))));
  if (failures.length > 0) throw failures[0];
}

/**
 * Runs `work` on each item, with at most `most` calls at once, and yields the results in the order
 * of the items. If `items` throws, that error is thrown after the results of the earlier items. If
 * `most` is 1, no work runs while the caller handles a result.
 */
export async function* resultsInFlight<T, R>(
  most: number,
  items: AsyncIterable<T> | Iterable<T>,
  work: (item: T) => Promise<R>,
): AsyncIterable<R> {
  const underWay: Promise<R>[] = [], failures: unknown[] = [];
  async function* untilFailure() {
    try {
      yield* items;
    } catch (e) {
      failures.push(e);
    }
  }
  try {
    for await (const item of untilFailure()) {
      const result = work(item);
      result.catch(() => {}); // The error is thrown below, when this result is awaited.
      if (underWay.push(result) === most) yield await underWay.shift()!;
    }
    while (underWay.length > 0) yield await underWay.shift()!;
    if (failures.length > 0) throw failures[0];
  } finally {
    await Promise.allSettled(underWay);
  }
}
