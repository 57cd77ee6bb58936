/** The keeper and the mounts' throttle together, on a model volume that its writers outrun. */

import assert from "node:assert/strict";
import { agentOf } from "../../../archive/agent.ts";
import { EINTR, ENOSPC } from "../../../format/errno.ts";
import { archiveStatus } from "../../../archive/service/status/status.ts";
import { verdictOf } from "../../../archive/service/status/verdict.ts";
import { errnoOf } from "../../../fs/io/errors.ts";
import { BLOCK, onlineBlocks } from "../model/disk.ts";
import { rule } from "../model/site.ts";
import { WritingNode } from "../model/writing_node.ts";
import { Cluster } from "../transfer/nodes/cluster.ts";
import { Crowd, crowdTest, DEVICE, FILE, RATE, RESERVE } from "./crowd.ts";
import { Rig } from "./rig.ts";
import { currentStamp } from "../../../archive/stored/state/stamp.ts";
import { Stager } from "../../../archive/transfer/stage/stager.ts";
import { readSpaceState } from "../../../archive/stored/state/space.ts";
import { openArchive } from "../../../archive/stored/state/home.ts";
import { initArchive } from "../../../archive/stored/state/ownership.ts";

crowdTest(
  "a writer gets the target's pace in short pauses, and never the reserve",
  {},
  async (crowd, rig) => {
    let leastFree = DEVICE;
    rig.disk.onCommit = () => leastFree = Math.min(leastFree, DEVICE - rig.disk.usedBytes);
    await crowd.pour(undefined, 2 * DEVICE).done;
    const began = rig.now, poured = crowd.pour(undefined, 3 * DEVICE);
    await poured.done;
    const rate = 1000 * poured.bytes / (rig.now - began);
    assert.ok(rate > 0.9 * RATE, `${rate} bytes a second`);
    assert.ok(poured.longestMs <= 5000, `a pause of ${poured.longestMs} ms`);
    assert.ok(leastFree > RESERVE - FILE, `${leastFree} bytes were free`);
    assert.ok(crowd.monitor.done.copied.bytes <= 5 * DEVICE, "files were copied twice");
    assert.deepEqual([...crowd.monitor.alerts], []);
  },
);

crowdTest("users share what is freed, however many programs each runs", {}, async (crowd, rig) => {
  const many = [1, 2, 3, 4, 5, 6].map((pid) => crowd.pour({ uid: 1, pid }));
  const one = crowd.pour({ uid: 2, pid: 7 });
  const bytes = () => [many.reduce((sum, { bytes }) => sum + bytes, 0), one.bytes];
  await rig.sleep(20_000);
  const before = bytes();
  await rig.sleep(40_000);
  const [first, second] = bytes().map((now, i) => now - before[i]);
  assert.ok(first > 0 && Math.abs(first - second) < 0.2 * first, `${first} and ${second} bytes`);
});

crowdTest("a target that is away: a small save passes, then waits end by signal or time", {
  writeWaitMs: 120_000,
}, async (crowd, rig) => {
  await crowd.pour(undefined, 2 * DEVICE).done;
  rig.places.a.fault = "away";
  const began = rig.now, bulk = crowd.pour();
  await rig.sleep(80_000);
  assert.equal(crowd.node.throttle.waiting, 1);
  const status = await archiveStatus(await rig.archive());
  assert.deepEqual(status.writers.map(({ host, waiting }) => [host, waiting]), [["node", 1]]);
  assert.ok(verdictOf(status).reasons.some(({ id }) => id === "writer_waits"));
  const note = rig.disk.put("note", new Uint8Array(0)), savedAt = rig.now;
  await crowd.node.append(note, rig.bytes(100), { uid: 0, pid: 2 });
  assert.equal(rig.now, savedAt);

  const id = crowd.node.nextId, killed = crowd.save();
  await rig.sleep(500);
  assert.deepEqual(crowd.node.waiters.list(0, 0, 10), [], "an agent would stage for it");
  assert.ok(crowd.node.waiters.interrupt(id));
  await assert.rejects(killed, { errno: EINTR });

  await assert.rejects(bulk.done, { errno: ENOSPC });
  assert.ok(Math.abs(rig.now - began - 120_000) < 10_000, `after ${rig.now - began} ms`);
  rig.places.a.fault = null;
  await crowd.until(() => rig.disk.usedBytes < 0.85 * DEVICE);
  await crowd.pour(undefined, DEVICE).done;
});

