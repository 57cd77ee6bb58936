/** The launcher, which starts programs without our descriptors. */

import assert from "node:assert/strict";
import { text } from "node:stream/consumers";
import { launch, NOT_FOUND, outputOf } from "../../../../archive/stored/targets/launcher.ts";
import { openDescriptors } from "../../../../fs/sys/programs.ts";
import { until } from "../../../helpers/volume.ts";

const sh = (script: string) => ["sh", "-c", script];

Deno.test("a program gets its words, variables and directory as they are", async () => {
  const words = ["it's", "", "a\nb", '$HOME `x` "\\', "ü; *"];
  const { stdout } = await outputOf(["printf", "%s|", ...words]);
  assert.equal(stdout, `${words.join("|")}|`);
  const env = { WORD: words.join() };
  assert.deepEqual(await outputOf(sh('printf %s "$WORD"; pwd -P >&2; exit 3'), { env }), {
    code: 3,
    stdout: env.WORD,
    stderr: `${Deno.cwd()}\n`,
  });
  assert.equal((await outputOf(sh("echo $WORD; pwd"), { cwd: "/dev" })).stdout, "\n/dev\n");
  assert.equal((await outputOf(["no-such-program"])).code, NOT_FOUND);
});

Deno.test("programs run side by side, stream their data, and leave no descriptor", async () => {
  await outputOf(["true"]);
  const before = openDescriptors().length, data = "x".repeat(1 << 20);
  const cats = Array.from({ length: 40 }, () => launch(["cat"]));
  for (const { stdin, stdout, stderr, status } of cats.reverse()) {
    stdin.end(data);
    assert.deepEqual(await Promise.all([text(stdout), text(stderr), status]), [data, "", 0]);
  }
  await until(() => openDescriptors().length <= before, "the pipes to close");
});

Deno.test("a program is killed by its signal, and a killed launcher is replaced", async () => {
  assert.equal((await outputOf(["sleep", "60"], { signal: AbortSignal.abort() })).code, 137);
  const launcherPid = async () =>
    Number((await outputOf(sh("cut -d' ' -f4 /proc/$PPID/stat"))).stdout);
  const first = await launcherPid();
  assert.notEqual(first, Deno.pid);
  Deno.kill(first, "SIGKILL");
  // A program that is asked for while the launcher dies fails, and prints nothing.
  const pids = [await launcherPid(), await launcherPid()];
  assert.ok(![0, first].includes(pids[1]), `${pids}`);
});
