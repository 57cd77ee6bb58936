/** The volume, a target or an inode goes back in time or loses a piece: the targets say what exists. */

import assert from "node:assert/strict";
import { copyFiles } from "../../../../archive/agent/commands.ts";
import { archiveStatus } from "../../../../archive/service/status/status.ts";
import { verdictOf } from "../../../../archive/service/status/verdict.ts";
import { TargetError } from "../../../../archive/base/errors.ts";
import { writePoint } from "../../../../archive/stored/points/point.ts";
import { drain } from "../../../../archive/upkeep/reclaim/drain.ts";
import { adopt } from "../../../../archive/transfer/restore/adopt.ts";
import { verify } from "../../../../archive/upkeep/verify/verify.ts";
import { verifyOnline } from "../../../../archive/upkeep/verify/verify_online.ts";
import { bytesOfText, textOfBytes } from "../../../../format/text.ts";
import { sha256Of } from "../../../../archive/stored/pack/manifest.ts";
import { BLOCK } from "../../model/disk.ts";
import { rule } from "../../model/site.ts";
import { before, GRACE, KEEP, textOf, textsOf, Yard } from "./yard.ts";

/** Long enough for all that nothing needs to go. */
async function reclaimAll(y: Yard): Promise<void> {
  for (let i = 0; i < 4; i++) {
    y.now += (KEEP - 2) * 86_400_000;
    await y.days(1);
  }
}

/** Without the warning that no agent runs. */
const reasons = async (y: Yard) =>
  verdictOf(await archiveStatus(await y.open())).reasons.map(({ id }) => id)
    .filter((id) => id !== "no_agent");

async function verified(y: Yard, dryRun = false): Promise<string[]> {
  const found: string[] = [];
  await verify(
    await y.open(),
    { dryRun, tellFile: ({ path, result }) => found.push(`${path} ${result}`) },
    ({ pack, result }) => pack === "catalog" || found.push(`pack ${result}`),
  );
  return found.sort();
}

/** As fsck makes an inode anew from what is left of it. */
function recreate(y: Yard, path: string): void {
  const node = y.edit(path), { time, seq } = y.disk, size = Math.ceil(node.size / BLOCK) * BLOCK;
  Object.assign(node, {
    dataVersion: 1n,
    dataSeq: seq,
    size,
    crtime: time,
    ctime: time,
    mtime: time,
  });
}

function dropXattrs(y: Yard, path: string, pattern: RegExp, { silently = false } = {}): void {
  const { xattrs } = silently ? y.disk.tree().get(path)! : y.edit(path);
  for (const name of xattrs.keys()) if (pattern.test(name)) xattrs.delete(name);
}

const recordPath = (pack: string) => `.archive/packs/${pack.slice(0, 2)}/${pack}`;

// ---- the volume ----

Deno.test("adopt keeps what was archived after a snapshot, until restore --all has told of it", async () => {
  const y = await Yard.begin();
  await y.pack("changed", "same");
  const snapshot = y.disk.snapshot();
  const aside = { [`lost+found/#${y.put("changed", "later")}/changed`]: "later" };
  await y.pack("new");
  y.put("only packed", "packed");
  await y.copy();
  y.disk = snapshot;
  assert.equal((await adopt(y.env())).needsRestore, true);
  await y.run();
  assert.deepEqual(await reasons(y), ["restore_due"]);
  await y.assertRefused(/restore --all/);
  const all = { ...textsOf("same", "new"), "changed": "later", "only packed": "packed" };
  assert.deepEqual(await y.textsAt(), all, "if the volume is lost now");
  assert.deepEqual(await y.restore({ paths: ["changed"] }), ["differs changed"]);
  assert.deepEqual(await y.restore(), ["differs changed"]);
  await y.run();
  await reclaimAll(y);
  assert.deepEqual(
    [await y.texts(), await reasons(y)],
    [{
      ...all,
      ...textsOf("changed"),
      ...aside,
    }, []],
  );
});

