/** When a wait for space ends, and with which answer: each wait by its own need and its own files. */

import assert from "node:assert/strict";
import { archiveStatus } from "../../../archive/service/status/status.ts";
import { pin } from "../../../archive/service/requests/pins.ts";
import { readSpaceState } from "../../../archive/stored/state/space.ts";
import { OVERSIZED_ALERT_MS } from "../../../archive/transfer/space/oversized.ts";
import { CONFIRM_MS } from "../../../archive/transfer/stage/room_wait.ts";
import { TargetError } from "../../../archive/base/errors.ts";
import { EDQUOT, ENOSPC } from "../../../format/errno.ts";
import { BLOCK } from "../model/disk.ts";
import { rule } from "../model/site.ts";
import { Cluster } from "../transfer/nodes/cluster.ts";
import { type Crowd, crowdTest, DEVICE, FILE, RATE, RESERVE } from "./crowd.ts";
import { readAll, readAt, waitToChange } from "./readers.ts";
import { Rig } from "./rig.ts";

const WAIT_MS = 20_000, HALF = DEVICE / 2;
const POLICY = {
  writeWaitMs: WAIT_MS,
  chunkBytes: FILE,
  // A pack is read in one step, and each step is progress.
  packBytes: 4 * FILE,
  rules: [rule("scratch/", []), rule("other/", ["b"]), rule("", ["a"])],
  catalog: { targets: ["a"], everyMs: 900_000, keepMs: 86_400_000 },
};

type File = ReturnType<Rig["file"]>;

/** A crowd test with a released file of `bytes`. `append` returns the errno and the time taken. */
function appendTest(
  name: string,
  body: (t: {
    crowd: Crowd;
    rig: Rig;
    table: File;
    append: (mostMs?: number) => Promise<{ errno: number; ms: number }>;
  }) => Promise<void>,
  { bytes = HALF, policy = {}, prepare = (_: Rig): unknown => null } = {},
): void {
  let table: File;
  crowdTest(name, { ...POLICY, ...policy }, (crowd, rig) =>
    body({
      crowd,
      rig,
      table,
      async append(mostMs = 5 * WAIT_MS) {
        const began = rig.monotonic, isOver = () => rig.monotonic - began > mostMs;
        return { errno: await waitToChange(rig, table, { isOver }), ms: rig.monotonic - began };
      },
    }), async (rig) => {
    table = rig.file("table", bytes);
    await rig.release({ wait: true });
    await prepare(rig);
  });
}

function assertEnds(result: { errno: number; ms: number }, errno: number, aboutMs: number) {
  assert.equal(result.errno, errno, `after ${result.ms} ms`);
  assert.ok(result.ms >= aboutMs && result.ms < aboutMs + 3000, `after ${result.ms} ms`);
}

const reserveOf = async (rig: Rig) => (await readSpaceState(await rig.archive())).forecast!.reserve;

const BESIDE: Record<string, (crowd: Crowd, rig: Rig) => unknown> = {
  "nobody": () => {},
  "a bulk writer": (crowd) => void crowd.pour(),
  "small saves": (crowd) => void crowd.trickle(crowd.node),
  "a target that is away": (crowd, rig) => {
    rig.places.b.fault = "away";
    rig.file("other/f", BLOCK);
    crowd.pour();
    return crowd.until(() => crowd.monitor.alerts.has("target b"));
  },
};

for (const [others, start] of Object.entries(BESIDE)) {
  appendTest(`an append that can never fit fails at once beside ${others}`, async (t) => {
    t.rig.file("scratch/f", HALF);
    await start(t.crowd, t.rig);
    await t.rig.sleep(15_000);
    assertEnds(await t.append(), ENOSPC, CONFIRM_MS);
    assert.equal(await reserveOf(t.rig), Math.floor(RESERVE), "writers save up room in vain");
    assert.equal(t.crowd.monitor.done.staged.bytes, 0);
  });

  appendTest(`an append behind an open file ends at write_wait beside ${others}`, async (t) => {
    const { ino } = t.rig.file("open", HALF);
    t.crowd.node.open.add(ino);
    await start(t.crowd, t.rig);
    await t.rig.sleep(15_000);
    assertEnds(await t.append(), ENOSPC, WAIT_MS);
    // The next call has its own deadline, and the file is closed before that.
    t.rig.sleep(WAIT_MS / 4).then(() => t.crowd.node.open.delete(ino));
    assert.equal((await t.append()).errno, 0);
    t.table.reads();
  });
}

for (const hours of [2, -2]) {
  appendTest(`a clock that steps by ${hours} hours does not move the end of a wait`, async (t) => {
    t.crowd.node.open.add(t.rig.file("open", HALF).ino);
    await t.rig.sleep(15_000);
    t.rig.sleep(WAIT_MS / 4).then(() => t.rig.stepClock(hours * 3_600_000));
    assertEnds(await t.append(), ENOSPC, WAIT_MS);
  });
}

