/**
 * `deno task long [WORD…]` runs the long form of each test file that takes a sample in the suite.
 * A run can be interrupted and resumed (`runner/progress.ts`).
 */

import { setTimeout as pause } from "node:timers/promises";
import { interruption, Progress } from "./runner/progress.ts";
import { LONG_ENV, longVariablesOf, testFiles } from "./runner/selection.ts";
import { runTestFiles } from "./runner/test_file.ts";
import { ensurePackages, TEST_PACKAGES } from "./setup.ts";

const SIGNAL_MS = 1000;

const progress = new Progress("long");
const hasPassed = (file: string) => progress.stateOf({ file }) === "passed";

const all = testFiles().filter((file) => longVariablesOf(file).length > 0);
const chosen = all.filter((f) => Deno.args.length === 0 || Deno.args.some((w) => f.includes(w)));
const queue = chosen.filter((file) => !hasPassed(file)), stop = interruption();

async function work(): Promise<void> {
  for (let file; !stop.aborted && (file = queue.shift()) !== undefined;) {
    const result = await runTestFiles([file], LONG_ENV, AbortSignal.any([stop]));
    // Ctrl-C also reaches the test, which may end before this process has heard of the signal.
    if (result.failed > 0) await pause(SIGNAL_MS);
    if (stop.aborted) return;
    const { passed, failed, skipped, seconds, output } = result;
    progress.record({ file }, failed === 0 && passed > 0, output);
    console.log(
      `${file}: ${passed} passed, ${failed} failed, ${skipped} skipped, ${seconds | 0} s`,
    );
  }
}

ensurePackages(TEST_PACKAGES);
await Promise.all([work(), work()]);
console.log(`== all runs on this source; their output is in ${progress.folder}`);
for (const file of chosen) {
  console.log(
    `${progress.stateOf({ file }).padEnd(9)}${file} (${longVariablesOf(file).join(", ")})`,
  );
}
console.log(`${all.filter(hasPassed).length} of all ${all.length} long forms have passed`);
Deno.exit(chosen.length > 0 && chosen.every(hasPassed) ? 0 : 1);
