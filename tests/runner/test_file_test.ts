/** The runner of test files: what it counts, and that nothing holds it up. */

import assert from "node:assert/strict";
import { existsSync } from "node:fs";
import { processesWith, until } from "../helpers/volume.ts";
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
