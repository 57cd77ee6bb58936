/**
 * The failures of one run. Each output is written to a file at once, and no later run replaces it: a
 * test that fails now and then may not fail again. Who sees only the end of a run gets them shortened.
 */

/** Characters that all shortened messages share, and that each has at least. */
const SUMMARY_LENGTH = 3000, MIN_LENGTH = 400;

export class Failures {
  readonly #outputs = new Map<string, string>();

  /** `dir` is made by the first failure. */
  constructor(readonly dir: string) {}

  keep(name: string, output: string): void {
    this.#outputs.set(name, output);
    Deno.mkdirSync(this.dir, { recursive: true });
    Deno.writeTextFileSync(`${this.dir}/${name.replaceAll("/", "-")}.log`, output);
  }

  summary(): string {
    if (this.#outputs.size === 0) return "";
    const length = Math.max(MIN_LENGTH, Math.floor(SUMMARY_LENGTH / this.#outputs.size));
    const messages = [...this.#outputs].map(([name, output]) =>
      `FAILED: ${name}\n${shortened(output, length).replace(/^/gm, "  ")}\n`
    );
    return `== failures; their whole output is in ${this.dir}\n${messages.join("")}`;
  }
}

/** The beginning of what the runtime lists as errors; the end of an output that has no such list. */
function shortened(output: string, length: number): string {
  const errors = /^ ERRORS $([^]*?)^ FAILURES $/m.exec(output)?.[1];
  const text = (errors ?? output).replace(/\n\s*\n/g, "\n").trim();
  if (text.length <= length) return text;
  return errors === undefined ? `…${text.slice(-length)}` : `${text.slice(0, length)}…`;
}