crowdTest("one long copy is progress, although nothing is freed for longer than write_wait", {
  writeWaitMs: 4000,
  chunkBytes: FILE,
  packBytes: FILE * 4,
}, async (crowd, rig) => {
  await crowd.save(undefined, 0.875 * DEVICE);
  const began = rig.now;
  await crowd.pour(undefined, DEVICE / 4).done;
  assert.ok(rig.now - began > 8000, "the writer did not have to wait");
});

crowdTest(
  "a file larger than the device is refused soon, and is not released meanwhile",
  {},
  async (crowd, rig) => {
    const began = rig.now;
    await assert.rejects(crowd.save(undefined, 2 * DEVICE), { errno: ENOSPC });
    assert.ok(rig.now - began < 15_000, `after ${rig.now - began} ms`);
    assert.equal(crowd.monitor.done.released.files, 0);
    await crowd.pour(undefined, DEVICE / 4).done;
  },
);

crowdTest("a file that keeps changing in place does not keep a hopeless writer waiting", {
  rules: [rule("kept/", ["a"], false), rule("", ["a"])],
}, async (crowd, rig) => {
  const { ino } = rig.file("database", DEVICE / 4), began = rig.now;
  void (async () => {
    for (; !crowd.isOver; await rig.sleep(100)) {
      rig.disk.edit(ino).dataVersion++, rig.disk.edit(ino).dataSeq = rig.disk.seq;
    }
  })();
  await assert.rejects(crowd.save(undefined, DEVICE, "kept"), { errno: ENOSPC });
  assert.ok(rig.now - began < 20_000, `after ${rig.now - began} ms`);
});

crowdTest("a file that changes just before each copy ends keeps a writer only for write_wait", {
  writeWaitMs: 60_000,
  chunkBytes: FILE,
}, async (crowd, rig) => {
  const bytes = 5 / 8 * DEVICE, { ino } = rig.file("database", bytes);
  void (async () => {
    for (; !crowd.isOver; await rig.sleep(700 * bytes / RATE)) {
      rig.disk.edit(ino).dataVersion++, rig.disk.edit(ino).dataSeq = rig.disk.seq;
    }
  })();
  let errno: number | undefined;
  crowd.save(undefined, DEVICE / 2).catch((e) => errno = e.errno);
  await crowd.until(() => errno === ENOSPC, 150_000);
});

crowdTest(
  "a file that is only kept open is copied and released like any other",
  {},
  async (crowd, rig) => {
    const log = rig.disk.put("log", new Uint8Array(0));
    await crowd.save({ uid: 0, pid: 2 }, 0.875 * DEVICE);
    crowd.node.open.add(log).add(rig.disk.lookup(rig.disk.at("d/0"))!);
    await crowd.node.append(log, rig.bytes(BLOCK), { uid: 0, pid: 1 });
    await crowd.pour(undefined, 2 * DEVICE).done;
    assert.notEqual(currentStamp(rig.disk.get(log)), null);
  },
);

crowdTest("copies for one target are no progress while another is away", {
  writeWaitMs: 15_000,
  rules: [rule("", ["a", "b"])],
}, async (crowd, rig) => {
  rig.places.b.fault = "away";
  const { ino } = rig.file("database"), began = rig.now;
  void (async () => {
    for (; !crowd.isOver; await rig.sleep(4000)) rig.disk.write(ino, 0, rig.bytes(100));
  })();
  let hasEnded = false;
  const refused = assert.rejects(crowd.pour().done, { errno: ENOSPC }).finally(() =>
    hasEnded = true
  );
  await crowd.until(() => crowd.node.throttle.waitedMs > 5000 || hasEnded);
  await crowd.until(() => hasEnded);
  await refused;
  assert.ok(rig.now - began > 15_000);
});

