/** What the agent does and when: rules, settling, watermarks, cold targets, repairs, status. */

import assert from "node:assert/strict";
import { copyFiles } from "../../../archive/agent/commands.ts";
import { EIO } from "../../../format/errno.ts";
import { FsError } from "../../../fs/io/errors.ts";
import { rescan } from "../../../archive/agent/commands.ts";
import { requeueChanged } from "../../../archive/transfer/copy/requeue.ts";
import { writePoint } from "../../../archive/stored/points/point.ts";
import { archiveStatus, fileStatuses } from "../../../archive/service/status/status.ts";
import { restore } from "../../../archive/transfer/restore/restore.ts";
import { sha256Of } from "../../../archive/stored/pack/manifest.ts";
import { onlineBlocks } from "../model/disk.ts";
import { rule } from "../model/site.ts";
import { Rig } from "./rig.ts";

Deno.test("a file is copied once it has settled, and chmod delays it only once", async () => {
  const rig = await Rig.make(["a"], { settleMs: 600_000 }), old = rig.file("old");
  rig.now += 600_000;
  const young = rig.file("young");
  await rig.once();
  assert.deepEqual([old.stamp() !== null, young.stamp()], [true, null]);
  assert.equal((await archiveStatus(await rig.archive())).backlog.files, 1);
  rig.now += 600_000;
  rig.disk.editUnretained(young.ino);
  await rig.once();
  assert.notEqual(young.stamp(), null);
});

for (const batch of [2, 1024]) {
  Deno.test(`what was not read for longest is released first, ${batch} at a time`, async () => {
    const rig = await Rig.make(["a"], { rules: [rule("0", ["a"], false), rule("", ["a"])] });
    const files = Array.from({ length: 10 }, (_, i) => rig.file(`${i}`, 4096));
    const offline = () => files.flatMap((file, i) => file.isOffline() ? [i] : []);
    rig.batch = batch;
    await rig.once();
    for (const i of [3, 1]) rig.disk.get(files[i].ino).atime = (rig.now += 1000, rig.disk.time);
    rig.disk.capacity = 41_000;
    await rig.once();
    assert.deepEqual(offline(), [2, 4, 5]);
    rig.disk.capacity = 12_000;
    await rig.once();
    assert.deepEqual(offline(), [2, 3, 4, 5, 6, 7, 8, 9]);
  });
}

Deno.test("five times the device is written and read back, whatever `settle` says", async () => {
  const rig = await Rig.make(["a"], { settleMs: 3_600_000 });
  rig.disk.capacity = 10 * 8192;
  await rig.whileRunning(async () => {
    const files = [];
    for (let i = 0; i < 50; i++, await rig.sleep(2000)) files.push(rig.file(`${i}`));
    for (const file of files) {
      rig.disk.waiting.add(file.ino);
      await rig.sleep(500);
      file.reads();
    }
  });
});

Deno.test("a file that cannot be read holds up no other, and is tried again", async () => {
  const rig = await Rig.make(), bad = rig.file("bad"), good = rig.file("good");
  rig.before(/^readWhole/, () => Promise.reject(new FsError(EIO, "unreadable")));
  assert.match(await rig.once(), /such as bad/);
  assert.deepEqual([bad.stamp(), good.stamp() !== null], [null, true]);
  const { failures } = await archiveStatus(await rig.archive());
  assert.deepEqual(failures, [{ path: "bad", since: rig.now, reason: "unreadable" }]);
  await rig.whileRunning(() => rig.sleep(65_000));
  assert.notEqual(bad.stamp(), null);
});