appendTest("an append gets the space that a closed file has reserved past its end", async (t) => {
  const { ino } = t.rig.file("scratch/log", BLOCK);
  t.rig.disk.edit(ino).behindEnd = HALF;
  await t.rig.sleep(15_000);
  assert.equal((await t.append()).errno, 0);
  t.table.reads();
});

appendTest(
  "an append fails at once although other files are being staged without a gap",
  async (t) => {
    const { rig, crowd } = t;
    rig.file("scratch/f", HALF);
    rig.step = (what) => /read packs/.test(what) ? rig.sleep(1000) : undefined;
    const readers = [0, 1].map(async (first) => {
      await rig.sleep(500 * first);
      for (let i = first; i < 40 && !crowd.isOver; i += 2) {
        const { ino } = rig.disk.tree().get(`${i}/${i}/f`)!;
        await readAt(rig, { ino, data: new Uint8Array(BLOCK).fill(1) }, 0);
      }
    });
    await rig.sleep(2000);
    assertEnds(await t.append(), ENOSPC, CONFIRM_MS);
    crowd.isOver = true;
    await Promise.all(readers);
  },
  {
    async prepare(rig) {
      for (let i = 0; i < 40; i++) {
        await rig.release({ wait: true }, [
          rig.disk.put(`${i}/${i}/f`, new Uint8Array(BLOCK).fill(1)),
        ]);
      }
    },
  },
);

appendTest("an append whose room is behind a failing target ends at write_wait", async (t) => {
  t.rig.places.b.fault = "away";
  t.rig.file("other/f", HALF);
  t.crowd.pour();
  await t.crowd.until(() => t.crowd.monitor.alerts.has("target b"));
  assertEnds(await t.append(), ENOSPC, WAIT_MS);
  assert.match(t.rig.log.join("\n"), /cannot stage table: it needs .* while target b fails/);
  assert.equal(await reserveOf(t.rig), Math.floor(RESERVE), "writers save up room in vain");
});

appendTest("the copying of newer files does not prolong an append", async (t) => {
  // The records promise that this file can be released, but its copy cannot be checked.
  t.rig.step = (what) => {
    if (/^b: .* packs/.test(what)) throw new TargetError("b", "unavailable", "no answer");
  };
  t.crowd.trickle(t.crowd.node);
  assertEnds(await t.append(), ENOSPC, WAIT_MS);
  assert.ok(t.crowd.monitor.done.copied.files > 20, "nothing was copied meanwhile");
}, { prepare: (rig) => rig.copy({}, [rig.file("other/f", HALF).ino]) });

for (const where of ["the keeper's", "another"]) {
  Deno.test(`an append on ${where} node waits for a copy that takes longer than write_wait`, async () => {
    const rig = await Rig.make(["a", "b"], POLICY), table = rig.file("table", HALF);
    await rig.release({ wait: true });
    rig.set({ settleMs: 3_600_000, copyRate: RATE / 8 });
    rig.disk.capacity = DEVICE;
    rig.places.b.fault = "away";
    rig.file("other/f", BLOCK);
    rig.file("large", HALF);
    await using cluster = new Cluster(rig);
    const keeper = await cluster.start("x");
    const { mount } = where === "another" ? await cluster.start("y", { stageOnly: true }) : keeper;
    await rig.sleep(60_000);
    const began = rig.now;
    assert.equal(await waitToChange(rig, table, { reading: mount.reading! }), 0);
    assert.ok(rig.now - began > 3 * WAIT_MS, `after ${rig.now - began} ms`);
    table.reads();
  });
}

crowdTest("a writer waits for a long copy while a target that it does not need is away", {
  ...POLICY,
  writeWaitMs: 4000,
}, async (crowd, rig) => {
  rig.places.b.fault = "away";
  rig.file("other/f", BLOCK);
  await crowd.save(undefined, 0.875 * DEVICE);
  const began = rig.now;
  await crowd.pour(undefined, DEVICE / 4).done;
  assert.ok(rig.now - began > 8000, "the writer did not have to wait");
  assert.ok(crowd.monitor.alerts.has("target b"));
});

appendTest(
  "an append gets the room of a file that was just moved under a rule that releases",
  async (t) => {
    await t.rig.sleep(15_000);
    t.rig.disk.rename(t.rig.disk.at("scratch/f"), t.rig.disk.at("results"));
    assert.equal((await t.append(1_800_000)).errno, 0);
  },
  {
    policy: { writeWaitMs: 1_800_000 },
    async prepare(rig) {
      rig.file("scratch/f", HALF);
      await rig.once();
    },
  },
);

