/** What a command takes back at a signal, and its exit status, in a process of its own. */

import assert from "node:assert/strict";

const MODULE = new URL("../../../../cli/archive/interruption.ts", import.meta.url).href;

async function run(work: string, undo: string) {
  const { code, stdout, stderr } = await new Deno.Command("env", {
    args: [
      "--default-signal=HUP",
      Deno.execPath(),
      "eval",
      `import { undoneAtSignal } from "${MODULE}";
      const request = Promise.withResolvers();
      const sleep = (ms) => new Promise((resolve) => setTimeout(resolve, ms));
      await undoneAtSignal(async () => { ${work} }, async () => { ${undo} });
      console.log("went on");`,
    ],
  }).output();
  return [code, new TextDecoder().decode(stdout) + new TextDecoder().decode(stderr)];
}

Deno.test("a signal decides the exit status, also if the work fails of what is taken back", async () => {
  const undo = `request.reject(new Error("no request")); await sleep(50); console.log("undone");`;
  for (const [signal, code] of [["SIGHUP", 129], ["SIGINT", 130], ["SIGTERM", 143]]) {
    const work =
      `Deno.kill(Deno.pid, "${signal}"); await Promise.race([request.promise, sleep(60_000)]);`;
    assert.deepEqual(await run(work, undo), [code, "undone\n"]);
    assert.deepEqual(await run(work, `throw new Error("the agent is away");`), [code, ""]);
  }
});

Deno.test("without a signal nothing is taken back", async () => {
  assert.deepEqual(await run("", `console.log("undone");`), [0, "went on\n"]);
});