Deno.test("a target that is away holds up no other rule, and gets its copies later", async () => {
  const rig = await Rig.make(["a", "b"], { rules: [rule("only", ["b"]), rule("", ["a", "b"])] });
  const only = rig.file("only"), both = rig.file("two");
  rig.batch = 1;
  rig.places.b.fault = "away";
  assert.match(await rig.once(), /target b: it is away/);
  assert.deepEqual([only.stamp(), both.stamp() !== null], [null, true]);
  const [status] = await Array.fromAsync(fileStatuses(await rig.archive(), [both.ino]));
  assert.deepEqual(status.copies.map((copy) => copy.state), ["verified", "missing"]);
  assert.equal(status.sha256, sha256Of(both.data));
  rig.places.b.fault = null;
  assert.equal(await rig.once(), "");
  assert.equal(await rig.release(), "only done\ntwo done");
});

Deno.test("a full spool is an alert; a small one cuts files into pieces", async () => {
  const rig = await Rig.make(["a"], { packBytes: 2 ** 32 }), f = rig.file("f", 5 << 20);
  rig.spoolBytes = 1000;
  assert.match(await rig.once(), /^the spool is full/);
  rig.spoolBytes = 2 << 20;
  assert.equal(await rig.once(), "");
  assert.equal(f.stamp()!.pieces.length, 5);
  assert.equal(await rig.release() + await rig.stage(), "f donef done");
  f.reads();
});

const SCRATCH = { rules: [rule("scratch/", []), rule("", ["a"])] };

for (const moved of ["scratch/job/out/f", "scratch/job"]) {
  Deno.test(`a file gets its copies when ${moved} is moved under another rule`, async () => {
    const rig = await Rig.make(["a"], SCRATCH), f = rig.file("scratch/job/out/f");
    await rig.once();
    assert.equal(f.stamp(), null);
    rig.disk.rename(rig.disk.at(moved), rig.disk.at("kept"));
    await rig.once();
    assert.notEqual(f.stamp(), null);
  });
}

Deno.test("a file is copied that is moved and catalogued before the cursor passes it", async () => {
  const rig = await Rig.make(["a"], SCRATCH), f = rig.file("scratch/f");
  rig.before(/copy\.cursor/, async () => {
    rig.disk.rename(rig.disk.at("scratch/f"), rig.disk.at("f"));
    const archive = await rig.archive();
    await writePoint(archive, { onInodes: requeueChanged(archive) });
  });
  await rig.once();
  assert.notEqual(f.stamp(), null);
});

Deno.test("a new rule copies offline files without staging them, and not their neighbours", async () => {
  const rig = await Rig.make(["a", "b"], { rules: [rule("", ["a"])] }), { a, b } = rig.places;
  const open = rig.file("open");
  rig.file("secret");
  await rig.release({ wait: true });
  await rig.once();
  rig.set({ rules: [rule("open", ["b"]), rule("", ["a"])] });
  await rescan(await rig.archive(), { dryRun: false }, () => {});
  await rig.once();
  assert.ok(open.isOffline());
  assert.doesNotMatch(new TextDecoder().decode(b.objects.get(b.packs()[0])), /secret/);
  a.fault = "away";
  await rig.stage();
  open.reads();
});

Deno.test("two copies that are bad in different files make a good one", async () => {
  const rig = await Rig.make(["a", "b"]), files = [rig.file("f"), rig.file("g")];
  await rig.release({ wait: true });
  const [key] = rig.places.a.packs(), places = Object.values(rig.places);
  places.forEach((place, i) => place.spoil(key, files[i].stamp()!.pieces[0].at));
  assert.match(await rig.verify(), /a replaced, b replaced/);
  for (const place of places) place.objects.delete(key);
  await rig.stage();
  for (const file of files) file.reads();
});

Deno.test("a reader of a file without a good copy gets an error, and verify says so", async () => {
  const rig = await Rig.make(), f = rig.file("f"), { a } = rig.places;
  await rig.release({ wait: true });
  a.objects.delete(a.packs()[0]);
  rig.disk.waiting.add(f.ino);
  await rig.whileRunning(() => rig.sleep(1000));
  assert.deepEqual(rig.disk.failed, [f.ino]);
  assert.equal(await rig.verify(), "a bad");
});

