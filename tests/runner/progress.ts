/**
 * Records which tests of a long run have passed, so that `long.ts` and `kernels/main.ts` can be
 * interrupted and resumed. The record is a folder with the output of each test.
 *
 * Invariant: a test counts as passed only for the very source and the very `SCOUTFS_` variables that
 * it has run with. No test file imports another, so a change to one repeats only that file. Any
 * other change makes the run begin again.
 */

import { execFileSync } from "node:child_process";
import { createHash } from "node:crypto";
import { existsSync } from "node:fs";
import { root } from "../house/imports.ts";
import { testFiles } from "./selection.ts";

export type State = "passed" | "FAILED" | "not run";

/** A test file, and where it runs if that can vary. */
export interface TestRun {
  readonly file: string;
  readonly place?: string;
}

/** Returns the variables by which a user changes what tests do. */
const testVariables = (): [string, string][] =>
  Object.entries(Deno.env.toObject()).filter(([name]) => name.startsWith("SCOUTFS_")).sort();

function digestOfInputs(): string {
  const listed = execFileSync("git", ["ls-files", "-zco", "--exclude-standard"], { cwd: root });
  const tests = new Set(testFiles());
  const hash = createHash("sha256").update(JSON.stringify(testVariables()));
  for (const file of `${listed}`.split("\0").filter(Boolean).sort()) {
    if (tests.has(file) || !existsSync(root + file)) continue;
    hash.update(file).update(Deno.readFileSync(root + file));
  }
  return hash.digest("hex").slice(0, 16);
}

const digestOfFile = (file: string): string =>
  createHash("sha256").update(Deno.readFileSync(root + file)).digest("hex").slice(0, 8);

export class Progress {
  readonly folder: string;
  /** The digest of each test file, as it was when the run began. */
  readonly #digests = new Map(testFiles().map((file) => [file, digestOfFile(file)]));

  constructor(task: string) {
    this.folder = `${root}build/${task}/${digestOfInputs()}`;
    Deno.mkdirSync(this.folder, { recursive: true });
  }

  stateOf(test: TestRun): State {
    if (existsSync(this.#logOf(test, "passed"))) return "passed";
    return existsSync(this.#logOf(test, "failed")) ? "FAILED" : "not run";
  }

  /** Returns the output of a test that has passed. */
  outputOf(test: TestRun): string {
    return Deno.readTextFileSync(this.#logOf(test, "passed"));
  }

  record(test: TestRun, hasPassed: boolean, output: string): void {
    Deno.writeTextFileSync(this.#logOf(test, hasPassed ? "passed" : "failed"), output);
  }

  #logOf({ file, place = "here" }: TestRun, ending: string): string {
    const digest = this.#digests.get(file)!;
    return `${this.folder}/${`${place}/${file}`.replaceAll("/", "-")}.${digest}.${ending}`;
  }
}

/** Returns a signal that Ctrl-C and SIGTERM abort, instead of ending this process. */
export function interruption(): AbortSignal {
  const stop = new AbortController();
  for (const signal of ["SIGINT", "SIGTERM"] as const) {
    Deno.addSignalListener(signal, () => stop.abort());
  }
  return stop.signal;
}
