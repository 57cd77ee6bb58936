/** Which lines of the program a run of tests has reached, as the runtime counts them. */

import { rmSync } from "node:fs";
import shipped from "../../cli/install/shipped.json" with { type: "json" };
import { run } from "../helpers/volume.ts";

export class Coverage {
  readonly #profiles = Deno.makeTempDirSync({ prefix: "scoutfs-coverage-" });

  /** `root` is the checkout, with a slash at its end. */
  constructor(private readonly root: string) {}

  /** What `deno test` needs in order to count. */
  get testFlags(): string[] {
    return [`--coverage=${this.#profiles}`, "--coverage-raw-data-only"];
  }

  /** Writes `build/coverage.lcov` and removes the profiles. Returns the report for the terminal. */
  async report(): Promise<string> {
    const include = `--include=^file://${RegExp.escape(this.root)}(${shipped.folders.join("|")})/`;
    const args = ["coverage", "--lcov", include, this.#profiles];
    const { code, out, err } = await run(Deno.execPath(), args, { cwd: this.root });
    rmSync(this.#profiles, { recursive: true });
    if (code !== 0) throw new Error(`deno coverage: ${err}`);
    Deno.mkdirSync(`${this.root}build`, { recursive: true });
    Deno.writeTextFileSync(`${this.root}build/coverage.lcov`, out);
    return `== coverage\n${summaryOf(out.replaceAll(`SF:${this.root}`, "SF:"))}`;
  }
}

/** A line for each file that has lines which never ran, and one for all files. */
export function summaryOf(lcov: string): string {
  const files = [...lcov.matchAll(/^SF:(.*)$([^]*?)^end_of_record/gm)].map(([, path, record]) => {
    const counts = [...record.matchAll(/^DA:(\d+),(\d+)/gm)];
    const missed = counts.filter(([, , runs]) => runs === "0").map(([, line]) => Number(line));
    return { path, lines: counts.length, missed };
  });
  const lines = files.reduce((sum, file) => sum + file.lines, 0);
  const ran = lines - files.reduce((sum, file) => sum + file.missed.length, 0);
  return files.filter(({ missed }) => missed.length > 0)
    .map(({ path, missed }) => `${path}: ${rangesOf(missed)} never ran\n`).join("") +
    `${ran} of ${lines} lines ran, in the ${files.length} files that were loaded\n`;
}

/** Ascending numbers, as in `3-5 9`. */
function rangesOf(numbers: readonly number[]): string {
  const firsts = numbers.filter((n, i) => numbers[i - 1] !== n - 1);
  const lasts = numbers.filter((n, i) => numbers[i + 1] !== n + 1);
  return firsts.map((first, i) => first === lasts[i] ? first : `${first}-${lasts[i]}`).join(" ");
}