Deno.test("restore --all --at goes back for good, and a restore before adopt counts", async () => {
  const y = await Yard.begin();
  await y.pack("x");
  const snapshot = y.disk.snapshot(), then = y.now, later = await y.pack("later");
  y.disk = snapshot;
  assert.deepEqual(await y.restore({ all: true, at: then }), []);
  assert.equal((await adopt(y.env())).needsRestore, false);
  await reclaimAll(y);
  assert.deepEqual([await y.texts(), y.has(later)], [textsOf("x"), false]);
});

Deno.test("a restore --all that has left something out does not let reclaiming go on", async () => {
  for (const trouble of ["a segment", "a cold pack", "a directory"]) {
    const y = await Yard.begin();
    await y.pack("d/x");
    y.put("packed", "packed");
    await y.copy();
    if (trouble === "a cold pack") y.places.a.aged.add(y.keyOf(y.packOf("packed")));
    y.lose();
    if (trouble === "a directory") y.put("d", "in its way");
    const refuse = () => Promise.reject(new TargetError("a", "unavailable", "503"));
    const step = before(/read catalog\/segments/, () => trouble === "a segment" && refuse());
    await y.restore({ all: true }, y.env({ step }));
    assert.equal((await adopt(y.env())).needsRestore, true, trouble);
    y.places.a.aged.clear();
    if (trouble === "a directory") y.remove("d");
    await y.restore();
    await y.reclaim();
    assert.deepEqual(await y.texts(), { ...textsOf("d/x"), packed: "packed" });
  }
});

Deno.test("a rehearsal that adopts later still gets what the old volume archived meanwhile", async () => {
  for (const more of ["run", "copy", null] as const) {
    const y = await Yard.begin(), old = y.disk;
    await y.pack("x");
    y.lose();
    await y.restore();
    const rehearsal = y.disk;
    y.disk = old;
    if (more !== null) await (y.put("y", textOf("y")), y[more]());
    y.disk = rehearsal;
    assert.equal((await adopt(y.env(), { force: more !== null })).needsRestore, more !== null);
    await y.restore();
    assert.deepEqual(await y.texts(), more ? textsOf("x", "y") : textsOf("x"));
  }
});

Deno.test("a volume that adopts its own target for a damaged label needs no restore", async () => {
  const y = await Yard.begin();
  await y.pack("x");
  y.places.a.spoil(y.keys("labels/")[0]);
  const { needsRestore, targets: [{ outcome }] } = await adopt(y.env());
  assert.deepEqual([outcome, needsRestore], ["adopted", false]);
});

Deno.test("a snapshot reads files whose pack was repacked since, and calls no reclaimed pack lost", async () => {
  const [y, pack] = await Yard.beforeRepacking(), gone = await y.pack("gone");
  y.remove("gone");
  const snapshot = y.disk.snapshot();
  await reclaimAll(y);
  assert.deepEqual([y.has(pack), y.has(gone)], [false, false]);
  y.disk = snapshot;
  assert.deepEqual(await y.fork().texts(), textsOf("y"), "before adopt");
  await adopt(y.env());
  assert.ok((await reasons(y)).includes("unchecked"));
  await y.run();
  await y.restore();
  assert.deepEqual([await verified(y), await reasons(y)], [["pack good"], []]);
  assert.ok(y.has(y.packOf("y")));
});

Deno.test("a snapshot finds the packs that were drained onto another target since", async () => {
  const y = await Yard.begin(["a", "b"]);
  y.use("a");
  const pack = await y.pack("x");
  await y.release();
  const snapshot = y.disk.snapshot();
  await drain(await y.open(), { target: "a", to: ["b"], keep: true });
  y.use("b");
  await drain(await y.open(), { target: "a" });
  assert.deepEqual([y.has(pack, "a"), y.has(pack, "b")], [false, true]);
  y.disk = snapshot;
  assert.deepEqual(await y.fork().texts(), textsOf("x"));
  await adopt(y.env());
  await y.run();
  assert.deepEqual([await reasons(y), y.packOf("x")], [["restore_due"], pack]);
});

