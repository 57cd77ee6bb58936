/** Keeps the mount and this process busy at the same time. */

/** Each item with what `load` gives for it; the next one is loaded while the caller has this one. */
export async function* loadedAhead<T, R>(
  items: AsyncIterable<T> | Iterable<T>,
  load: (item: T) => Promise<R>,
): AsyncIterable<[T, R]> {
  let ready: [T, R] | null = null;
  for await (const item of items) {
    const loading = load(item), ended = Promise.allSettled([loading]);
    try {
      if (ready !== null) yield ready;
    } finally {
      await ended;
    }
    ready = [item, await loading];
  }
  if (ready !== null) yield ready;
}