appendTest("an append waits while a removal keeps freeing space", async ({ rig, append }) => {
  const { ino } = rig.file("scratch/f", 0.75 * DEVICE), appended = append();
  for (let size = 0.75 * DEVICE; size > 0; size -= 8 * BLOCK) {
    await rig.sleep(1000);
    rig.disk.truncate(ino, size);
  }
  assert.equal((await appended).errno, 0);
});

appendTest("the space of a pinned file is no prospect", async ({ rig, append }) => {
  const { ino } = rig.file("pinned", HALF);
  await pin(await rig.archive(), [ino], { until: null, dryRun: false }, () => {});
  await rig.sleep(60_000);
  assertEnds(await append(), ENOSPC, CONFIRM_MS);
});

Deno.test("a reader that has long waited for space outlasts another program's failed appends", async () => {
  const rig = await Rig.make(["a", "b"], POLICY), table = rig.file("table", HALF);
  await rig.release({ wait: true });
  rig.disk.capacity = DEVICE;
  rig.file("scratch/f", DEVICE);
  await rig.whileRunning(async () => {
    const read = readAt(rig, table, 0);
    await rig.sleep(2 * WAIT_MS);
    for (let i = 0; i < 6; i++) assert.equal(await waitToChange(rig, table), ENOSPC);
    rig.disk.remove(rig.disk.at("scratch/f"));
    assert.equal(await read, 0);
  });
});

const alertsIn = async (rig: Rig) =>
  (await archiveStatus(await rig.archive())).agents.flatMap(({ alerts }) => alerts ?? []).join(
    "\n",
  );

appendTest(
  "a released file that is larger than the device: each call gets its own answer",
  async (t) => {
    const { rig, table } = t, began = rig.now;
    const errnos = await Promise.all([
      waitToChange(rig, table, { isOver: () => rig.now - began > 1000 }),
      readAt(rig, table, 0),
      waitToChange(rig, table, { truncatesTo: 2 * FILE }),
    ]);
    assert.deepEqual(errnos, [ENOSPC, 0, 0]);
    const line = /table is too large for the data device of 1 MiB: .* 2 MiB .*resize-devices/;
    assert.equal(rig.log.filter((logged) => line.test(logged)).length, 1);
    await rig.sleep(3000);
    assert.match(await alertsIn(rig), line);
    await rig.sleep(OVERSIZED_ALERT_MS + 60_000);
    assert.equal(await alertsIn(rig), "");
  },
  { bytes: 2 * DEVICE },
);

appendTest("the online parts of a file count towards its size", async (t) => {
  assert.equal(await readAt(t.rig, t.table, 0, { length: 4 * FILE }), 0);
  assertEnds(await t.append(), ENOSPC, 0);
  assert.match(t.rig.log.join("\n"), /table is too large/);
}, { bytes: DEVICE + FILE });

crowdTest(
  "a new file that is larger than the device is named, with the cure",
  POLICY,
  async (crowd, rig) => {
    await assert.rejects(crowd.save(undefined, 2 * DEVICE), { errno: ENOSPC });
    await rig.sleep(3000);
    const line = /d\/0 is too large for the data device of 1 MiB: .*resize-devices.*smaller files/;
    assert.match(await alertsIn(rig), line);
    assert.equal(rig.log.filter((logged) => line.test(logged)).length, 1);
  },
);

crowdTest(
  "no file is called too large if it fits, or if others fill the device",
  POLICY,
  async (crowd, rig) => {
    await crowd.save(undefined, 0.92 * DEVICE);
    await crowd.until(() => rig.disk.usedBytes < HALF);
    rig.file("scratch/f", 0.75 * DEVICE);
    await assert.rejects(crowd.save(undefined, HALF), { errno: ENOSPC });
    assert.doesNotMatch(rig.log.join("\n"), /too large/);
  },
);

Deno.test("a user's limit fails only that user's read of a block", async () => {
  const rig = await Rig.make(["a"], { rules: [{ ...rule("", ["a"]), stagePerDay: BLOCK }] });
  const [first, second] = ["1/1/f", "2/2/f"].map((path) => rig.file(path, BLOCK));
  await rig.release({ wait: true });
  await rig.whileServing(async () => {
    assert.equal(await readAll(rig, second, { uid: 1 }), 0);
    const errnos = await Promise.all([1, 2].map((uid) => readAll(rig, first, { uid })));
    assert.deepEqual(errnos, [EDQUOT, 0]);
  });
});