Deno.test("a snapshot too young to be noticed mixes up no files that have one inode number", async () => {
  const y = await Yard.begin();
  await y.pack("x");
  const snapshot = y.disk.snapshot(), ino = y.put("theirs", "AAAA");
  await y.copy();
  y.put("theirs", "BBBB");
  await y.copy();
  y.disk = snapshot;
  assert.equal(y.put("ours", "ours"), ino);
  await y.point();
  const lost = y.fork();
  lost.lose();
  assert.deepEqual(await lost.restore(), ["no-copy ours"]);
  await y.run();
  assert.deepEqual(await y.textsAt(), { ...textsOf("x"), ours: "ours" });
  await y.restore({ paths: ["theirs"] });
  assert.equal((await y.texts()).theirs, "BBBB");
});

Deno.test("a point on a target that has not noticed a snapshot hides no file that only a pack has", async () => {
  const y = await Yard.begin(["a", "b"]), { a, b } = y.places;
  await y.pack("x");
  const snapshot = y.disk.snapshot();
  b.fault = "away";
  y.put("recorded", "");
  await y.point();
  b.fault = null;
  for (const name of ["packed", "taken"]) y.put(name, "before");
  await y.copy();
  y.disk = snapshot;
  y.now += 1000;
  a.fault = "away";
  for (const name of ["one", "two", "three"]) y.put(name, "");
  y.put("taken", "after");
  await y.copy();
  await y.point();
  a.fault = null;
  const { packed, taken } = await y.textsAt();
  assert.deepEqual([packed, taken], ["before", "after"], "if the volume is lost now");
  await adopt(y.env());
  await y.restore();
  assert.equal((await y.texts()).packed, "before");
});

Deno.test("such a point hides no file that the other target's point recorded before its copy", async () => {
  const y = await Yard.begin(["a", "b"]), { a, b } = y.places;
  await y.pack("x");
  const snapshot = y.disk.snapshot();
  b.fault = "away";
  y.put("recorded", "before");
  await y.point();
  b.fault = null;
  await y.copy();
  y.disk = snapshot;
  y.now += 1000;
  a.fault = "away";
  for (const name of ["one", "two", "three"]) y.put(name, "");
  await y.copy();
  await y.point();
  a.fault = null;
  assert.equal((await y.textsAt()).recorded, "before", "if the volume is lost now");
  await adopt(y.env());
  await y.restore();
  assert.equal((await y.texts()).recorded, "before");
});

/** Only `a` has a point of what `work` did, and the volume is rolled back while `a` is away. */
async function rolledBackAfter(work: (y: Yard) => Promise<unknown> | unknown): Promise<Yard> {
  const y = await Yard.begin(["a", "b"]), { a, b } = y.places;
  await y.pack("x");
  const snapshot = y.disk.snapshot();
  await work(y);
  await y.copy();
  b.fault = "away";
  await y.point();
  b.fault = null;
  y.disk = snapshot;
  y.now += 1000;
  a.fault = "away";
  return y;
}

async function assertRecovers(y: Yard, texts: Record<string, string>): Promise<void> {
  y.places.a.fault = null;
  assert.deepEqual(await y.textsAt(), texts, "if the volume is lost now");
  await adopt(y.env());
  assert.deepEqual(await y.restore(), []);
  assert.deepEqual(await y.texts(), texts);
}

