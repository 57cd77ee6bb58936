/** Which work on a file keeps writers waiting for space. */

import assert from "node:assert/strict";
import { AgentProgress } from "../../../archive/base/progress.ts";

Deno.test("copying a file that keeps changing is no step toward room, until something is released", () => {
  const progress = new AgentProgress();
  progress.noteWriters(true);
  const stepsFor = (ino: number, dataSeq: number) => {
    const before = progress.stepsTowardRoom;
    progress.noteWorkOn({ ino, dataSeq, freeableBytes: 1000 });
    return progress.stepsTowardRoom - before;
  };
  assert.deepEqual([11, 11, 12, 12, 13, 14].map((seq) => stepsFor(1, seq)), [1, 1, 1, 1, 0, 0]);
  assert.equal(stepsFor(2, 14), 1);
  progress.releasedBytes += 1000;
  assert.deepEqual([15, 16, 17].map((seq) => stepsFor(1, seq)), [1, 1, 0]);
  progress.noteWriters(false);
  assert.equal(stepsFor(1, 18), 1);
});
