/**
 * `deno task long [WORD…]` runs the long form of each test file that takes a sample in the suite.
 *
 * Invariant: a file counts as passed only for the very source that it has run on. So a run can be
 * interrupted and repeated, and any change makes it begin again.
 */

import { execFileSync } from "node:child_process";
import { createHash } from "node:crypto";
import { existsSync } from "node:fs";
import { setTimeout as pause } from "node:timers/promises";
import { root } from "./house/imports.ts";
import { LONG_ENV, longVariablesOf, testFiles } from "./runner/selection.ts";
import { runTestFiles } from "./runner/test_file.ts";
import { ensurePackages, TEST_PACKAGES } from "./setup.ts";

const SIGNAL_MS = 1000;

function digestOfSource(): string {
  const listed = execFileSync("git", ["ls-files", "-zco", "--exclude-standard"], { cwd: root });
  const hash = createHash("sha256");
  for (const file of `${listed}`.split("\0").filter(Boolean).sort()) {
    if (existsSync(root + file)) hash.update(file).update(Deno.readFileSync(root + file));
  }
  return hash.digest("hex").slice(0, 16);
}

const folder = `${root}build/long/${digestOfSource()}`;
const logOf = (file: string, end: string) => `${folder}/${file.replaceAll("/", "-")}.${end}`;
const hasPassed = (file: string) => existsSync(logOf(file, "passed"));

const all = testFiles().filter((file) => longVariablesOf(file).length > 0);
const chosen = all.filter((f) => Deno.args.length === 0 || Deno.args.some((w) => f.includes(w)));
const queue = chosen.filter((file) => !hasPassed(file)), stop = new AbortController();
for (const signal of ["SIGINT", "SIGTERM"] as const) {
  Deno.addSignalListener(signal, () => stop.abort());
}

async function work(): Promise<void> {
  for (let file; !stop.signal.aborted && (file = queue.shift()) !== undefined;) {
    const result = await runTestFiles([file], LONG_ENV, AbortSignal.any([stop.signal]));
    // Ctrl-C also reaches the test, which may end before this process has heard of the signal.
    if (result.failed > 0) await pause(SIGNAL_MS);
    if (stop.signal.aborted) return;
    const { passed, failed, skipped, seconds, output } = result;
    Deno.writeTextFileSync(logOf(file, failed === 0 && passed > 0 ? "passed" : "failed"), output);
    console.log(
      `${file}: ${passed} passed, ${failed} failed, ${skipped} skipped, ${seconds | 0} s`,
    );
  }
}

ensurePackages(TEST_PACKAGES);
Deno.mkdirSync(folder, { recursive: true });
await Promise.all([work(), work()]);
console.log(`== all runs on this source; their output is in ${folder}`);
for (const file of chosen) {
  const state = hasPassed(file)
    ? "passed"
    : existsSync(logOf(file, "failed"))
    ? "FAILED"
    : "not run";
  console.log(`${state.padEnd(9)}${file} (${longVariablesOf(file).join(", ")})`);
}
console.log(`${all.filter(hasPassed).length} of all ${all.length} long forms have passed`);
Deno.exit(chosen.length > 0 && chosen.every(hasPassed) ? 0 : 1);