for (const from of ["scratch/job/f", "scratch/job", "kept/job"]) {
  crowdTest(`a writer gets the room of ${from} once that is moved under a rule that releases`, {
    rules: [rule("scratch/", []), rule("kept/", ["a"], false), rule("", ["a"])],
    catalog: { targets: ["a"], everyMs: 900_000, keepMs: 86_400_000 },
  }, async (crowd, rig) => {
    // The keeper's first point would see the move.
    await rig.sleep(15_000);
    rig.disk.rename(rig.disk.at(from), rig.disk.at("results"));
    await crowd.save(undefined, DEVICE / 2);
  }, async (rig) => {
    for (const top of ["scratch", "kept"]) rig.file(`${top}/job/f`, 0.375 * DEVICE);
    await rig.copy();
    await rig.once();
  });
}

crowdTest("a fresh reservation gives way to a waiting writer", {}, async (crowd, rig) => {
  const ino = rig.disk.put("reserved", new Uint8Array(0));
  rig.disk.edit(ino).behindEnd = 0.875 * DEVICE;
  await crowd.save(undefined, DEVICE / 2);
  assert.equal(rig.disk.get(ino).behindEnd, 0);
});

Deno.test("a file whose beginning stays online keeps nothing behind its end", async () => {
  const rig = await Rig.make(["a"], { rules: [{ ...rule("", ["a"]), keepOnline: BLOCK }] });
  const { ino } = rig.file("f", FILE);
  rig.disk.edit(ino).behindEnd = FILE;
  assert.equal(await rig.release({ wait: true }), "f done");
  assert.deepEqual([onlineBlocks(rig.disk.get(ino)), rig.disk.get(ino).behindEnd], [1, 0]);
});

crowdTest("a write that finds the device full does not believe an old refusal", {
  rules: [rule("kept/", ["a"], false), rule("", ["a"])],
}, async (crowd, rig) => {
  await assert.rejects(crowd.save(undefined, DEVICE, "kept"), { errno: ENOSPC });
  crowd.node.crash();
  rig.disk.rename(rig.disk.at("kept/0"), rig.disk.at("free"));
  rig.file("rest", DEVICE - rig.disk.usedBytes);
  // As on a mount that has just started, and has yet to look at the space.
  const fresh = new Crowd(rig, crowd.monitor);
  await fresh.save().finally(() => fresh.node.crash());
});

crowdTest(
  "a refusal expires: another node's crash has finished its file",
  {},
  async (crowd, rig) => {
    const other = new Crowd(rig, crowd.monitor), ino = rig.disk.put("long", new Uint8Array(0));
    other.node.open.add(ino);
    void (async () => {
      while (other.node.open.has(ino)) {
        await other.node.append(ino, rig.bytes(FILE)).catch(() => rig.sleep(100));
      }
    })();
    await crowd.until(() => rig.disk.usedBytes >= DEVICE - RESERVE);
    await assert.rejects(crowd.save(), { errno: ENOSPC });
    await assert.rejects(crowd.save(), { errno: ENOSPC });
    other.node.crash();
    const crashedAt = rig.now;
    while (await crowd.save().then(() => false, () => true)) {
      assert.ok(rig.now - crashedAt < 2500, `refused ${rig.now - crashedAt} ms later`);
      await rig.sleep(500);
    }
  },
);

