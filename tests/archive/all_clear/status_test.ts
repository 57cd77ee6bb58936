/** The "ok" of `archive status`. verdict_test.ts has a case for each reason against it. */

import assert from "node:assert/strict";
import { archiveStatus } from "../../../archive/service/status/status.ts";
import { verdictOf } from "../../../archive/service/status/verdict.ts";
import { EIO } from "../../../format/errno.ts";
import { FsError } from "../../../fs/io/errors.ts";
import { Rig } from "../agent/rig.ts";
import { rule } from "../model/site.ts";
import { allClear } from "./table.ts";

const HOUR = 3_600_000;

async function verdict(rig: Rig): Promise<string> {
  const { level, reasons } = verdictOf(await archiveStatus(await rig.archive()));
  return [level, ...reasons.map(({ id }) => id)].join(" ");
}

type Case = (rig: Rig) => unknown;

const rigTest = (title: string, body: Case) =>
  Deno.test(title, async () => {
    const rig = await Rig.make(["a", "b"]);
    rig.file("old");
    await rig.once();
    assert.equal(await verdict(rig), "ok");
    await body(rig);
  });

const saysAfter = (change: Case, words: RegExp): Case => async (rig) => {
  await change(rig);
  assert.match(await verdict(rig), words);
};

const losePacks = ({ places }: Rig, name: string) =>
  places[name].packs().forEach((key) => places[name].objects.delete(key));

allClear<Case>("status: ok", rigTest, {
  nothing: {
    "a target is an empty mount point": saysAfter(
      (rig) => rig.places.a.fault = "unmounted",
      /failing/,
    ),
  },
  names: {
    "two targets are one place": saysAfter((rig) => rig.places.b = rig.places.a, /target_failing/),
  },
  meanwhile: {
    async "each of its questions fails in turn, beside a file that lacks its copy"(rig) {
      rig.file("new");
      rig.now += 2 * HOUR;
      for (let nth = 1, hasFailed = true; hasFailed; nth++) {
        hasFailed = false;
        rig.before(/./, () => (hasFailed = true, Promise.reject(new FsError(EIO, "broken"))), nth);
        assert.match(
          await verdict(rig).catch(String),
          /behind|unchecked|broken/,
          `question ${nth}`,
        );
      }
    },
  },
  undone: {
    "a target leaves the rule and comes back": saysAfter(async (rig) => {
      const { rules } = rig.policy;
      rig.set({ rules: [rule("", ["a"])] });
      rig.file("new");
      await rig.once();
      rig.set({ rules });
    }, /^warning/),
  },
  twoAtOnce: {
    "both targets lose their packs": saysAfter(
      (rig) => ["a", "b"].forEach((name) => losePacks(rig, name)),
      /^critical target_went_back/,
    ),
  },
  trickle: {
    "fresh notes are copied beside an old change that is not": saysAfter(async (rig) => {
      rig.file("stuck");
      rig.now += 2 * HOUR;
      await rig.copy({}, [rig.file("note").ino]);
    }, /behind/),
  },
  slow: {
    "a target does not answer": saysAfter((rig) => rig.places.b.fault = "away", /target_failing/),
  },
  host: {
    "the agent does not come back": saysAfter(async (rig) => {
      await rig.release();
      await rig.whileRunning(() => rig.sleep(2000));
      rig.disk.crash();
      rig.now += HOUR;
    }, /no_agent/),
  },
  advice: {
    async "the agent is left to find what a target has lost"(rig) {
      losePacks(rig, "a");
      await rig.whileRunning(() => rig.sleep(120_000));
      assert.equal(await verdict(rig), "ok");
      assert.ok(rig.places.a.packs().length > 0);
    },
  },
});