for (const order of ["before", "after", "between"]) {
  Deno.test(`a copied file survives whose only point is sorted ${order} the other branch's`, async () => {
    const y = await rolledBackAfter(async (y) => {
      y.put("d/e/lost", "lost");
      for (let i = 0; i < { before: 0, between: 20, after: 200 }[order]!; i++) {
        y.put("d/e/lost", "lost");
        await y.env().volume.sync();
      }
    });
    const texts: Record<string, string> = { ...textsOf("x"), "d/e/lost": "lost" };
    for (let i = 0; i < 8; i++) {
      y.put(`new${i}`, texts[`new${i}`] = "");
      await y.copy();
      await y.point();
    }
    await assertRecovers(y, texts);
  });
}

Deno.test("such a file and its pack outlast later points and reclaiming, and deleted files stay away", async () => {
  const y = await rolledBackAfter((y) => y.put("lost", "lost"));
  for (let i = 0; i < 3; i++) await y.point();
  y.put("deleted", "");
  await y.point();
  y.remove("deleted", "x");
  await y.point();
  for (const fault of ["away", null] as const) {
    y.places.a.fault = fault;
    for (let i = 0; i < 3; i++) {
      y.now += KEEP * 86_400_000;
      await assert.rejects(y.reclaim({ trustsClock: true }), /target a/);
    }
  }
  await assertRecovers(y, { lost: "lost" });
});

Deno.test("a deleted file stays away if the targets only took turns", async () => {
  const y = await Yard.begin(["a", "b"]), { a, b } = y.places;
  await y.pack("x");
  y.put("deleted", "deleted");
  await y.copy();
  b.fault = "away";
  await y.point();
  [a.fault, b.fault] = ["away", null];
  y.remove("deleted");
  await y.point();
  a.fault = null;
  await y.run();
  assert.deepEqual(await y.textsAt(), textsOf("x"));
});

Deno.test("a file that only a pack has does not get the contents of a later one with its number", async () => {
  const y = await Yard.begin();
  await y.pack("x");
  const snapshot = y.disk.snapshot(), ino = y.put("theirs", "AAAA");
  await y.copy();
  y.disk = snapshot;
  y.now += 1000;
  assert.equal(y.put("ours", "ours"), ino);
  await y.run();
  assert.deepEqual(await y.restore({ paths: ["theirs"] }), []);
  assert.deepEqual(await y.texts(), { ...textsOf("x"), ours: "ours", theirs: "AAAA" });
});

Deno.test("a lost volume gets both files that have had one inode number, and no link between them", async () => {
  const y = await Yard.begin();
  await y.pack("x");
  const snapshot = y.disk.snapshot(), ino = y.put("theirs", "AAAA"), { mtime } = y.disk.get(ino);
  await y.copy();
  y.disk = snapshot;
  y.now += 1000;
  assert.equal(y.put("ours", "ours"), ino);
  y.edit("ours").mtime = mtime;
  await y.copy();
  assert.deepEqual(await y.textsAt(), { ...textsOf("x"), ours: "ours", theirs: "AAAA" });
});

Deno.test("a file without a copy does not get the contents of a later one with its number", async () => {
  const y = await Yard.begin();
  const snapshot = y.disk.snapshot(), ino = y.put("theirs", "AAAA");
  y.put("theirs", "BBBB");
  await y.point();
  // The snapshot's agent cannot see that point, as when the target with the catalog is away.
  const { objects } = y.places.a,
    point = y.keys("catalog/points/").at(-1)!,
    head = objects.get(point)!;
  objects.delete(point);
  y.disk = snapshot;
  y.now += 1000;
  assert.equal(y.put("ours", "ours"), ino);
  await y.copy();
  objects.set(point, head);
  y.lose();
  assert.deepEqual(await y.restore(), ["no-copy theirs"]);
  assert.deepEqual(await y.texts(), { ours: "ours" });
});

