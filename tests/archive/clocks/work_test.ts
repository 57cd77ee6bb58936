/** Copying, releasing and expiry after the clock was wrong for a while, and was corrected. */

import assert from "node:assert/strict";
import { agentOf } from "../../../archive/agent.ts";
import { Forecaster } from "../../../archive/agent/forecaster.ts";
import { DAY_MS } from "../../../archive/base/policy/units.ts";
import { listPins, pin } from "../../../archive/service/requests/pins.ts";
import { readSpaceState } from "../../../archive/stored/state/space.ts";
import { checkToken, createToken } from "../../../archive/stored/state/tokens.ts";
import type { Member } from "../../../archive/transfer/nodes/member.ts";
import { Pressure } from "../../../archive/transfer/space/pressure.ts";
import { releasePass } from "../../../archive/transfer/space/release_pass.ts";
import { WRITERS_PREFIX } from "../../../format/archive_space.ts";
import { Rig } from "../agent/rig.ts";
import { traces, userOf } from "../service/requests/asking.ts";
import { ImportRig } from "../transfer/import/rig.ts";
import { Yard } from "../upkeep/reclaim/yard.ts";
import { MINUTE_MS, STEPS, whileWrong, YEAR_MS } from "./steps.ts";

const RELEASE_ALL = { release: { above: 0, downTo: 0 } };

/** Lets the keeper search once for a writer that waits at the full device. */
async function refusalsOfFull(rig: Rig): Promise<number> {
  const { disk } = rig, agent = agentOf(await rig.archive());
  const forecaster = new Forecaster({ peers: new Map() } as unknown as Member, new Pressure());
  const report = () => {
    const text = JSON.stringify({ host: "h", at: rig.now, waiting: 1, waitedMs: 1, files: [] });
    disk.edit(agent.home.stateIno).xattrs.set(`${WRITERS_PREFIX}1`, text);
  };
  disk.capacity = disk.usedBytes + 8192;
  report();
  await forecaster.beat(agent);
  await Promise.all([forecaster.search(agent), rig.sleep(600).then(report)]);
  await forecaster.beat(agent);
  return (await readSpaceState(agent)).forecast!.refusals;
}

for (const [name, step] of STEPS) {
  Deno.test(`a running agent releases the files that were copied meanwhile: ${name}`, async () => {
    const rig = await Rig.make();
    const files = await whileWrong(rig, step, async () => {
      const files = [rig.file("large", 1 << 20), rig.file("small")];
      await rig.once();
      return files;
    });
    rig.set(RELEASE_ALL);
    await rig.whileRunning(() => rig.sleep(30_000));
    assert.deepEqual(files.map((file) => file.isOffline()), [true, true]);
  });

  Deno.test(`no writer is refused while such a file fills the device: ${name}`, async () => {
    const rig = await Rig.make();
    await whileWrong(rig, step, () => (rig.file("f", 1 << 20), rig.once()));
    assert.equal(await refusalsOfFull(rig), 0);
  });
}

const WAYS_TO_CHANGE: Record<string, (y: Yard) => void> = {
  "appended to": ({ disk }) => {
    const ino = disk.lookup(disk.at("f"))!;
    disk.write(ino, disk.get(ino).size, new Uint8Array(1));
  },
  "saved by rename": (y) => {
    y.put("new", `${y.now}`);
    y.remove("f");
    y.move("new", "f");
  },
};

for (const [way, change] of Object.entries(WAYS_TO_CHANGE)) {
  for (const hasCopy of [true, false]) {
    Deno.test(`a file that is ${way} is still copied in copy_within, ${hasCopy ? "with" : "without"} an earlier copy`, async () => {
      const y = await Yard.begin();
      const changeFor = async (minutes: number) => {
        for (let i = 0; i < minutes; i++) {
          y.now += MINUTE_MS;
          change(y);
          await y.run();
        }
      };
      await whileWrong(y, YEAR_MS, async () => {
        y.put("f", "first");
        if (hasCopy) await y.run();
        y.set({ settleMs: 2 * MINUTE_MS, copyWithinMs: 5 * MINUTE_MS });
        await changeFor(1);
      });
      for (let round = 0; round < 2; round++) {
        const before = y.places.a.packs().length;
        await changeFor(8);
        const copies = y.places.a.packs().length - before;
        assert.ok(copies >= 1 && copies <= 3, `${copies} copies`);
      }
    });
  }
}

