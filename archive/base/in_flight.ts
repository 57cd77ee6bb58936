/** Several calls at once, to hide the way to a mount or a server. */

/** After a failure nothing more is begun, and it is thrown when all work has ended. */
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
 * The results come in the order of the items, and a failure of `items` after them. With `most` of 1, no
 * work runs while the caller has a result.
 */
export async function* resultsInFlight<T, R>(
  most: number,
  items: AsyncIterable<T>,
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
      result.catch(() => {}); // Thrown at its turn.
      if (underWay.push(result) === most) yield await underWay.shift()!;
    }
    while (underWay.length > 0) yield await underWay.shift()!;
    if (failures.length > 0) throw failures[0];
  } finally {
    await Promise.allSettled(underWay);
  }
}
