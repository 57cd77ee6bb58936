/** The runner of test files: what it counts, and that nothing holds it up. */

import assert from "node:assert/strict";
import { existsSync } from "node:fs";
import { processesWith, until } from "../helpers/volume.ts";
import { Failures } from "./failures.ts";
import { groupsOf } from "./groups.ts";
import { runTestFiles } from "./test_file.ts";

/** Runs each source as a test file. Their time is over when one makes the file `$DIR/late`. */
async function outcome(...sources: string[]) {
  const DIR = Deno.makeTempDirSync();
  const files = sources.map((_, i) => `${DIR}/${i}_test.ts`);
  files.forEach((file, i) => Deno.writeTextFileSync(file, sources[i]));
  const limit = new AbortController();
  const watch = setInterval(() => existsSync(`${DIR}/late`) && limit.abort(), 20);
  try {
    const result = await runTestFiles(files, { DIR }, limit.signal);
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

Deno.test("of files that share a process all tests are counted, and any can fail it", async () => {
  const good = `Deno.test("a", () => {});`, bad = `Deno.test("b", () => { throw new Error(); });`;
  const { passed, failed, output } = await outcome(bad, good, good);
  assert.deepEqual([passed, failed], [2, 1]);
  assert.match(output, /^b => .*0_test.ts/m);
  assert.equal((await outcome("throw new Error();", good)).failed, 1);
});

Deno.test("each file is in one group, and one that mounts is alone", () => {
  const short = [..."0123456789"].map((name) => `tests/fs/fuse/${name}`);
  const others = ["tests/format/a", "tests/sim/a", "tests/sim/b"];
  const read = (file: string) => file === short[9] ? "../helpers/" + "admin.ts" : "";
  assert.deepEqual(groupsOf([...short, ...others], read), [
    short.slice(0, 8),
    ...[short[8], short[9], ...others].map((file) => [file]),
  ]);
});