Deno.test("a clock that is a year ahead ends no pin", async () => {
  const rig = await Rig.make(["a"], RELEASE_ALL), file = rig.file("d/f");
  const dir = rig.disk.lookup(rig.disk.at("d"))!;
  await pin(await rig.archive(), [dir], { until: rig.now + DAY_MS, dryRun: false }, () => {});
  const state = async () => {
    await rig.once();
    return [file.isOffline(), (await Array.fromAsync(listPins(await rig.archive(), null))).length];
  };
  assert.deepEqual(await state(), [false, 1]);
  assert.deepEqual(await whileWrong(rig, YEAR_MS, state), [false, 1]);
  assert.deepEqual(await state(), [false, 1]);
  rig.now += DAY_MS;
  assert.deepEqual(await state(), [true, 0]);
});

Deno.test("a token that is created a year ahead removes no other", async () => {
  const rig = await Rig.make(), archive = await rig.archive();
  const create = () => createToken(archive, { uid: 1, user: "ann" }, DAY_MS);
  await rig.once();
  const { token } = await create();
  await whileWrong(rig, YEAR_MS, create);
  assert.notEqual(await checkToken(archive, token), null);
});

/** A released file, and a request that has staged it while the clock was wrong by `step`. */
async function held(step: number) {
  const rig = await Rig.make(), file = rig.file("f", 1 << 20);
  await rig.once();
  await rig.release();
  const user = await userOf(rig);
  const id = await whileWrong(rig, step, async () => {
    const id = await user.ask(["f"], { keepMs: DAY_MS });
    await rig.once();
    rig.now += 2 * MINUTE_MS;
    const archive = await rig.archive();
    await releasePass(agentOf({ ...archive, policy: { ...archive.policy, ...RELEASE_ALL } }));
    return id;
  });
  const after = async (ms: number) => {
    rig.now += ms;
    rig.set(RELEASE_ALL);
    await rig.once();
    return file.isOffline();
  };
  return { rig, user, id, after };
}

Deno.test("a writer is refused while a held file fills the device", async () => {
  assert.equal(await refusalsOfFull((await held(0)).rig), 1);
});

Deno.test("a request that was served a year ahead holds its files for its own time", async () => {
  const { rig, after } = await held(YEAR_MS);
  assert.deepEqual([await after(0), await after(DAY_MS / 2)], [false, false]);
  // One run ends the hold, and the next releases the file.
  await after(DAY_MS / 2);
  assert.equal(await after(0), true);
  await after(DAY_MS);
  assert.deepEqual(traces(rig), []);
});

Deno.test("a request that was cancelled a year ahead is removed after a day", async () => {
  const { rig, user, id, after } = await held(YEAR_MS);
  await whileWrong(rig, YEAR_MS, () => user.cancel(id));
  await after(0);
  await after(DAY_MS);
  assert.deepEqual(traces(rig), []);
});

Deno.test("a clock that is a year behind shortens no hold", async () => {
  const { rig, after } = await held(0);
  await whileWrong(rig, -YEAR_MS, () => after(0));
  assert.equal(await after(0), false);
});

Deno.test("the source of an import that ended a year ahead can go after a repeat", async () => {
  using rig = await ImportRig.begin();
  rig.sh("mkdir src; echo text >src/f");
  await rig.once();
  await whileWrong(rig, YEAR_MS, () => rig.import());
  await rig.once();
  await rig.import();
  rig.now += MINUTE_MS;
  await rig.once();
  assert.equal((await rig.status()).needs, "can go");
});