Deno.test("verify does not pass over a lost pack that only the catalog needs", async () => {
  const rig = await Rig.make(), f = rig.file("f"), { a } = rig.places;
  await rig.once();
  a.spoil(a.packs()[0], f.stamp()!.pieces[0].at);
  rig.disk.remove(rig.disk.at("f"));
  assert.deepEqual([await rig.verify(), await rig.verify()], ["a bad", "a bad"]);
  await rig.once();
  assert.equal((await restore(rig.env(), { paths: ["f"] }, () => {})).problems, 1);
});

Deno.test("the archive's directory is private again after chmod -R and chown -R", async () => {
  const rig = await Rig.make(), { ino } = (await rig.archive()).home;
  Object.assign(rig.disk.edit(ino), { uid: 7, mode: 0o40777 });
  assert.equal(await rig.once(), "");
  assert.deepEqual([rig.disk.get(ino).uid, rig.disk.get(ino).mode], [0, 0o40700]);
});

Deno.test("two files that fit only alone are staged one after the other", async () => {
  const rig = await Rig.make(["a"], { packBytes: 8192 });
  const files = [rig.file("f", 80_000), rig.file("g", 80_000)];
  await rig.release({ wait: true });
  rig.disk.capacity = 100_000;
  // A reader goes on as soon as its file is whole.
  rig.disk.onCommit = () => files.forEach((f) => f.isOffline() || rig.disk.waiting.delete(f.ino));
  for (const { ino } of files) rig.disk.waiting.add(ino);
  await rig.whileRunning(() => rig.sleep(20_000));
  assert.deepEqual([[...rig.disk.waiting], rig.disk.failed], [[], []]);
});

Deno.test("a full device of which nothing may be released is an alert", async () => {
  const rig = await Rig.make(["a"], { rules: [rule("", ["a"], false)] });
  rig.file("f", rig.disk.capacity = 8192);
  await rig.whileRunning(async ({ alerts }) => {
    await rig.sleep(100_000);
    assert.deepEqual([...alerts.keys()], ["space"]);
  });
});

Deno.test("a file that never rests counts as uncopied since it was made", async () => {
  const rig = await Rig.make(["a"], { settleMs: 5000 }), made = rig.now, { ino } = rig.file("log");
  await rig.whileRunning(async ({ since }) => {
    for (let i = 0; i < 20; i++, await rig.sleep(1000)) rig.disk.write(ino, i, rig.bytes(1));
    assert.equal(since.oldestUncopied, made);
  });
});

Deno.test("a cold file is thawed on request, and staged by the agent when it is ready", async () => {
  const rig = await Rig.make(), f = rig.file("f"), { a } = rig.places;
  a.isCold = true;
  await rig.release({ wait: true });
  assert.equal(await rig.verify(), "a good");
  assert.equal(a.thawed.size, 0);
  assert.match(await rig.stage(), /^f later: .*thawed/);
  a.thawed.set(a.packs()[0], true);
  await rig.whileRunning(() => rig.sleep(45_000));
  f.reads();
  assert.equal((await archiveStatus(await rig.archive())).stageRequests, 0);
});

Deno.test("holes take no space in a pack, nor after staging", async () => {
  const rig = await Rig.make(["a"], { packBytes: 8192 }), f = rig.file("f", 0);
  for (const block of [3, 4, 5, 200]) rig.disk.write(f.ino, block * 4096, rig.bytes(4096));
  rig.disk.truncate(f.ino, 1_000_001);
  const data = rig.disk.read(f.ino);
  await rig.release({ wait: true });
  await rig.stage();
  f.reads(data);
  assert.deepEqual(f.stamp()!.pieces.map((piece) => piece.length), [8192, 8192]);
  assert.equal(onlineBlocks(rig.disk.get(f.ino)), 4);
});

