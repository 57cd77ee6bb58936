/** Single calls that share trips to the mount: those that come during one trip take the next. */

export function together<T, R>(call: (items: T[]) => Promise<R[]>): (item: T) => Promise<R> {
  let next: { items: T[]; results: Promise<R[]> } | null = null;
  let last: Promise<unknown> = Promise.resolve();
  return async (item) => {
    if (next === null) {
      const items: T[] = [];
      const results = last.then(() => {
        next = null;
        return call(items);
      });
      next = { items, results };
      last = Promise.allSettled([results]);
    }
    const { items, results } = next, at = items.push(item) - 1;
    return (await results)[at];
  };
}
