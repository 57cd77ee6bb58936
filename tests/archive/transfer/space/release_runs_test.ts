/** Files are released in runs: what that costs, and what a crash or a bad file in a run does. */

import assert from "node:assert/strict";
import { pin } from "../../../../archive/service/requests/pins.ts";
import { openArchive } from "../../../../archive/stored/state/home.ts";
import { FOREVER } from "../../../../archive/stored/state/queues.ts";
import { agentOf } from "../../../../archive/agent.ts";
import { releaseOldest } from "../../../../archive/transfer/space/release_queue.ts";
import { EIO } from "../../../../format/errno.ts";
import { errnoError } from "../../../../fs/io/errors.ts";
import { isMountLost } from "../../../../fs/live/volume.ts";
import { adminTest } from "../../../helpers/admin.ts";
import { Rig } from "../../agent/rig.ts";
import { BLOCK } from "../../model/disk.ts";
import { KILLED, rule } from "../../model/site.ts";

/** Every second file keeps the first of its two blocks online. */
async function copied(count: number) {
  const rules = [{ ...rule("1/", ["a"]), keepOnline: BLOCK }, rule("", ["a"])];
  const rig = await Rig.make(["a"], { rules });
  const files = Array.from({ length: count }, (_, i) => rig.file(`${i % 2}/${i}`));
  await rig.copy();
  const release = async (bytes = Infinity) =>
    releaseOldest(agentOf(await rig.archive()), bytes, FOREVER);
  return { rig, files, release };
}

Deno.test("a run describes and changes each file once, leaves the rest alone, and commits once", async () => {
  const { rig, files, release } = await copied(400), steps: string[] = [];
  const count = (what: string) => steps.filter((step) => step === what).length;
  rig.step = (what) => void steps.push(what);
  await release(120 * 1.5 * BLOCK);
  assert.deepEqual(files.map((file) => file.isOffline()), files.map((_, i) => i < 120));
  assert.deepEqual(["release", "open", "sync"].map(count), [120, 0, 1]);
  assert.ok(count("describe") < 150, `${count("describe")} descriptions`);
  assert.equal(rig.disk.read(files[1].ino, 0, BLOCK).length, BLOCK);
});

for (const what of ["agent", "mount"]) {
  Deno.test(`a crash of the ${what} at each step of a run loses nothing`, async () => {
    for (let crashAt = 0, steps = 1; crashAt < steps; crashAt++) {
      const { rig, files, release } = await copied(3);
      steps = 0;
      const env = rig.env({
        step: (): void => {
          if (steps++ === crashAt) return what === "agent" ? env.kill() : rig.disk.crash();
          rig.disk.commit();
        },
      });
      try {
        await releaseOldest(agentOf(await openArchive(env)), Infinity, FOREVER);
      } catch (e) {
        if (e !== KILLED && !isMountLost(e)) throw e;
        steps = Infinity;
      }
      await release();
      assert.ok(files.every((file) => file.isOffline()), `step ${crashAt}`);
      await rig.stage();
      for (const file of files) file.reads();
    }
  });
}

type Spoil = (rig: Rig, file: ReturnType<Rig["file"]>, place: number) => unknown;

const BAD_FILES: Record<string, Spoil> = {
  "is written meanwhile": (rig, { ino, data }) =>
    rig.before(/^release$/, () => rig.disk.write(ino, 0, data.fill(7))),
  "is opened for writing meanwhile": (rig, { ino }) =>
    rig.before(/^release$/, () => rig.disk.writers.add(new Set([ino]))),
  "cannot be changed": (rig, _, place) =>
    rig.before(/^release$/, () => Promise.reject(errnoError(EIO)), place + 1),
  "is pinned": async (rig, { ino }) =>
    pin(await rig.archive(), [ino], { until: null, dryRun: false }, () => {}),
};

for (const [trouble, spoil] of Object.entries(BAD_FILES)) {
  Deno.test(`at each place of a run, a file that ${trouble} stays online alone`, async () => {
    for (let place = 0; place < 4; place++) {
      const { rig, files, release } = await copied(4);
      await spoil(rig, files[place], place);
      await release();
      assert.deepEqual(files.map((file) => file.isOffline()), files.map((_, i) => i !== place));
      await rig.stage();
      for (const file of files) file.reads();
    }
  });
}

adminTest(
  "a run takes few requests and commits, and also works with only the module's ioctls",
  String.raw`. '${new URL("../../../cli/archive.sh", import.meta.url).pathname}'
  configure nas
  printf '[[rule]]\ncopies = ["nas"]\nkeep_online = "4 KiB"\n' >>$TOML
  fill() { mkdir $MNT/$1; head -c $(($2 * 8))K /dev/urandom | tee $1 | split -b 8K - $MNT/$1/; }
  archive init; fill many 300; fill few 5; archive copy -r $MNT
  count() { cat $MNT/.scoutfs/$1; }
  requests=$(count state/requests) commits=$(count counters/trans_commit_written)
  has "$(archive release -r $MNT/many)" "300 files"
  is $(($(count state/requests) - requests < 300)) 1
  is $(($(count counters/trans_commit_written) - commits < 10)) 1
  down; SCOUTFS_REFERENCE_IOCTLS=1 up local_locks
  has "$(archive release -r $MNT/few)" "5 files"
  for f in $MNT/{many,few}/ab; do is "$(scoutfs stat -s offline_blocks $f)" 1; done
  start_agent
  cat $MNT/few/* | cmp - few
  stop_agent`,
);