let film: ReturnType<Rig["file"]>;
crowdTest("room is held for a reader who has had to make do with one chunk", {
  chunkBytes: FILE,
  rules: [{ ...rule("film", ["a"]), keepOnline: 4 * FILE }, rule("", ["a"])],
}, async (crowd, rig) => {
  rig.step = (what) => what.startsWith("a: store packs") ? rig.sleep(60_000) : undefined;
  crowd.pour();
  await crowd.until(() => crowd.node.throttle.waitedMs > 10_000);
  rig.disk.reading.add({ ino: film.ino, offset: 4 * FILE, uid: 7 });
  await crowd.until(() => rig.disk.reading.size === 0);
  await rig.sleep(1000);
  const { forecast } = await readSpaceState(await rig.archive());
  assert.ok(forecast!.reserve >= RESERVE + 3 * FILE, `a reserve of ${forecast!.reserve}`);
}, async (rig) => {
  film = rig.file("film", 16 * FILE);
  await rig.release({ wait: true });
});

let old: ReturnType<Rig["file"]>;
crowdTest("a reader on another node is no progress for writers whose target is full", {
  writeWaitMs: 15_000,
}, async (crowd, rig) => {
  const mount = { waiting: new Set<number>(), failed: [] }, other = rig.env({ mount });
  const serving = new Stager(agentOf(await openArchive(other))).serveWaiters().catch(() => {});
  rig.places.a.fault = "full";
  let hasEnded = false;
  const refused = assert.rejects(crowd.pour().done, { errno: ENOSPC }).finally(() =>
    hasEnded = true
  );
  await crowd.until(() => (mount.waiting.add(old.ino), hasEnded), 40_000).finally(other.kill);
  await Promise.all([refused, serving]);
  assert.ok(other.monitor.done.staged.files > 2, "the file was not released again and again");
}, async (rig) => {
  old = rig.file("old", FILE);
  await rig.release({ wait: true });
});

let large: ReturnType<Rig["file"]>;
crowdTest(
  "a reader who needs more than the reserve gets it while writers go on",
  {},
  async (crowd, rig) => {
    await crowd.pour(undefined, DEVICE).done;
    const poured = crowd.pour();
    await rig.sleep(5000);
    rig.disk.waiting.add(large.ino);
    await crowd.until(() => !large.isOffline(), 20_000);
    large.reads();
    const before = poured.bytes;
    await crowd.until(() => poured.bytes > before + DEVICE / 4, 20_000);
  },
  async (rig) => {
    large = rig.file("large", DEVICE / 3);
    await rig.release({ wait: true });
  },
);

crowdTest(
  "copying begins before the watermark if the device fills fast, and not otherwise",
  {},
  async (crowd, rig) => {
    await crowd.pour(undefined, DEVICE / 4).done;
    await rig.sleep(20_000);
    assert.equal(crowd.monitor.done.copied.files, 0);
    await crowd.pour(undefined, DEVICE / 4).done;
    await crowd.until(() => crowd.monitor.done.copied.files === DEVICE / 2 / FILE, 15_000);
    assert.ok(
      rig.disk.tree().values().every((node) => node.entries.size > 0 || onlineBlocks(node) > 0),
    );
  },
);

crowdTest("another job's alert does not slow copying", {}, async (crowd, rig) => {
  await crowd.pour(undefined, 2 * DEVICE).done;
  crowd.monitor.raise("something else", "it fails");
  const began = rig.now;
  await crowd.pour(undefined, 2 * DEVICE).done;
  assert.ok(rig.now - began < 1.15 * 1000 * 2 * DEVICE / RATE, `${rig.now - began} ms`);
});

