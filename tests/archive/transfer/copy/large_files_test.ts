/** Tables let the agent store what has changed: copies resume, and versions share chunks. */

import assert from "node:assert/strict";
import { Buffer } from "node:buffer";
import { runOnce } from "../../../../archive/agent/run.ts";
import { copyFiles } from "../../../../archive/agent/commands.ts";
import { agentOf } from "../../../../archive/agent.ts";
import { Copier } from "../../../../archive/transfer/copy/copier.ts";
import { Copies } from "../../../../archive/stored/copies/copies.ts";
import { survey } from "../../../../archive/stored/copies/survey.ts";
import { chunksOf, decodeTable, tableRange } from "../../../../archive/stored/pack/chunks.ts";
import { packOfKey, sha256Of } from "../../../../archive/stored/pack/manifest.ts";
import { versionsOf } from "../../../../archive/transfer/history/versions.ts";
import { openArchive } from "../../../../archive/stored/state/home.ts";
import { initArchive } from "../../../../archive/stored/state/ownership.ts";
import {
  currentStamp,
  newestStamp,
  stampedPieces,
} from "../../../../archive/stored/state/stamp.ts";
import { upgrade } from "../../../../archive/stored/state/upgrade.ts";
import { BLOCK, offlineBlocks } from "../../model/disk.ts";
import { rule } from "../../model/site.ts";
import { before, GRACE, KEEP, Yard } from "../../upkeep/reclaim/yard.ts";
import { piecesIn } from "../../sim/audit.ts";
import { sampleOr, TRIED_STEPS } from "../../../helpers/long.ts";
import { examplesOf } from "../../manual/examples.ts";

const CHUNK = 2 * BLOCK, PACK = 8 * CHUNK, SIZE = 4 * PACK + 100;
const AT_ONCE = { wait: false, dryRun: false };

async function withFile(names = ["a"]) {
  const y = await Yard.begin(names);
  y.set({ chunkBytes: CHUNK, packBytes: PACK });
  return { y, ino: y.disk.put("big", y.bytes(SIZE)) };
}

/** The data in all packs. */
const stored = ({ places: { a } }: Yard): number =>
  a.packs().flatMap((key) => piecesIn(a.objects.get(key)!, packOfKey(key)!))
    .reduce((sum, { piece }) => sum + piece.length, 0);

async function storedBy(y: Yard, change: () => unknown): Promise<number> {
  const had = stored(y);
  change();
  await y.run();
  return stored(y) - had;
}

const sumOf = (y: Yard, path = "big") => sha256Of(y.disk.read(y.disk.tree().get(path)!.ino));
const piecesOf = (y: Yard, ino: number) => currentStamp(y.disk.get(ino))!.pieces;

async function assertStagesAlike(y: Yard, ino: number): Promise<void> {
  const sum = sumOf(y), blocks = [...y.disk.get(ino).blocks.keys()].sort();
  await y.release();
  assert.ok(offlineBlocks(y.disk.get(ino)) > 0);
  await y.stage();
  assert.deepEqual([sumOf(y), [...y.disk.get(ino).blocks.keys()].sort()], [sum, blocks]);
}

/** What a new volume gets, and the problems of that restore. */
async function restored(y: Yard, at?: number, path = "big"): Promise<[string, ...string[]]> {
  const other = y.fork();
  other.lose();
  const problems = await other.restore({ all: true, at });
  await other.stage();
  return [sumOf(other, path), ...problems];
}

/** The problem that a restore reports if it has only the packs. */
const NO_CATALOG = "damage";

function withoutCatalog(y: Yard): Yard {
  const other = y.fork();
  other.drop("catalog/");
  other.indexes.clear();
  return other;
}

async function inFormat2() {
  const y = await Yard.begin(["a"], 2);
  y.set({ chunkBytes: CHUNK, packBytes: PACK });
  return { y, ino: y.disk.put("big", y.bytes(SIZE)) };
}

