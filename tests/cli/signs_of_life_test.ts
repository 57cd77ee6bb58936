/** `fenced --is-off` does not take a missing `ping` for a silent host. */

import assert from "node:assert/strict";
import { answersPing } from "../../cli/fenced/signs_of_life.ts";

Deno.test("without ping, a host is not taken as silent", async () => {
  const dir = Deno.makeTempDirSync(), path = Deno.env.get("PATH")!;
  Deno.env.set("PATH", dir);
  try {
    await assert.rejects(answersPing("127.0.0.1"), /nothing was confirmed: .*install it/);
    Deno.writeTextFileSync(`${dir}/ping`, "#!/bin/sh\nexit 1\n", { mode: 0o755 });
    assert.equal(await answersPing("127.0.0.1"), false);
  } finally {
    Deno.env.set("PATH", path);
    Deno.removeSync(dir, { recursive: true });
  }
});
