/** A daemon's log beside a reader that stalls. */

import assert from "node:assert/strict";

const LINES = 40_000;
/** Logs far more than a pipe holds, says so on its output, and ends when its input does. */
const DAEMON = `
  import { foregroundLog } from "${import.meta.resolve("../../../cli/daemon/log.ts")}";
  const log = foregroundLog();
  for (let nr = 0; nr < ${LINES}; nr++) log(nr + " " + "x".repeat(nr === 7 ? 100_000 : 60));
  console.log("working");
  await new Response(Deno.stdin.readable).text();`;

Deno.test("a reader that stalls holds up no daemon, and learns how many lines it has missed", async () => {
  const child = new Deno.Command(Deno.execPath(), {
    args: ["eval", "--quiet", DAEMON],
    stdin: "piped",
    stdout: "piped",
    stderr: "piped",
  }).spawn();
  for await (const _ of child.stdout) break;
  let text = "";
  for await (const chunk of child.stderr.pipeThrough(new TextDecoderStream())) {
    if ((text += chunk).endsWith("read the log\n")) await child.stdin.close();
  }
  const lines = text.trimEnd().split("\n"), dropped = /^warning: (\d+) lines/.exec(lines.pop()!)!;
  assert.deepEqual(lines.map((line) => parseInt(line)), [...lines.keys()]);
  assert.deepEqual([lines.length + Number(dropped[1]), lines[7].length], [LINES, 100_002]);
  assert.ok((await child.status).success);
});