Deno.test("a snapshot is noticed although the target has lost the point after its last", async () => {
  const y = await Yard.begin(), { objects } = y.places.a;
  await y.pack("x");
  const snapshot = y.disk.snapshot(), backup = new Map(objects);
  await y.pack("lost");
  await y.pack("lost too");
  objects.clear();
  for (const [key, bytes] of backup) objects.set(key, bytes);
  await y.pack("later");
  y.disk = snapshot;
  assert.deepEqual(await reasons(y), ["target_failing"]);
  const points = y.keys("catalog/points/");
  y.put("new", "new");
  await assert.rejects(y.point(), /another copy of this volume/);
  assert.deepEqual(y.keys("catalog/points/"), points);
  assert.equal((await adopt(y.env())).needsRestore, true);
  await y.restore();
  assert.equal((await y.texts()).later, textOf("later"));
});

Deno.test("a restored volume has no record of a pack that was reclaimed, but of one that is lost", async () => {
  const [y] = await Yard.beforeRemoval();
  await y.reclaim();
  const lost = y.fork();
  const history = lost.keyOf(await lost.pack("history"));
  lost.remove("history");
  await lost.run();
  lost.places.a.objects.delete(history);
  for (const [yard, expected] of [[y, []], [lost, ["pack bad"]]] as const) {
    yard.lose();
    await yard.restore();
    await adopt(yard.env());
    assert.deepEqual(await verified(yard), [...expected, "pack good"]);
  }
});

// ---- a target ----

for (const finder of ["run", "reclaim", "verify"] as const) {
  Deno.test(`a target that went back is critical until ${finder} has copied what it can`, async () => {
    const y = await Yard.begin(["a", "b"]), { b } = y.places;
    y.set({ catalog: { ...y.policy.catalog, targets: ["a"] } });
    await y.pack("old");
    const backup = new Map(b.objects), packs = [await y.pack("x"), await y.pack("y")];
    b.objects.clear();
    for (const [key, bytes] of backup) b.objects.set(key, bytes);
    // A later pack must not hide it.
    y.put("z", "z");
    await y.copy();
    assert.deepEqual(await reasons(y), ["target_went_back"]);
    await y[finder]();
    if (finder === "reclaim") assert.match(y.alerts, /copies of packs that were missing: 2/);
    assert.deepEqual([packs.map((pack) => y.has(pack, "b")), await reasons(y)], [[true, true], []]);
  });
}

Deno.test("the only target goes back: online files are copied again, offline ones are critical", async () => {
  const y = await Yard.begin(), { a } = y.places;
  const backup = new Map(a.objects);
  await y.pack("offline");
  await y.release();
  await y.pack("online");
  a.objects.clear();
  for (const [key, bytes] of backup) a.objects.set(key, bytes);
  await y.run();
  assert.ok(y.has(y.packOf("online")));
  assert.equal((await reasons(y))[0], "offline_without_copy");
});

Deno.test("a target that goes back to before a repacking serves from the earlier edition", async () => {
  const [y] = await Yard.beforeRepacking(), { a } = y.places, backup = new Map(a.objects);
  await y.days(GRACE + 2);
  for (const key of a.packs()) a.objects.delete(key);
  for (const [key, bytes] of backup) if (key.startsWith("packs/")) a.objects.set(key, bytes);
  assert.deepEqual([await y.textsAt(), await y.fork().texts()], [textsOf("y"), textsOf("y")]);
});

Deno.test("a file whose pack is lost comes from a later pack of the same contents", async () => {
  const y = await Yard.begin(["a", "b"]);
  y.set({ rules: [rule("", ["b"])] });
  const first = await y.pack("x");
  y.set({ rules: [rule("", ["a"])] });
  await copyFiles(await y.open(), [1], { wait: false, dryRun: false }, () => {});
  y.places.b.objects.delete(y.keyOf(first, "b"));
  assert.deepEqual(await y.textsAt(), textsOf("x"));
});

Deno.test("removing the newest pack is not taken for a target that went back", async () => {
  const y = await Yard.begin(), kept = await y.pack("kept"), newest = await y.pack("x");
  y.remove("x");
  await reclaimAll(y);
  assert.deepEqual([y.has(newest), await reasons(y)], [false, []]);
  y.places.a.objects.delete(y.keyOf(kept));
  assert.deepEqual(await reasons(y), ["target_went_back"]);
});