crowdTest("a writer waits for room that only finished and just staged files make together", {
  writeWaitMs: 30_000,
  rules: [rule("kept/", ["a"], false), rule("", ["a"])],
}, async (crowd, rig) => {
  const { ino } = rig.disk.tree().get("staged")!;
  rig.disk.reading.add({ ino, offset: 0, uid: 7 });
  await crowd.until(() => onlineBlocks(rig.disk.get(ino)) === 12);
  rig.places.a.fault = "away";
  // Two blocks stay free, of a reserve of nearly thirteen.
  rig.disk.put("kept/large", rig.bytes(DEVICE - 24 * BLOCK));
  rig.disk.put("finished", rig.bytes(10 * BLOCK));
  rig.disk.commit();
  await rig.sleep(2000);
  const saved = crowd.save().catch((e) => e);
  await rig.sleep(15_000);
  rig.places.a.fault = null;
  assert.ok(await saved >= 15_000, `${await saved}`);
}, async (rig) => {
  rig.disk.put("staged", rig.bytes(12 * BLOCK));
  await rig.copy();
  await rig.release();
});

crowdTest("the keeper refuses no writer once a removal has emptied the device", {
  rules: [rule("scratch/", []), rule("", ["a"])],
}, async (crowd, rig) => {
  const archive = await rig.archive();
  await assert.rejects(crowd.save(undefined, 2 * DEVICE, "scratch"), { errno: ENOSPC });
  rig.disk.remove(rig.disk.at("scratch/0"));
  rig.disk.commit();
  // The mount's report lingers for two seconds, and one refusal may be on its way.
  await rig.sleep(600);
  const { refusals } = (await readSpaceState(archive)).forecast!;
  await rig.sleep(5000);
  assert.equal((await readSpaceState(archive)).forecast!.refusals, refusals);
});

crowdTest(
  "the rest after a long pass that has failed leaves write_wait for the next one",
  { writeWaitMs: 20_000, packBytes: DEVICE, copyRate: RATE / 6 },
  async (crowd, rig) => {
    // A pack takes 12 s to read, and only its store tells whether the target is back.
    rig.places.a.fault = "full";
    const writer = crowd.pour(undefined, DEVICE);
    await crowd.until(() => crowd.monitor.alerts.has("target a"));
    rig.places.a.fault = null;
    await writer.done;
  },
);

const OFFLINE = 32;

/** Replaces the target `b` while `share` of the device is online. Each pack then takes it 5 s. */
async function afterReplacing(share: number) {
  const rig = await Rig.make(["a", "b"], { rules: [rule("", ["a", "b"])] });
  const files = Array.from(
    { length: OFFLINE },
    (_, i) => rig.file(`old/${i}`, i ? 5000 : DEVICE / 2),
  );
  for (const { ino } of files) await rig.release({ wait: true }, [ino]);
  const old = rig.places.a.packs();
  for (let i = 0; i < 4; i++) {
    await rig.copy({}, [rig.file(`new/${i}`, share / 4 * DEVICE | 0).ino]);
  }
  rig.places.b.objects.clear();
  await initArchive(rig.env(), ["b"]);
  rig.disk.capacity = DEVICE;
  const slowStores = async (what: string) => {
    if (what.startsWith("b: store packs")) await rig.sleep(5000);
  };
  const repaired = () => old.filter((key) => rig.places.b.objects.has(key)).length;
  return { rig, large: files[0], slowStores, repaired };
}

Deno.test("after a target was replaced, writers do not wait for the packs of offline files", async () => {
  const { rig, slowStores, repaired } = await afterReplacing(0.96);
  await rig.whileRunning(async (monitor) => {
    await rig.sleep(1000);
    const crowd = new Crowd(rig, monitor);
    await crowd.save(undefined, DEVICE / 4).finally(() => crowd.node.crash());
    assert.ok(repaired() < OFFLINE / 4, `the writer has waited for ${repaired()} old packs`);
    await crowd.until(() => repaired() === OFFLINE, 600_000);
  }, slowStores);
});

for (const where of ["the keeper's", "another"]) {
  Deno.test(`nor does a reader on ${where} node, who needs room below the watermark`, async () => {
    const { rig, large, slowStores, repaired } = await afterReplacing(0.6);
    await using cluster = new Cluster(rig);
    const keeper = await cluster.start("x", { step: slowStores });
    const node = where === "another" ? await cluster.start("y", { stageOnly: true }) : keeper;
    node.mount.waiting.add(large.ino);
    await cluster.until(() => !large.isOffline(), 600_000);
    large.reads();
    assert.ok(repaired() < OFFLINE / 4, `the reader has waited for ${repaired()} old packs`);
  });
}

