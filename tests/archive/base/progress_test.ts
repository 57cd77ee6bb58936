/** Which work on a file keeps writers waiting for space. */

import assert from "node:assert/strict";
import { AgentProgress } from "../../../archive/base/progress.ts";

Deno.test("reading one file over and over is no step toward room while writers are blocked", () => {
  const progress = new AgentProgress();
  const stepsOfReadings = (ino: number, times: number) => {
    const before = progress.stepsTowardRoom;
    for (let i = 0; i < 4 * times; i++) {
      progress.noteWorkOn({ ino, dataSeq: i, freeableBytes: 1000 }, 1 / 4);
    }
    return progress.stepsTowardRoom - before;
  };
  assert.equal(stepsOfReadings(1, 5), 20);
  progress.noteWaits(true);
  assert.deepEqual(
    [stepsOfReadings(1, 5), stepsOfReadings(1, 1), stepsOfReadings(2, 1)],
    [12, 0, 4],
  );
  progress.releasedBytes += 1000;
  assert.equal(stepsOfReadings(1, 1), 0, "another user's small file was released");
  progress.noteWaits(false);
  assert.equal(stepsOfReadings(1, 1), 4);
});

Deno.test("copying a file that frees nothing is never a wait's own progress", () => {
  const progress = new AgentProgress();
  progress.noteWorkOn({ ino: 1, dataSeq: 1, freeableBytes: 0 }, 1);
  assert.deepEqual([progress.stepsTowardRoom, progress.otherSteps], [0, 1]);
});