Deno.test("in format 2 a piece's table lies before its data, and checks each chunk alone", async () => {
  const { y, ino } = await inFormat2();
  await y.run();
  for (const piece of piecesOf(y, ino)) {
    const pack = y.places.a.objects.get(y.keyOf(piece.pack))!,
      { offset, length } = tableRange(piece);
    const table = pack.subarray(offset, offset + length),
      ranges = [{ offset: 0, length: piece.length }];
    const chunks = chunksOf({ piece, ranges }, decodeTable(table, piece)).map((c) => c.piece);
    assert.equal(chunks.length, Math.ceil(piece.length / CHUNK));
    for (const { offset, bytes, at, sha256 } of chunks) {
      assert.equal(sha256Of(y.disk.read(ino, offset, bytes)), sha256);
      assert.equal(sha256Of(pack.subarray(at, at + bytes)), sha256);
    }
    assert.throws(() => decodeTable(table.with(0, table[0] ^ 1), piece), /wrong checksum/);
  }
});

Deno.test("after an upgrade a changed file shares the chunks of format 2, and then both kinds", async () => {
  const { y, ino } = await inFormat2();
  await y.run();
  await upgrade(await y.open());
  const append = () => y.disk.write(ino, SIZE, y.bytes(PACK));
  assert.equal(await storedBy(y, append), PACK + 100);
  const change = () => [1, 33].map((nr) => y.disk.write(ino, nr * CHUNK, y.bytes(8)));
  assert.equal(await storedBy(y, change), 2 * CHUNK + 100);
  const shared = piecesOf(y, ino).filter(({ within }) => within);
  assert.deepEqual(new Set(shared.map(({ table }) => table!.chained)), new Set([undefined, true]));
  await assertStagesAlike(y, ino);
  assert.deepEqual(await restored(withoutCatalog(y)), [sumOf(y), NO_CATALOG]);
});

Deno.test("an append, a change and a truncation store their chunks and the last one", async () => {
  const { y, ino } = await withFile(), { disk } = y;
  assert.equal(await storedBy(y, () => {}), SIZE);
  const states = [[y.now, sumOf(y)] as const];
  const changes: [() => void, number][] = [
    [() => disk.write(ino, SIZE, y.bytes(1)), 101],
    [() => disk.write(ino, PACK + CHUNK + 5, y.bytes(10)), CHUNK + 101],
    [() => disk.write(ino, CHUNK - 1, y.bytes(2)), 2 * CHUNK + 101],
    [() => disk.write(ino, 0, disk.read(ino, 0, 10)), 101],
    [() => disk.truncate(ino, 3 * PACK + 6 * CHUNK), CHUNK],
  ];
  for (const [change, bytes] of changes) {
    assert.equal(await storedBy(y, change), bytes, `${change}`);
    states.push([y.now, sumOf(y)]);
    await assertStagesAlike(y, ino);
    assert.deepEqual(await restored(withoutCatalog(y)), [sumOf(y), NO_CATALOG]);
  }
  for (const [at, sum] of states) assert.deepEqual(await restored(y, at), [sum]);
});

Deno.test("a file with holes shares the chunks whose data and holes are the same", async () => {
  const { y, ino } = await withFile(), { disk } = y;
  disk.truncate(ino, 0);
  for (let i = 0; i < 40; i++) disk.write(ino, (3 * i + 1) * BLOCK, y.bytes(BLOCK));
  await y.run();
  const zeros = new Uint8Array(BLOCK);
  assert.equal(await storedBy(y, () => disk.write(ino, 11 * BLOCK, zeros)), 2 * CHUNK + BLOCK);
  assert.ok(piecesOf(y, ino).some(({ within, map }) => within && map));
  await assertStagesAlike(y, ino);
  assert.deepEqual(await restored(y), [sumOf(y)]);
});

Deno.test("a member that has mostly changed is stored anew, so that it can be reclaimed", async () => {
  const { y, ino } = await withFile();
  await y.run();
  const [{ pack }] = piecesOf(y, ino);
  assert.equal(await storedBy(y, () => y.disk.write(ino, 0, y.bytes(5 * CHUNK))), PACK + 100);
  await y.days(KEEP + GRACE + 3);
  assert.ok(!y.has(pack));
  await assertStagesAlike(y, ino);
});