// ---- an inode, a stamp, a record ----

Deno.test("contents written after a version went back are kept, and restored as the newest", async () => {
  for (const writes of [1, 2, 3]) {
    const y = await Yard.begin();
    for (const text of ["a", "b", "c"]) y.put("f", textOf(text));
    const before = await y.run();
    recreate(y, "f");
    // The second write reaches the version and the size of the old stamp.
    for (let i = 0; i < writes; i++) y.put("f", textOf("new!"));
    await y.run();
    await y.release();
    const text = { f: textOf("new!") };
    assert.deepEqual([await y.textsAt(before), await y.textsAt()], [{ f: textOf("c") }, text]);
    await reclaimAll(y);
    assert.deepEqual(await y.texts(), text);
  }
});

Deno.test("an inode that was made anew is not called damaged when its pack's record is lost too", async () => {
  const y = await Yard.begin(), after = "b".repeat(BLOCK);
  y.put("f", "a".repeat(BLOCK));
  await y.run();
  const record = recordPath(y.packOf("f"));
  y.put("f", after);
  y.now += 1000;
  recreate(y, "f");
  dropXattrs(y, record, /archive/);
  await y.run();
  assert.deepEqual([await reasons(y), await y.textsAt()], [[], { f: after }]);
});

Deno.test("an inode that was made anew is not called damaged while its pack cannot be read", async () => {
  const y = await Yard.begin(), after = "b".repeat(BLOCK);
  y.put("f", "a".repeat(BLOCK));
  await y.run();
  const record = recordPath(y.packOf("f"));
  y.put("f", after);
  y.now += 1000;
  recreate(y, "f");
  dropXattrs(y, record, /archive/);
  y.places.a.fault = "away";
  const found: string[] = [], options = { repair: false, dryRun: false };
  await verifyOnline(await y.open(), [1], options, ({ result }) => void found.push(result));
  assert.deepEqual(found, ["unchecked"]);
  y.places.a.fault = null;
  await y.run();
  assert.deepEqual([await reasons(y), await y.textsAt()], [[], { f: after }]);
});

Deno.test("an inode that was made anew and copied again gets its lost stamp back", async () => {
  const y = await Yard.begin(), text = "a".repeat(BLOCK);
  y.put("f", text);
  await y.run();
  y.now += 1000;
  recreate(y, "f");
  await y.run();
  await y.release();
  dropXattrs(y, "f", /archive\./);
  await y.verify();
  assert.deepEqual([await y.texts(), await reasons(y)], [{ f: text }, []]);
});

Deno.test("a restored file that no point has yet gets its lost stamp back", async () => {
  const y = await Yard.begin();
  await y.pack("x");
  y.remove("x");
  await y.run();
  await y.restore({ paths: ["x"] });
  dropXattrs(y, "x", /archive\./);
  await y.verify();
  assert.deepEqual([await y.texts(), await reasons(y)], [textsOf("x"), []]);
});

Deno.test("every stamp on a file keeps its pack: a second one, and one that lacks a piece", async () => {
  const y = await Yard.begin();
  y.set({ packBytes: 3 * BLOCK });
  await y.pack("f");
  const packs = y.places.a.packs(), old = new Map(y.edit("f").xattrs);
  y.put("f", "new");
  await y.run();
  for (const [name, value] of old) y.edit("f").xattrs.set(name, value);
  // Or the earlier stamp would be removed, since the present contents have one.
  y.put("f", "not copied");
  await reclaimAll(y);
  assert.deepEqual(packs.map((key) => y.places.a.objects.has(key)), [true, true]);
  dropXattrs(y, "f", /archive\.1$/);
  await reclaimAll(y);
  assert.equal(packs.filter((key) => y.places.a.objects.has(key)).length, 1);
});