Deno.test("dry runs change nothing, and an idle agent stores nothing", async () => {
  const rig = await Rig.make(),
    f = rig.file("f"),
    { objects } = rig.places.a,
    dry = { dryRun: true };
  assert.equal(await rig.release({ ...dry, wait: true }), "f done");
  assert.deepEqual([await rig.copy(dry), f.stamp()], ["f done", null]);
  await rig.once();
  assert.deepEqual([await rig.release(dry), f.isOffline()], ["f done", false]);
  await rig.whileRunning(async () => {
    // Its first point records the term that it has taken.
    await rig.sleep(5000);
    const before = objects.size;
    await rig.sleep(200_000);
    assert.equal(objects.size, before);
  });
});

Deno.test("a pack whose record cannot be written fails no file of another pack", async () => {
  const rig = await Rig.make(["a"], { packBytes: 8192 });
  const files = ["f", "g", "h", "i"].map((name) => rig.file(name, 6000));
  let isStored = false;
  rig.step = (what) => {
    isStored ||= what.startsWith("a: store packs");
    if (!isStored || !what.startsWith("create")) return;
    rig.step = () => {};
    throw new FsError(EIO, "no record");
  };
  assert.match(await rig.once(), /no record/);
  assert.deepEqual(rig.log.filter((line) => line.includes("cannot copy")), []);
  assert.equal(await rig.once(), "");
  assert.ok(files.every((file) => file.stamp() !== null));
});

Deno.test("a command that has outlasted an outage keeps no alert, though an agent did its work", async () => {
  const rig = await Rig.make(["a", "b"]), archive = await rig.archive(), results: string[] = [];
  rig.file("f");
  rig.places.b.fault = "away";
  const sleep = async () => {
    assert.deepEqual([...archive.monitor.alerts.keys()], ["target b"]);
    rig.places.b.fault = null;
    rig.now += 60_000;
    await rig.once();
  };
  const waiting = { ...archive, clock: { ...archive.clock, sleep } };
  await copyFiles(waiting, [1], { wait: true, dryRun: false }, (o) => results.push(o.result));
  assert.deepEqual([results.at(-1), [...archive.monitor.alerts]], ["already", []]);
});

Deno.test("the time that verifying has rested for its rate does not delay its next try", async () => {
  const rig = await Rig.make(["a", "b"]), { verify } = rig.policy;
  rig.file("f");
  await rig.once();
  const { length } = rig.places.a.objects.get(rig.places.a.packs()[0])!;
  rig.set({ verify: { ...verify, everyMs: 3_600_000, bytesPerSecond: length / 60 } });
  rig.now += 3_600_001;
  rig.places.b.fault = "away";
  await rig.whileRunning(async ({ alerts }) => {
    await rig.sleep(125_000);
    assert.ok(alerts.has("verifying b"));
    rig.places.b.fault = null;
    await rig.sleep(120_000);
    assert.deepEqual([...alerts], []);
  });
});

Deno.test("the alert of an hourly job ends soon after the outage that it has met", async () => {
  const rig = await Rig.make(["a", "b"]), { verify } = rig.policy;
  rig.file("f");
  await rig.once();
  rig.set({ verify: { ...verify, everyMs: 3_600_000 } });
  rig.now += 3_600_001;
  rig.places.b.fault = "away";
  await rig.whileRunning(async ({ alerts }) => {
    await rig.sleep(20_000);
    assert.ok(alerts.has("verifying b"));
    rig.places.b.fault = null;
    await rig.sleep(60_000);
    assert.deepEqual([...alerts], []);
  });
});

Deno.test("a command that leaves out another node's changes ends with an alert", async () => {
  const rig = await Rig.make(), archive = await rig.archive(), stuck = rig.disk.seq - 1;
  const volume = { ...archive.volume, committedSeq: () => Promise.resolve(stuck) };
  await copyFiles({ ...archive, volume }, [1], { wait: false, dryRun: false }, () => {});
  assert.match([...archive.monitor.alerts.values()].join(), /latest changes are left out/);
});