Deno.test("a file that is appended to for ever lies in few packs, and is stored a few times", async () => {
  const y = await Yard.begin(), ino = y.disk.put("big", y.bytes(BLOCK));
  y.set({ chunkBytes: BLOCK });
  let most = 0;
  for (let i = 1; i < 80; i++) {
    y.disk.write(ino, i * BLOCK, y.bytes(BLOCK));
    await y.copy();
    most = Math.max(most, new Set(piecesOf(y, ino).map(({ pack }) => pack)).size);
  }
  assert.ok(most > 16 && most <= 33, `${most} packs`);
  assert.ok(stored(y) < 4 * 80 * BLOCK, `${stored(y)} bytes`);
  await assertStagesAlike(y, ino);
});

Deno.test("nothing is shared with a pack that a new rule's target lacks, or that is bad", async () => {
  const { y, ino } = await withFile(["a", "b"]), touch = () => y.disk.write(ino, SIZE, y.bytes(1));
  y.set({ rules: [rule("", ["a"])] });
  await y.run();
  y.set({ rules: [rule("", ["a", "b"])] });
  assert.equal(await storedBy(y, touch), SIZE + 1);
  const { pack, at } = piecesOf(y, ino)[1];
  for (const name of ["a", "b"]) y.places[name].spoil(y.keyOf(pack, name), at);
  touch();
  await y.verify();
  assert.equal(await storedBy(y, () => {}), PACK + 101);
  await assertStagesAlike(y, ino);
});

for (const format of [2, 3]) {
  Deno.test(`shared slices follow a pack of format ${format} into its next edition, in files and in points`, async () => {
    const y = await Yard.begin(["a"], format);
    y.set({ chunkBytes: CHUNK });
    y.disk.put("a neighbour", y.bytes(4 * PACK));
    const ino = y.disk.put("big", y.bytes(PACK));
    await y.run();
    const pack = y.packOf("big");
    await upgrade(await y.open());
    y.remove("a neighbour");
    await y.run();
    await y.days(KEEP - 1);
    y.disk.write(ino, 3 * CHUNK, y.bytes(1));
    const then = await y.run(), sum = sumOf(y);
    await y.days(GRACE + 4);
    assert.ok(!y.has(pack));
    assert.equal(piecesOf(y, ino).filter(({ within }) => within).length, 2);
    await assertStagesAlike(y, ino);
    assert.deepEqual(await restored(y, then), [sum]);
    assert.deepEqual(await restored(withoutCatalog(y)), [sum, NO_CATALOG]);
    // What only the last version shares stays when the version that stored it has expired.
    await y.days(KEEP + GRACE);
    await assertStagesAlike(y, ino);
  });
}

Deno.test(`a copy that is killed at ${TRIED_STEPS} resumes, and leaves only its stamp`, async () => {
  const { y: start, ino } = await withFile(), sum = sumOf(start);
  let resumed = 0;
  for (let nr = 0, wasKilled = true; wasKilled; nr += sampleOr(13, 1)) {
    const y = start.fork();
    wasKilled = await y.interrupted(
      nr,
      async (env) => copyFiles(await openArchive(env), [1], AT_ONCE, () => {}),
    );
    if (currentStamp(y.disk.get(ino)) !== null) continue;
    const noted = stampedPieces(y.disk.get(ino).xattrs).filter((one) => one.isUnfinished);
    await y.copy();
    // One pack may have been stored, and one stamped without a commit.
    assert.ok(stored(y) <= SIZE + 2 * PACK, `step ${nr}`);
    const pieces = piecesOf(y, ino);
    for (const { piece } of noted) assert.ok(pieces.some(({ pack }) => pack === piece.pack));
    resumed += noted.length;
    if (noted.length === 0) continue;
    assert.equal(stampedPieces(y.disk.get(ino).xattrs).length, pieces.length);
    await assertStagesAlike(y, ino);
    assert.equal(sumOf(y), sum);
  }
  assert.ok(resumed > 3);
});

