/** What has happened in a campaign: a file with a line for each action, and counts by kind. */

export class History {
  readonly #counts = new Map<string, number>();

  constructor(readonly path: string) {}

  note(line: string): void {
    Deno.writeTextFileSync(this.path, `${new Date().toISOString()} ${line}\n`, { append: true });
  }

  /** Also prints it. */
  announce(line: string): void {
    this.note(`== ${line}`);
    console.log(`${new Date().toISOString().slice(11, 19)} ${line}`);
  }

  count(what: string, amount = 1): void {
    this.#counts.set(what, (this.#counts.get(what) ?? 0) + amount);
  }

  peak(what: string, amount: number): void {
    this.#counts.set(what, Math.max(this.#counts.get(what) ?? 0, amount));
  }

  get counts(): string {
    return [...this.#counts].sort(([a], [b]) => a.localeCompare(b))
      .map(([what, amount]) => `${`${Math.round(amount)}`.padStart(8)} ${what}`).join("\n");
  }
}
