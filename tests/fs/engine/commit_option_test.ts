/** When a mount commits unasked: the option `commit`. */

import assert from "node:assert/strict";
import { S_IFREG } from "../../../format/linux.ts";
import { setLiveOption } from "../../../fs/engine/options.ts";
import { make } from "../../helpers/ioctl_bench.ts";
import { settle } from "../../helpers/local_cluster.ts";
import { type LocalFs, newLocalFs } from "../../helpers/local_fs.ts";

async function secondsToCommit({ fs: { trans }, cluster }: LocalFs): Promise<number> {
  const before = trans.commits;
  let seconds = 0;
  for (; trans.commits === before; seconds++) {
    await cluster.timers.advance(1000);
    for (let i = 0; i < 20; i++) await settle();
  }
  return seconds;
}

for (const [commitSeconds, expected] of [[0, 10], [2, 2], [60, 60]]) {
  Deno.test(`commit=${commitSeconds}: changes after ${expected} s, nothing after 10 s`, async () => {
    const m = await newLocalFs({ options: { commitSeconds } });
    await make(m, 1, "file", S_IFREG | 0o644);
    assert.deepEqual([await secondsToCommit(m), await secondsToCommit(m)], [expected, 10]);
    await m.unmount();
  });
}

Deno.test("a change of the option holds for the transaction that is open", async () => {
  const m = await newLocalFs({ options: { commitSeconds: 3600 } });
  await make(m, 1, "file", S_IFREG | 0o644);
  await m.cluster.timers.advance(30_000);
  setLiveOption(m.fs.options, "commit", "5");
  const before = m.fs.trans.commits;
  m.fs.trans.reschedule();
  for (let i = 0; i < 20; i++) await settle();
  assert.equal(m.fs.trans.commits, before + 1);
  await m.unmount();
});