Deno.test("a pack is stored while the one before it is read back, and no further one", async () => {
  const { y, ino } = await withFile(), ahead: number[] = [];
  const step = async (what: string) => {
    if (!/^a: read packs/.test(what)) return;
    // All else runs as far as it can meanwhile.
    await y.sleep(1000);
    ahead.push(y.keys("packs/").length - ahead.length - 1);
    assert.equal(currentStamp(y.disk.get(ino)), null);
  };
  await copyFiles(await y.open({ step }), [1], AT_ONCE, () => {});
  assert.deepEqual(ahead, [1, 1, 1, 1, 0]);
  await assertStagesAlike(y, ino);
});

Deno.test("a file that changes during its copy keeps the finished pieces, through reclaiming", async () => {
  const { y, ino } = await withFile();
  const step = before(/^a: store packs/, () => y.disk.write(ino, 0, y.bytes(1)), 2);
  await copyFiles(await y.open({ step }), [1], AT_ONCE, () => {});
  assert.equal(newestStamp(y.disk.get(ino).xattrs), null);
  const had = stored(y);
  assert.ok(had >= 2 * PACK);
  y.set({ rules: [rule("", [])] });
  await y.days(KEEP + GRACE + 3);
  y.set({ rules: [rule("", ["a"])] });
  await y.copy();
  assert.equal(stored(y), SIZE + CHUNK);
  await assertStagesAlike(y, ino);
});

/** Passes for so long, while a line is appended before every step. Returns the number of copies. */
async function logFor(y: Yard, ino: number, minutes: number): Promise<number> {
  const step = () => y.disk.write(ino, y.disk.get(ino).size, y.bytes(3)),
    had = y.keys("packs/").length;
  for (let i = 0; i < minutes; i++) {
    y.now += 60_000;
    await runOnce(await y.open({ step }));
  }
  return y.keys("packs/").length - had;
}

Deno.test("a file that never rests gets a marked copy, which restores and releases nothing", async () => {
  const { y, ino } = await withFile();
  y.set({ settleMs: 120_000, copyWithinMs: 300_000, packBytes: 1 << 20 });
  assert.equal(await logFor(y, ino, 4), 0);
  assert.equal(await logFor(y, ino, 3), 1);
  assert.ok([2, 3].includes(await logFor(y, ino, 10)));
  assert.ok(stored(y) < 1.2 * y.disk.get(ino).size);
  const { size, pieces } = newestStamp(y.disk.get(ino).xattrs)!;
  assert.ok(pieces.every(({ changing }) => changing));
  for (const site of [y, withoutCatalog(y)]) {
    const [sum, ...problems] = await restored(site);
    assert.equal(sum, sha256Of(y.disk.read(ino, 0, size)));
    assert.deepEqual(
      new Set(problems),
      new Set(["outdated big", ...site === y ? [] : [NO_CATALOG]]),
    );
  }
  y.now += 120_000;
  assert.ok(await storedBy(y, () => {}) < 2 * CHUNK);
  assert.ok(stampedPieces(y.disk.get(ino).xattrs).every(({ piece }) => !piece.changing));
  assert.deepEqual(await restored(y), [sumOf(y)]);
  const copied = (await versionsOf(y.env(), "big")).filter(({ restorable }) => restorable);
  assert.match(copied.map(({ changing }) => changing ? "c" : "-").join(""), /^c{3,4}-$/);
});

Deno.test("a marked copy is no ground for a release, even of the version that it names", async () => {
  const { y, ino } = await withFile();
  y.set({ settleMs: 120_000, copyWithinMs: 300_000 });
  for (let i = 0; newestStamp(y.disk.get(ino).xattrs) === null; i++) {
    assert.ok(i < 10);
    y.now += 60_000;
    y.disk.write(ino, 0, y.bytes(1));
    await y.run();
  }
  assert.equal(newestStamp(y.disk.get(ino).xattrs)!.dataVersion, y.disk.get(ino).dataVersion);
  await y.release();
  assert.equal(offlineBlocks(y.disk.get(ino)), 0);
  assert.deepEqual(await restored(y), [sumOf(y), "outdated big"]);
});

