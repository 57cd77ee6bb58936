/** Nothing stops the agent: no quota, no full device, no file that does not fit, no odd file. */

import assert from "node:assert/strict";
import { Buffer } from "node:buffer";
import { archiveStatus } from "../../../archive/service/status/status.ts";
import { agentOf } from "../../../archive/agent.ts";
import { Stager } from "../../../archive/transfer/stage/stager.ts";
import { initArchive } from "../../../archive/stored/state/ownership.ts";
import { restore } from "../../../archive/transfer/restore/restore.ts";
import { ROOT_ONLY_XATTR } from "../../../format/archive_names.ts";
import { S_IFDIR, S_IFREG } from "../../../format/linux.ts";
import { BLOCK, offlineBlocks } from "../model/disk.ts";
import { rule } from "../model/site.ts";
import { Rig } from "./rig.ts";

const MIB = 1 << 20;
const RULES = [rule("scratch", []), rule("", ["a"])];

for (const cause of ["isMetaFull", "isOverQuota"] as const) {
  Deno.test(`${cause}: readers of small, large and sparse files are served`, async () => {
    const rig = await Rig.make(["a"], { packBytes: 8 * MIB }), { disk } = rig;
    const files = [100, 300_000, 4 * MIB + 5].map((size, i) => rig.file(`f${i}`, size));
    const grown = rig.file("grown", 4 * MIB + 7), sparse = rig.file("sparse", 3 * MIB);
    disk.write(sparse.ino, 4 * MIB, rig.bytes(MIB + 9));
    const withHole = disk.read(sparse.ino);
    await rig.release({ wait: true });
    disk.growSilently(grown.ino, 100);
    disk[cause] = true;
    for (const { ino } of [...files, grown, sparse]) disk.waiting.add(ino);
    await rig.whileRunning(() => rig.sleep(2000));
    for (const file of files) file.reads();
    sparse.reads(withHole);
    grown.reads(Buffer.concat([grown.data, new Uint8Array(100)]));
  });

  Deno.test(`${cause}: room is made for a reader, and no more than it needs`, async () => {
    const rig = await Rig.make(), wanted = rig.file("wanted", 20 * BLOCK);
    await rig.release({ wait: true });
    const others = [0, 1, 2, 3, 4, 5, 6, 7].map((i) => rig.file(`f${i}`, 10 * BLOCK));
    await rig.copy();
    // Its entry in the queue is out of date, and cannot be moved.
    rig.now += 1000;
    rig.disk.edit(others[0].ino).atime = rig.disk.time;
    rig.disk.capacity = 100 * BLOCK;
    rig.disk[cause] = true;
    rig.disk.waiting.add(wanted.ino);
    await rig.whileRunning(() => rig.sleep(2000));
    wanted.reads();
    assert.equal(others.filter((file) => file.isOffline()).length, 2);
    assert.doesNotMatch(rig.log.join("\n"), /cannot release/);
  });

  Deno.test(`${cause}: nothing is stored that cannot be recorded, until that ends`, async () => {
    const rig = await Rig.make(["a", "b"]), { a, b } = rig.places;
    rig.file("lacks a copy");
    b.fault = "away";
    await rig.once();
    const late = rig.file("late"), stored = () => [a.packs().length, b.packs().length];
    rig.set({ settleMs: 5000 });
    await rig.whileRunning(async ({ alerts }) => {
      await rig.sleep(1000);
      // More than a segment, which a point stores before it first writes to the volume.
      rig.disk.edit(late.ino).xattrs.set("user.long", "x".repeat(MIB));
      rig.disk[cause] = true;
      b.fault = null;
      await rig.sleep(15_000);
      const before = [stored(), cause === "isMetaFull" && a.objects.size];
      await rig.sleep(130_000);
      assert.deepEqual([stored(), cause === "isMetaFull" && a.objects.size], before);
      assert.ok(alerts.size > 0 && late.stamp() === null);
      rig.disk[cause] = false;
      await rig.sleep(70_000);
      assert.deepEqual([...alerts], []);
    });
    assert.ok(late.stamp());
  });
}

/** A device of 100 blocks, with an offline file in pieces of 10, and `other` of 20 that is copied. */
async function crowded(blocks: number, pinnedBlocks: number) {
  const rig = await Rig.make(["a"], { packBytes: 10 * BLOCK, rules: RULES });
  const large = rig.file("large", blocks * BLOCK);
  await rig.release({ wait: true });
  const other = rig.file("other", 20 * BLOCK);
  await rig.copy();
  const scratch = rig.file("scratch", pinnedBlocks * BLOCK);
  rig.disk.capacity = 100 * BLOCK;
  return { rig, large, other, scratch };
}

for (const [blocks, pinned] of [[200, 0], [60, 50]]) {
  Deno.test(`a request for ${blocks} blocks beside ${pinned} is refused once`, async () => {
    const { rig, large, other } = await crowded(blocks, pinned);
    rig.step = (what) => assert.doesNotMatch(what, /read packs/);
    assert.match(
      await rig.stage({ wait: true }, [large.ino]),
      /^large failed: it needs 1 MiB of the data/,
    );
    assert.deepEqual([offlineBlocks(rig.disk.get(large.ino)), other.isOffline()], [blocks, false]);
    assert.equal((await archiveStatus(await rig.archive())).stageRequests, 0);
  });
}

