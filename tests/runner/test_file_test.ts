/** The runner of test files: what it counts, and that nothing holds it up. */

import assert from "node:assert/strict";
import { existsSync } from "node:fs";
import { processesWith, until } from "../helpers/volume.ts";
import { Failures } from "./failures.ts";
import { runTestFile } from "./test_file.ts";

/** Runs `source` as a test file, whose time is over when it makes the file `$DIR/late`. */
async function outcome(source: string) {
  const DIR = Deno.makeTempDirSync();
  Deno.writeTextFileSync(`${DIR}/a_test.ts`, source);
  const limit = new AbortController();
  const watch = setInterval(() => existsSync(`${DIR}/late`) && limit.abort(), 20);
  try {
    const result = await runTestFile(`${DIR}/a_test.ts`, { DIR }, limit.signal);
    await until(() => processesWith({ DIR }).length === 0, "what it started to end");
    return result;
  } finally {
    clearInterval(watch);
    Deno.removeSync(DIR, { recursive: true });
  }
}

Deno.test("tests are counted; a file that ends without counts has failed", async () => {
  const { passed, failed, skipped, processorSeconds, output } = await outcome(`
    for (const name of "abc") Deno.test(name, () => {});
    for (const name of "de") Deno.test(name, () => { throw new Error(); });
    Deno.test.ignore("f", () => {});`);
  assert.deepEqual([passed, failed, skipped], [3, 2, 1]);
  assert.ok(processorSeconds > 0);
  assert.doesNotMatch(output, /\dm[\d.]+s \d/);
  assert.equal((await outcome(`Deno.kill(Deno.pid, "SIGKILL");`)).failed, 1);
});

Deno.test("a file that hangs has failed, and what it started is named and ended", async () => {
  const { failed, output } = await outcome(`Deno.test("hangs", () => {
    const args = ["-f", "sh", "-c", "sleep 987 & : > $DIR/late; wait"];
    new Deno.Command("setsid", { args }).outputSync();
  });`);
  assert.equal(failed, 1);
  assert.match(output, /did not end in time[^]*killed: process .*sleep 987/);
});

Deno.test("a failure's message is kept whole and told shortly, also if a later test hangs", async () => {
  const failing = `import { testUnless } from "${import.meta.resolve("../helpers/needs.ts")}";
    testUnless(null, "a", () => { throw new Error("ca" + "use" + ".".repeat(LENGTH) + "end"); });`;
  const hanging = `Deno.test("b", () => {
    new Deno.Command("sh", { args: ["-c", ": > $DIR/late; sleep 987"] }).outputSync();
  });`;
  const dir = Deno.makeTempDirSync(), failures = new Failures(`${dir}/run`);
  assert.equal(failures.summary(), "");
  failures.keep("x/long", (await outcome(failing.replace("LENGTH", "9000"))).output);
  failures.keep("x/hung", (await outcome(failing.replace("LENGTH", "1") + hanging)).output);
  const kept = Deno.readTextFileSync(`${dir}/run/x-long.log`), summary = failures.summary();
  Deno.removeSync(dir, { recursive: true });
  assert.match(kept, /cause\.{9000}end/);
  assert.match(
    summary,
    /FAILED: x\/long\n.*\n.*cause\.+…\nFAILED: x\/hung[^]*cause\.end[^]*in time/,
  );
  assert.ok(summary.length < 4000, summary);
});
