/** Turns work that pushes its results into an iterator. */

/** So many results may wait for their reader before `push` does. */
const BUFFERED = 1024;

/** Ends the work of a reader that has left. No `FsError`, so that nothing takes it for a failure. */
const LEFT = Symbol("the reader has left");

/**
 * `work` must end when its signal aborts, as it does when the reader leaves or `signal` aborts. A `push`
 * then throws, so work that awaits it needs nothing more. The iterator ends only after the work has.
 */
export async function* pushed<T>(
  work: (push: (item: T) => Promise<void>, signal: AbortSignal) => Promise<unknown>,
  signal?: AbortSignal,
): AsyncIterable<T> {
  const left = new AbortController(), items: T[] = [];
  const ending = AbortSignal.any([left.signal, ...signal ? [signal] : []]);
  let arrived = Promise.withResolvers<void>(), taken = Promise.withResolvers<void>();
  let end: { error?: unknown } | undefined;
  const push = (item: T) => {
    ending.throwIfAborted();
    arrived.resolve();
    return items.push(item) < BUFFERED ? Promise.resolve() : taken.promise;
  };
  ending.throwIfAborted();
  const done = work(push, ending).then(() => end = {}, (error) => end = { error })
    .then(() => arrived.resolve());
  try {
    while (items.length > 0 || end === undefined) {
      if (items.length === 0) await arrived.promise;
      const some = items.splice(0);
      taken.resolve();
      [arrived, taken] = [Promise.withResolvers(), Promise.withResolvers()];
      for (const item of some) {
        ending.throwIfAborted();
        yield item;
      }
    }
    if ("error" in end) throw end.error;
  } finally {
    left.abort(LEFT);
    taken.resolve();
    await done;
  }
}
