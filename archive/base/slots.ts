/** Limits how many tasks run at once. Waiting tasks start in the order of their arrival. */

export class Slots {
  /** The functions that start the waiting tasks. */
  readonly #waiting = new Set<() => void>();

  constructor(private free: number) {}

  /** If `signal` aborts while the task waits, the task leaves the queue and its reason is thrown. */
  async run<T>(work: () => Promise<T>, signal?: AbortSignal): Promise<T> {
    await (this.free-- > 0 || this.#turn(signal));
    try {
      return await work();
    } finally {
      this.free++;
      this.#waiting.values().next().value?.();
    }
  }

  #turn(signal?: AbortSignal): Promise<void> {
    return new Promise((resolve, reject) => {
      const begin = () => {
        this.#waiting.delete(begin);
        signal?.removeEventListener("abort", leave);
        resolve();
      };
      const leave = () => {
        this.#waiting.delete(begin);
        this.free++;
        reject(signal!.reason);
      };
      if (signal?.aborted) return leave();
      this.#waiting.add(begin);
      signal?.addEventListener("abort", leave, { once: true });
    });
  }
}