Deno.test("without a keeper, a command does not wait for the room of uncopied files", async () => {
  const rig = await Rig.make(), table = rig.file("table", HALF);
  await rig.release({ wait: true });
  rig.disk.capacity = DEVICE;
  rig.file("uncopied", HALF);
  assert.match(await rig.stage({}, [table.ino]), /^table failed: it needs/);
  rig.set({ settleMs: 3_600_000, copyRate: 1024 });
  await rig.whileRunning(async () => {
    await rig.sleep(2000);
    assert.match(await rig.stage({}, [table.ino]), /^table later: it needs/);
  });
});

appendTest("an append waits behind older files that free nothing", async (t) => {
  const { crowd, rig, append } = t;
  for (let nr = 0; nr < 24; nr++) rig.file(`kept/${nr}`, FILE);
  await crowd.until(() => crowd.monitor.done.copied.bytes > 0, 1_000_000);
  rig.file("later", HALF / 2);
  const { errno, ms } = await append(10 * WAIT_MS);
  assert.deepEqual([errno, ms > 2 * WAIT_MS], [0, true]);
}, {
  policy: { copyRate: RATE / 8, rules: [rule("kept/", ["a"], false), rule("", ["a"])] },
});

appendTest("a truncation right after one that got ENOSPC gets its own answer", async (t) => {
  const { rig, table } = t;
  rig.file("scratch/f", 0.7 * DEVICE);
  assert.equal(await waitToChange(rig, table, { truncatesTo: HALF - FILE }), ENOSPC);
  assert.equal(await waitToChange(rig, table, { truncatesTo: HALF - 2 * FILE }), ENOSPC);
  assert.equal(await waitToChange(rig, table, { truncatesTo: 0.24 * DEVICE }), 0);
});

const TWO_COPIES = { rules: [rule("", ["a", "b"])] };

appendTest("a repair that cannot fetch its pack is no progress", async ({ crowd, rig, append }) => {
  rig.places.b.fault = "away";
  rig.file("blocker", 0.6 * DEVICE);
  const appended = append(10 * WAIT_MS);
  await crowd.until(() => crowd.monitor.done.copied.files > 0);
  for (const key of rig.places.a.packs()) rig.places.a.aged.add(key);
  rig.places.b.fault = null;
  assert.equal((await appended).errno, ENOSPC);
}, { policy: TWO_COPIES });

appendTest(
  "a check before a release that keeps failing is no progress, and is not repeated whole",
  async (t) => {
    const { rig } = t, { ino } = rig.file("blocker", 0.6 * DEVICE);
    rig.set({ copyRate: Infinity });
    await rig.copy();
    rig.disk.write(ino, 0, rig.bytes(1));
    await rig.copy();
    rig.places.b.lacksKey = true;
    let reads = 0;
    rig.step = (what) => void (reads += Number(/a.*read packs/.test(what)));
    assert.equal((await t.append(10 * WAIT_MS)).errno, ENOSPC);
    await assert.rejects(t.crowd.save(undefined, HALF), { errno: ENOSPC });
    assert.ok(reads > 0 && reads < 60, `${reads} reads`);
  },
  { policy: TWO_COPIES },
);

Deno.test("a reader makes room with other files before one that must be read back", async () => {
  const rig = await Rig.make(["a"], { chunkBytes: FILE }), wanted = rig.file("wanted", DEVICE / 8);
  await rig.release({ wait: true });
  const changed = rig.file("changed", DEVICE / 4);
  await rig.copy();
  rig.disk.write(changed.ino, 0, rig.bytes(1));
  await rig.copy();
  rig.now += 1000;
  const plain = rig.file("plain", 0.7 * DEVICE);
  await rig.copy();
  rig.disk.capacity = DEVICE;
  await rig.whileServing(async () => assert.equal(await readAll(rig, wanted), 0));
  assert.deepEqual([changed.isOffline(), plain.isOffline()], [false, true]);
});

Deno.test("a mover's large file that frees nothing takes turns with an append's files", async () => {
  const rules = [rule("kept/", ["a"], false), rule("", ["a"])];
  const rig = await Rig.make(["a"], { ...POLICY, rules, packBytes: FILE, settleMs: 1000 });
  const table = rig.file("table", DEVICE / 4);
  await rig.release({ wait: true });
  rig.set({ copyRate: RATE / 16 });
  rig.disk.capacity = DEVICE;
  rig.leastSleepMs = 50;
  await using cluster = new Cluster(rig);
  const { mount } = await cluster.start("x");
  await cluster.start("y");
  await rig.sleep(5000);
  const giant = rig.file("kept/giant", 0.625 * DEVICE);
  await rig.sleep(10_000);
  rig.file("small", DEVICE / 8);
  assert.equal(await waitToChange(rig, table, { reading: mount.reading! }), 0);
  assert.equal(giant.stamp(), null, "the append has waited for all of it");
});
