/**
 * The files that are still being written while space is scarce. They seem to rest because their writers
 * are held back, and the keeper must leave them alone.
 *
 * Invariant: a file that is only kept open is not among them, or it would get no copy.
 */

/** A writer that has asked for nothing for so long is not being held back. */
const IDLE_MS = 1500;
/** From so much on, a file stays while its thread is held back at another one. */
const LARGE_BYTES = 1 << 20;

interface Written {
  pid: number;
  at: number;
  bytes: number;
}

export class WrittenFiles {
  readonly #files = new Map<number, Written>();

  constructor(private readonly isOpen: (ino: number) => boolean) {}

  get inos(): IteratorObject<number> {
    return this.#files.keys();
  }

  /** A write waits, or has got `bytes`. */
  note(ino: number, pid: number, at: number, bytes = 0): void {
    this.#files.set(ino, { pid, at, bytes: bytes + (this.#files.get(ino)?.bytes ?? 0) });
  }

  /** Returns whether one of those that it drops has grown, so that the keeper has more to free. */
  dropFinished(now: number): boolean {
    const isRecent = ({ at }: Written) => now - at < IDLE_MS;
    const active = new Set(this.#files.values().filter(isRecent).map(({ pid }) => pid));
    let hasGrown = false;
    for (const [ino, file] of this.#files) {
      const goesOn = isRecent(file) || (file.bytes >= LARGE_BYTES && active.has(file.pid));
      if (goesOn && this.isOpen(ino)) continue;
      this.#files.delete(ino);
      hasGrown ||= file.bytes > 0;
    }
    return hasGrown;
  }

  clear(): void {
    this.#files.clear();
  }
}
