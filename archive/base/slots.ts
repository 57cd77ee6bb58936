/** Lets so many pieces of work run at once. Urgent ones go first, and one slot is theirs alone. */

export class Slots {
  readonly #urgent: (() => void)[] = [];
  readonly #others: (() => void)[] = [];

  constructor(private free: number) {}

  async run<T>(work: () => Promise<T>, isUrgent: boolean): Promise<T> {
    await new Promise<void>((begin) => {
      (isUrgent ? this.#urgent : this.#others).push(begin);
      this.#admit();
    });
    try {
      return await work();
    } finally {
      this.free++;
      this.#admit();
    }
  }

  #admit(): void {
    if (this.free === 0) return;
    const begin = this.#urgent.shift() ?? (this.free > 1 ? this.#others.shift() : undefined);
    if (begin === undefined) return;
    this.free--;
    begin();
  }
}