for (const loss of [/archive\.\d+$/, /srch/, /archive\./]) {
  Deno.test(`an offline file that loses ${loss} keeps its pack, and gets it back`, async () => {
    for (const hasPoint of [true, false]) {
      const start = await Yard.begin();
      await start.pack("f");
      start.put("f", "newer");
      await (hasPoint ? start.run() : start.copy());
      await start.release();
      const [unnoticed, noticed] = [start.fork(), start.fork()];
      dropXattrs(noticed, "f", loss);
      // Only the first run of reclaiming comes after `keep`.
      for (let i = 0; i < 3; i++) await (noticed.now += 5 * 86_400_000, noticed.point());
      await reclaimAll(noticed);
      assert.deepEqual(await noticed.texts(), { f: "newer" });
      unnoticed.edit("f");
      unnoticed.disk.commit();
      dropXattrs(unnoticed, "f", loss, { silently: true });
      const repairs = (await verified(unnoticed)).filter((line) => line !== "pack good");
      assert.deepEqual(repairs, loss.source === "srch" ? [] : ["f repaired"]);
      assert.deepEqual(await unnoticed.texts(), { f: "newer" });
    }
  });
}

Deno.test("a snapshot finds a lost stamp in the era before, but not that of another version", async () => {
  for (const isRewritten of [false, true]) {
    const y = await Yard.begin();
    await y.pack("f");
    await y.release();
    const snapshot = y.disk.snapshot();
    y.put("f", textOf("a"));
    await y.run();
    y.disk = snapshot;
    await adopt(y.env());
    if (isRewritten) {
      const ino = y.put("f", textOf("b"));
      await y.env().volume.change([{ ino, release: y.disk.get(ino).dataVersion }]);
    }
    dropXattrs(y, "f", /archive\./);
    assert.equal((await verified(y))[0], isRewritten ? "f damaged" : "f repaired");
    if (!isRewritten) assert.deepEqual(await y.texts(), textsOf("f"));
  }
});

Deno.test("a lost stamp that may be in a cold pack stops all removal", async () => {
  const y = await Yard.begin();
  await y.pack("other");
  y.put("f", "only copy");
  await y.copy();
  await y.release();
  y.places.a.aged.add(y.keyOf(y.packOf("f")));
  dropXattrs(y, "f", /archive\./);
  await y.assertRefused(/f is offline without a stamp/);
  y.places.a.aged.clear();
  await reclaimAll(y);
  assert.equal((await y.texts()).f, "only copy");
});

Deno.test("status is critical once verify has found an offline file that it cannot help", async () => {
  const y = await Yard.begin(), ino = y.put("f", "never copied");
  y.set({ rules: [] });
  await y.run();
  y.disk.get(ino).blocks.set(0, null);
  assert.deepEqual(await reasons(y), []);
  assert.deepEqual(
    [await verified(y), await reasons(y)],
    [["f damaged"], ["offline_without_copy"]],
  );
});

Deno.test("an offline file that fsck has made anew is not called whole, and keeps its contents", async () => {
  for (const losesStamp of [false, true]) {
    const y = await Yard.begin();
    await y.pack("f");
    await y.release();
    recreate(y, "f");
    if (losesStamp) dropXattrs(y, "f", /archive\./);
    await y.run();
    assert.deepEqual(await y.restore({ paths: ["f"] }), ["differs f"]);
    await reclaimAll(y);
    assert.deepEqual(await verified(y), ["f damaged", "pack good"]);
    y.remove("f");
    assert.deepEqual(await y.restore({ paths: ["f"] }), ["outdated f"]);
    assert.deepEqual(await y.texts(), textsOf("f"));
  }
});