Deno.test("a marked copy leaves the stamp that its version has got meanwhile", async () => {
  const { y, ino } = await withFile(), sum = sumOf(y);
  await y.copy();
  // A process that is killed while it stamps has set all pieces but the first.
  const { xattrs, dataVersion } = y.disk.edit(ino);
  assert.ok(xattrs.delete(`scoutfs.hide.archive.${dataVersion}`));
  const step = before(/^a: store packs/, () => y.copy().then(() => y.release()));
  const agent = agentOf(await y.open({ step }));
  await using copier = new Copier(agent, () => {});
  await copier.addChanging((await survey(agent, [{ ino }])).files, await Copies.of(agent));
  await copier.packs.finish();
  assert.ok(offlineBlocks(y.disk.get(ino)) > 0);
  assert.ok(stampedPieces(y.disk.get(ino).xattrs).some(({ piece }) => piece.changing));
  await y.stage();
  assert.equal(sumOf(y), sum);
});

Deno.test("an archive of format 1 gets none of this", async () => {
  const y = new Yard();
  await initArchive(y.env(), undefined, 1);
  y.set({ chunkBytes: CHUNK, packBytes: PACK, settleMs: 120_000, copyWithinMs: 300_000 });
  const ino = y.disk.put("big", y.bytes(SIZE));
  assert.equal(await logFor(y, ino, 8), 0);
  await y.copy();
  y.disk.write(ino, 0, y.bytes(1));
  await y.copy();
  assert.equal(stored(y), 2 * y.disk.get(ino).size);
  for (const bytes of y.places.a.objects.values()) {
    assert.doesNotMatch(Buffer.from(bytes).toString("latin1"), /"format":2|"table"/);
  }
});

const [{ command: UNPACK }] = examplesOf("leaving#unpack-the-packs");
const [{ command: JOIN }] = examplesOf("leaving#join-the-pieces-of-large-files");

/** Runs the manual's recipe on the packs of `a`, and then the commands `more`. */
function unpacked({ places: { a } }: Yard, more = "") {
  const top = Deno.makeTempDirSync(), dir = `${top}/out`;
  for (const key of a.packs()) {
    Deno.mkdirSync(`${top}/${key.slice(0, 8)}`, { recursive: true });
    Deno.writeFileSync(`${top}/${key}`, a.objects.get(key)!);
  }
  const { code, stderr } = new Deno.Command("bash", {
    args: ["-ec", `mkdir out; cd out\n${UNPACK.replaceAll("/srv/archive", top)}${JOIN}${more}`],
    cwd: top,
    env: { TAR_OPTIONS: "--warning=no-timestamp", LC_MESSAGES: "C" },
  }).outputSync();
  return {
    dir,
    errors: new TextDecoder().decode(stderr) + (code === 0 ? "" : `exit status ${code}`),
    sumOf: (path: string) => sha256Of(Deno.readFileSync(`${dir}/${path}`)),
    [Symbol.dispose]: () => Deno.removeSync(top, { recursive: true }),
  };
}

