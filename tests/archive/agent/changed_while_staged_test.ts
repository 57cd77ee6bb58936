/** A file that is rewritten while `stage` waits for the target is reported as what it is then. */

import assert from "node:assert/strict";
import { copyFiles, releaseFiles, stageFiles } from "../../../archive/agent/commands.ts";
import { openArchive } from "../../../archive/stored/state/home.ts";
import { offlineBlocks } from "../model/disk.ts";
import { Rig } from "./rig.ts";

const AT_ONCE = { wait: false, dryRun: false };

async function archived(rig: Rig, ino: number): Promise<void> {
  for (const command of [copyFiles, releaseFiles]) {
    await command(await openArchive(rig.env()), [ino], AT_ONCE, () => {});
  }
}

for (const size of [5000, 100]) {
  for (const isReleased of [false, true]) {
    const name = `rewritten with ${size} bytes${isReleased ? " and released" : ""}`;
    Deno.test(`a file of 5000 bytes that is ${name} while it is staged`, async () => {
      const rig = await Rig.make(), { ino } = rig.file("f", 5000), results: string[] = [];
      await archived(rig, ino);
      rig.before(/^a: .* packs\//, async () => {
        rig.file("f", size);
        if (isReleased) await archived(rig, ino);
      });
      await stageFiles(await rig.archive(), [ino], AT_ONCE, ({ result }) => results.push(result));
      assert.equal(offlineBlocks(rig.disk.get(ino)) > 0, isReleased);
      assert.deepEqual(results, [isReleased ? "later" : "done"]);
    });
  }
}