Deno.test("a pack that files name is verified without its record, and gets a new one", async () => {
  for (const state of ["good", "spoilt", "gone"]) {
    const y = await Yard.begin(), pack = await y.pack("f"), key = y.keyOf(pack);
    await y.release();
    y.edit(recordPath(pack)).retention = false;
    y.remove(recordPath(pack));
    if (state === "spoilt") y.places.a.spoil(key);
    if (state === "gone") y.places.a.objects.delete(key);
    const expected = { good: ["pack good"], spoilt: ["pack bad"], gone: ["f damaged"] }[state];
    assert.deepEqual([await verified(y, true), await verified(y)], [expected, expected]);
    assert.equal((await reasons(y)).includes("offline_without_copy"), state !== "good");
  }
});

// ---- what cannot be understood ----

/** The same pack with another head, and with sums that fit. */
function withHead(pack: Uint8Array, from: string, to: string): Uint8Array {
  const text = Buffer.from(pack).toString("latin1").replaceAll(from, to);
  const bytes = Buffer.from(text, "latin1"),
    end = bytes.lastIndexOf(10, bytes.lastIndexOf(10) - 1) + 1;
  const { length, sha256 } = JSON.parse(textOfBytes(bytes.subarray(end, bytes.lastIndexOf(10))));
  bytes.set(bytesOfText(sha256Of(bytes.subarray(end - length, end))), bytes.lastIndexOf(sha256));
  return new Uint8Array(bytes);
}

Deno.test("a stamp or a pack that cannot be understood stops all removal", async () => {
  const [start, dead] = await Yard.beforeRemoval();
  const other = start.fork(), key = other.keyOf(await other.pack("stray"));
  const stray = other.places.a.objects.get(key)!, { id } = await start.open();
  const oddities: [(y: Yard) => unknown, RegExp][] = [
    [(y) => y.edit("y").xattrs.set("scoutfs.hide.archive.1", "4 chunks"), /stamp .*understood/],
    [(y) => y.edit("y").xattrs.set("scoutfs.hide.archive.9.4096", ""), /stamp .*understood/],
    [(y) => y.places.a.objects.set(key, withHead(stray, '"format":3', '"format":4')), /newer/],
    [(y) => y.places.a.objects.set(key, withHead(stray, id, "0".repeat(16))), /another archive/],
    [
      (y) => y.edit(recordPath(y.packOf("y"))).xattrs.set("scoutfs.hide.archive.pack", "{"),
      /record/,
    ],
  ];
  for (const [add, why] of oddities) {
    const y = start.fork();
    add(y);
    await y.assertRefused(why);
    assert.ok(y.has(dead));
  }
});

Deno.test("keys that the archive did not make are never removed", async () => {
  const y = await Yard.begin(), keys = ["catalog/segments/ab/notes", "packs/ab/notes.tar"];
  await y.pack("x");
  for (const key of keys) y.places.a.objects.set(key, new Uint8Array(1));
  await reclaimAll(y);
  assert.deepEqual(keys.filter((key) => !y.places.a.objects.has(key)), []);
});

Deno.test("a first point that arrived damaged is not taken for a lost one", async () => {
  const y = await Yard.begin(), { a } = y.places;
  y.put("x", textOf("x"));
  const step = before(/^a: store catalog\/points\/\d+$/, () => a.fault = "spoils");
  await assert.rejects(writePoint(await y.open({ step })), /points.*does not read back/);
  a.fault = null;
  await y.run();
  await y.reclaim();
  assert.deepEqual([y.alerts, await reasons(y), await y.textsAt()], ["", [], textsOf("x")]);
});

Deno.test("a file that a restore has put aside gets a lost stamp back before any point has it", async () => {
  const y = await Yard.begin();
  await y.pack("changed");
  const snapshot = y.disk.snapshot(), aside = `lost+found/#${y.put("changed", "later")}/changed`;
  await y.run();
  y.disk = snapshot;
  await y.restore();
  y.disk.edit(y.disk.tree().get(aside)!.ino).xattrs.clear();
  await adopt(y.env());
  await y.verify();
  assert.equal((await y.texts())[aside], "later");
});
