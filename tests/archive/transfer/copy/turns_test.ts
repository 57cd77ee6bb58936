/** The order in which queued files are copied while writers wait for space. */

import assert from "node:assert/strict";
import { agentOf } from "../../../../archive/agent.ts";
import { changeAll } from "../../../../archive/stored/state/inodes.ts";
import { TO_COPY } from "../../../../archive/stored/state/queues.ts";
import { copyPass } from "../../../../archive/transfer/copy/copy_pass.ts";
import { Rig } from "../../agent/rig.ts";
import { BLOCK } from "../../model/disk.ts";
import { rule } from "../../model/site.ts";

Deno.test("a large file at the head of the retries leaves turns for those behind it", async () => {
  const rules = [rule("", [])], rig = await Rig.make(["a"], { rules, packBytes: 4 * BLOCK });
  const files = [rig.file("a/giant", 200 * BLOCK), rig.file("a/kept", BLOCK), rig.file("b", BLOCK)];
  await rig.once();
  rig.set({ rules: [rule("a/", ["a"], false), rule("", ["a"])] });
  const agent = agentOf(await rig.archive());
  await changeAll(agent.volume, files.map(({ ino }) => ({ ino, set: [TO_COPY.entry(0)] })));
  const pressure = { isHigh: true, isUrgent: true, hasWriters: true, lacksStagingRoom: false };
  rig.step = (what) => void (rig.now += /store packs/.test(what) ? 4_000 : 0);
  const stampedByPass = async () => {
    await copyPass(agent, { settleMs: 0, retriesAll: false, pressure });
    return files.map((file) => file.stamp() !== null);
  };
  assert.deepEqual(await stampedByPass(), [false, false, true]);
  assert.deepEqual(await stampedByPass(), [false, true, true]);
});