Deno.test("a writer of what does not fit gets an alert, and all when it fits", async () => {
  const { rig, large, other, scratch } = await crowded(60, 50), { disk } = rig;
  disk.waiting.add(large.ino);
  await rig.whileRunning(async ({ alerts, done }) => {
    await rig.sleep(200_000);
    assert.deepEqual([done.staged.bytes, other.isOffline()], [0, false]);
    assert.match(alerts.get("staging")!, /^large waits: it needs/);
    assert.deepEqual(rig.log.filter((line) => /working again/.test(line)), []);
    disk.truncate(scratch.ino, 0);
    await rig.sleep(31_000);
    large.reads();
  });
});

Deno.test("staging many small files leaves writers their room at every step", async () => {
  const rig = await Rig.make(), { disk } = rig;
  const inos = Array.from({ length: 60 }, (_, i) => rig.file(`f${i}`, 3 * BLOCK).ino);
  await rig.release({ wait: true });
  disk.capacity = 100 * BLOCK;
  let most = 0;
  rig.step = () => void (most = Math.max(most, disk.usedBytes / BLOCK));
  while (inos.length > 0) {
    assert.doesNotMatch(await rig.stage({}, inos.splice(0, 20)), /later|failed/);
  }
  assert.ok(most > 80 && most <= 92, `${most}`);
});

Deno.test("on a device that is almost full of other files, readers get the reserve and half of the rest", async () => {
  const rig = await Rig.make(["a"], { rules: RULES }), { disk } = rig;
  const small = rig.file("small", 10 * BLOCK), larger = rig.file("larger", 11 * BLOCK);
  await rig.release({ wait: true });
  rig.file("scratch", 85 * BLOCK);
  disk.capacity = 100 * BLOCK;
  await rig.whileRunning(async () => {
    await rig.sleep(1000);
    disk.waiting.add(small.ino).add(larger.ino);
    await rig.sleep(20_000);
  });
  // The keeper has not taken it away from its reader.
  small.reads();
  assert.ok(larger.isOffline());
});

Deno.test("a path of over a mebibyte spoils no pack, and holds up no reader", async () => {
  const rig = await Rig.make(), { disk } = rig, name = "d".repeat(255);
  let parent = 1;
  for (let i = 0; i < 4200; i++) parent = disk.create({ parent, name }, { mode: S_IFDIR | 0o755 });
  const deep = disk.create({ parent, name: "f" }, { mode: S_IFREG | 0o644 });
  disk.write(deep, 0, Uint8Array.of(7));
  const beside = rig.file("beside");
  await rig.copy();
  assert.ok(beside.stamp());
  await rig.release();
  disk.waiting.add(deep);
  let steps = 0;
  const archive = await rig.archive();
  rig.step = () => void steps++;
  const clock = {
    now: () => rig.now,
    monotonic: () => rig.monotonic,
    sleep: () => Promise.reject(new Error("one look")),
  };
  await assert.rejects(new Stager(agentOf({ ...archive, clock })).serveWaiters(), /one look/);
  assert.deepEqual(disk.read(deep), Uint8Array.of(7));
  assert.ok(steps < 200, `${steps}`);
});

Deno.test("a stamp that went unnoticed is known to status once a reader has failed", async () => {
  const rig = await Rig.make(), f = rig.file("f");
  await rig.release({ wait: true });
  await rig.once();
  rig.disk.get(f.ino).xattrs.clear();
  await rig.stage();
  await rig.once();
  assert.deepEqual((await archiveStatus(await rig.archive())).offline.named, ["f"]);
});

Deno.test("an agent whose directory is renamed alerts, and serves readers", async () => {
  const rig = await Rig.make(), f = rig.file("f"), { disk } = rig;
  await rig.release({ wait: true });
  await rig.whileRunning(async ({ alerts }) => {
    await rig.sleep(1000);
    disk.rename(disk.at(".archive"), disk.at("old"));
    disk.waiting.add(f.ino);
    await rig.sleep(11_000);
    f.reads();
    assert.match(alerts.get("directory")!, /renamed to old: move it back/);
    await assert.rejects(rig.archive(), /was renamed/);
  });
});

Deno.test("a new archive is for root only; an old one changes by its configuration alone", async () => {
  const rig = await Rig.make(),
    isMarked = (disk = rig.disk) => disk.get(1).xattrs.has(ROOT_ONLY_XATTR);
  const afterInit = async (rootOnly?: boolean) => {
    rig.set({ rootOnly });
    await initArchive(rig.env());
    return isMarked();
  };
  assert.deepEqual(
    [
      isMarked(),
      await afterInit(),
      await afterInit(false),
      await afterInit(),
      await afterInit(true),
    ],
    [true, true, false, false, true],
  );
  await rig.once();
  for (const rootOnly of [undefined, false]) {
    const disk = rig.newDisk();
    rig.set({ rootOnly });
    await restore(rig.env({ disk }), { all: true }, () => {});
    assert.equal(isMarked(disk), rootOnly ?? true);
  }
  assert.ok(!isMarked((await Rig.make(["a"], { rootOnly: false })).disk));
});

Deno.test("a file that fits only into the writers' share of the device can still be staged", async () => {
  const rig = await Rig.make(["a"], { release: { above: 0.2, downTo: 0.1 } });
  rig.disk.capacity = 100 * 4096;
  const f = rig.file("f", 65 * 4096);
  await rig.release({ wait: true });
  assert.equal(await rig.stage(), "f done");
  f.reads();
});