crowdTest(
  "idle open files that fill the device bring ENOSPC soon, and room once closed",
  {},
  async (crowd, rig) => {
    const held = rig.file("held", DEVICE - 12 * FILE), other = new WritingNode(rig, "other");
    other.open.add(held.ino);
    await rig.copy();
    const began = rig.now;
    await assert.rejects(crowd.save(undefined, 20 * FILE), { errno: ENOSPC });
    assert.ok(rig.now - began < 20_000, `after ${rig.now - began} ms`);
    held.reads();
    other.crash();
    await crowd.until(held.isOffline);
    await crowd.save(undefined, 20 * FILE);
  },
);

for (const where of ["the same node", "another node"]) {
  /** Returns the error of `write`, which must end within `mostMs`. */
  const besideNotes = async (crowd: Crowd, write: Promise<unknown>, mostMs: number) => {
    const node = where === "the same node" ? crowd.node : new WritingNode(crowd.rig, "other");
    let errno = 0;
    crowd.trickle(node);
    write.catch((e) => errno = errnoOf(e));
    await crowd.until(() => errno, mostMs).finally(() => node.crash());
    return errno;
  };

  crowdTest(
    `a file that can never fit is refused beside small saves on ${where}`,
    {},
    async (crowd, rig) => {
      rig.disk.capacity = 8 * DEVICE;
      assert.equal(await besideNotes(crowd, crowd.save(undefined, 16 * DEVICE), 60_000), ENOSPC);
    },
  );

  crowdTest(`small saves to another target on ${where} do not prolong write_wait`, {
    writeWaitMs: 20_000,
    copyRate: Infinity,
    rules: [rule("notes/", ["b"]), rule("", ["a"])],
  }, async (crowd, rig) => {
    const began = rig.now;
    rig.places.a.fault = "full";
    assert.equal(await besideNotes(crowd, crowd.pour().done, 40_000), ENOSPC);
    assert.ok(rig.now - began > 20_000);
  });
}

crowdTest(
  "a writer behind a file that can never fit gets that file's room",
  { copyRate: Infinity },
  async (crowd, rig) => {
    const huge = crowd.save(undefined, 2 * DEVICE).catch(errnoOf);
    await crowd.until(() => rig.disk.usedBytes > DEVICE - 2 * RESERVE);
    await crowd.save({ uid: 1, pid: 2 }, 8 * FILE);
    assert.equal(await huge, ENOSPC);
  },
);

crowdTest("a blocked script that has used up the budget of small saves holds up no note", {
  writeWaitMs: 300_000,
}, async (crowd, rig) => {
  rig.disk.capacity = 8 * DEVICE;
  rig.places.a.fault = "away";
  await rig.sleep(12_000);
  let files = 0;
  (async () => {
    for (;; files++) await crowd.save({ uid: 0, pid: 100 + files });
  })().catch(errnoOf);
  await crowd.until(() => crowd.monitor.writers.waitedMs > 4000, 120_000);
  const blockedAt = files, note = rig.disk.put("note", new Uint8Array(0));
  crowd.node.append(note, rig.bytes(100), { uid: 0, pid: 2 }).catch(errnoOf);
  await crowd.until(() => rig.disk.get(note).size > 0, 11_000);
  await rig.sleep(30_000);
  assert.equal(files, blockedAt, "the script has taken the room of small saves");
});