Deno.test("the manual's recipe for tar gives whole files, after changes, renames and repacking", async () => {
  const { y, ino } = await withFile(), { disk } = y;
  const other = (path: string, size: number) => disk.put(path, y.bytes(size));
  const [long, shrunk, one] = [
    other(`d/${"n".repeat(250)}`, 2 * PACK),
    other("shrunk\n\\ü", 2 * PACK),
    other("odd \\ ü", 6 * CHUNK),
  ];
  const sparse = other("sparse", 0);
  for (let i = 0; i < 30; i++) disk.write(sparse, 3 * i * BLOCK, y.bytes(BLOCK));
  other("neighbour", CHUNK);
  for (const file of [ino, one, shrunk]) disk.link(file, disk.at(`link to ${file}`));
  await y.run();
  y.remove("neighbour");
  y.move("big", "d/moved");
  for (const file of [ino, long, one, sparse]) disk.write(file, CHUNK + 1, y.bytes(5));
  disk.truncate(shrunk, 10);
  await y.run();
  await y.days(KEEP + GRACE + 3);
  for (const file of [ino, one]) disk.write(file, 4 * CHUNK, y.bytes(5));
  Object.assign(disk.edit(one), { mode: 0o100640, mtime: { sec: 5, nsec: 0 } });
  await y.run();
  using out = unpacked(y);
  assert.equal(out.errors, "");
  for (const path of disk.tree().keys().filter((path) => path !== "d")) {
    assert.equal(out.sumOf(path), sumOf(y, path), path);
  }
  const { mode, mtime } = Deno.statSync(`${out.dir}/odd \\ ü`);
  assert.deepEqual([mode, Number(mtime)], [0o100640, 5000]);
});

Deno.test("the recipe for tar keeps a directory that has the name of an earlier large file", async () => {
  const { y } = await withFile();
  await y.run();
  const earlier = sumOf(y, "big");
  y.remove("big");
  y.disk.put("big/small", y.bytes(10));
  await y.run();
  using out = unpacked(y, "mv replaced-* replaced");
  assert.equal(out.sumOf("big/small"), sumOf(y, "big/small"));
  assert.deepEqual([out.errors, out.sumOf("replaced/big")], ["", earlier]);
});

Deno.test("a copy that began before an upgrade ends without tables, and `cat` joins it", async () => {
  const y = new Yard();
  await initArchive(y.env(), undefined, 1);
  y.set({ chunkBytes: CHUNK, packBytes: PACK });
  const ino = y.disk.put("big", y.bytes(SIZE));
  const step = before(/^a: store packs/, async () => upgrade(await y.open()));
  await copyFiles(await y.open({ step }), [1], AT_ONCE, () => {});
  assert.equal(await (await y.open()).home.format(), 3);
  using out = unpacked(y, "cat big.scoutfs-part-* >big");
  assert.deepEqual([out.errors, out.sumOf("big")], ["", sumOf(y)]);
  await assertStagesAlike(y, ino);
});

Deno.test("a pack that was opened before an upgrade takes a changed file whole", async () => {
  const y = new Yard();
  await initArchive(y.env(), undefined, 1);
  y.set({ chunkBytes: CHUNK });
  const agent = agentOf(await y.open());
  await using copier = new Copier(agent, () => {});
  const add = async (ino: number) =>
    copier.add((await survey(agent, [{ ino }])).files, await Copies.of(agent), Infinity);
  await add(y.disk.put("small", y.bytes(10)));
  await upgrade(await y.open());
  const ino = y.disk.put("big", y.bytes(SIZE));
  await y.copy();
  y.disk.write(ino, 0, y.bytes(1));
  await add(ino);
  await copier.packs.finish();
  assert.deepEqual(await restored(withoutCatalog(y)), [sumOf(y), NO_CATALOG]);
});

Deno.test("the manual's recipe for tar keeps a file and the directory that took its name", async () => {
  for (const [older, newer] of [["x", "x/d/f"], ["x/d/f", "x"]]) {
    for (const sizes of [[9, 9], [9, 2 * PACK], [2 * PACK, 9], [2 * PACK, 2 * PACK]]) {
      const { y } = await withFile();
      y.disk.put(older, y.bytes(sizes[0]));
      await y.run();
      const olderSum = sumOf(y, older);
      y.move("x", "moved");
      y.disk.put(newer, y.bytes(sizes[1]));
      await y.run();
      using out = unpacked(y, "mv replaced-* replaced");
      assert.equal(out.errors, "", `${older} ${sizes}`);
      assert.equal(out.sumOf(newer), sumOf(y, newer), `${newer} ${sizes}`);
      assert.equal(out.sumOf(`replaced/${older}`), olderSum, `${older} ${sizes}`);
    }
  }
});