crowdTest("the copies of an open database do not prolong write_wait", {
  writeWaitMs: 20_000,
  copyRate: Infinity,
}, async (crowd, rig) => {
  const { ino } = rig.file("database", DEVICE / 8);
  crowd.node.open.add(ino);
  void (async () => {
    for (; !crowd.isOver; await rig.sleep(6000)) rig.disk.write(ino, 0, rig.bytes(100));
  })();
  // It could be freed once it has a copy, and never gets one: a part of it is offline.
  rig.disk.edit(rig.file("uncopied", DEVICE / 2).ino).blocks.set(0, null);
  let errno = 0;
  crowd.save(undefined, DEVICE / 2).catch((e) => errno = errnoOf(e));
  await crowd.until(() => errno === ENOSPC, 50_000);
  assert.ok(crowd.monitor.done.copied.files > 2, "the database was not copied meanwhile");
});

const KEPT_FIRST = {
  rules: [rule("kept/", ["a"], false), rule("", ["a"])],
  writeWaitMs: 4000,
  copyRate: RATE / 8,
  chunkBytes: FILE,
  packBytes: FILE,
};

crowdTest("a large file that frees nothing takes turns with a writer's files", KEPT_FIRST, async (
  crowd,
  rig,
) => {
  const giant = rig.file("kept/giant", 0.75 * DEVICE);
  const isCopied = () => currentStamp(rig.disk.get(giant.ino)) !== null;
  await crowd.until(() => crowd.monitor.done.copied.bytes > 0, 700_000);
  await crowd.pour(undefined, DEVICE / 4).done;
  assert.ok(
    crowd.monitor.done.released.files > 0 && !isCopied(),
    "the writer waited for all of it",
  );
  const poured = crowd.pour();
  await crowd.until(isCopied, 900_000);
  assert.ok(crowd.monitor.done.copied.bytes <= DEVICE + poured.bytes + FILE, "it was begun anew");
  rig.set({ rules: [rule("", ["a"])] });
  crowd.isOver = true;
  await poured.done;
  await rig.release({ wait: true }, [giant.ino]);
  rig.disk.capacity *= 4;
  assert.equal(await rig.stage({}, [giant.ino]), "kept/giant done");
  giant.reads();
});

crowdTest("a writer waits behind many files that free nothing", KEPT_FIRST, async (crowd, rig) => {
  for (let nr = 0; nr < 0.75 * DEVICE / FILE; nr++) rig.file(`kept/${nr}`, FILE);
  await crowd.until(() => crowd.monitor.done.copied.bytes > 0, 700_000);
  const poured = crowd.pour(undefined, DEVICE / 4);
  await poured.done;
  assert.ok(poured.longestMs > 4 * KEPT_FIRST.writeWaitMs, "the writer did not have to wait");
});

const SLOW_LINK = { rules: [rule("", ["a", "b"])], writeWaitMs: 4000, copyRate: Infinity };

/** Makes each chunk that the agent reads from target `b` take so long that a file takes 20 s. */
function slowDown(rig: Rig): Promise<void> {
  const env = rig.env.bind(rig);
  rig.env = (options) => {
    const made = env(options), target = made.targets.get("b")!, read = target.read.bind(target);
    target.read = async function* (key, range) {
      for await (const chunk of read(key, range)) {
        if (key.startsWith("packs/")) await made.clock.sleep(20_000 * chunk.length / DEVICE);
        yield chunk;
      }
    };
    return made;
  };
  return Promise.resolve();
}

for (const isRepair of [false, true]) {
  const what = isRepair ? "repairing" : "storing";
  crowdTest(`${what} one pack on a slow link is progress`, SLOW_LINK, async (crowd, rig) => {
    if (isRepair) rig.places.b.fault = "away";
    await crowd.save(undefined, 0.875 * DEVICE);
    if (isRepair) {
      await crowd.until(() => crowd.monitor.done.copied.files > 0);
      rig.places.b.fault = null;
      await crowd.until(() => rig.places.b.packs().length > 0);
    }
    const began = rig.now;
    await crowd.pour(undefined, DEVICE / 4).done;
    assert.ok(rig.now - began > 2 * SLOW_LINK.writeWaitMs, "the writer did not have to wait");
  }, slowDown);
}
