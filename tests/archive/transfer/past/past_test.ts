/** The past of a model site, through the tree that a mount serves. */

import assert from "node:assert/strict";
import { EDQUOT, EIO, ENODATA, ESTALE } from "../../../../format/errno.ts";
import { bytesOfText, textOfBytes } from "../../../../format/text.ts";
import { TreeListing } from "../../../../fs/fuse/tree_listing.ts";
import type { NodeAttributes, TreeEntry } from "../../../../fs/io/read_only_tree.ts";
import type { ReadingEnv } from "../../../../archive/base/env.ts";
import { Database } from "../../../../archive/base/database.ts";
import { ElsewhereTarget } from "../../../../archive/base/elsewhere.ts";
import { ChunkCache, type Fetch } from "../../../../archive/transfer/past/chunk_cache.ts";
import { type PastOptions, PastTree } from "../../../../archive/transfer/past/past_tree.ts";
import { drain } from "../../../../archive/upkeep/reclaim/drain.ts";
import { Allowances } from "../../../../archive/transfer/read/allowances.ts";
import { isDirectory, isFile } from "../../../../archive/stored/state/inodes.ts";
import { readAll } from "../../agent/readers.ts";
import { Rig } from "../../agent/rig.ts";
import { allowancesOf } from "../../model/allowances.ts";
import { BLOCK } from "../../model/disk.ts";
import { rule, type Site } from "../../model/site.ts";
import { GRACE, KEEP, textOf, Yard } from "../../upkeep/reclaim/yard.ts";
import { Scene } from "../restore/scene.ts";
import { TapeSite } from "../../stored/targets/tape/site.ts";

/** A mount on a host without the volume. */
class Past implements Disposable {
  constructor(readonly tree: PastTree, readonly steps: string[]) {}

  static async of(
    site: Site,
    options: Partial<PastOptions> = {},
    onStep: (what: string) => void | Promise<void> = () => {},
  ): Promise<Past> {
    const steps: string[] = [];
    const { volume: _, ...env } = site.env({ step: (what) => (steps.push(what), onStep(what)) });
    return new Past(
      await PastTree.open(env satisfies ReadingEnv, {
        refreshMs: 0,
        allowances: allowancesOf(env),
        ...options,
      }),
      steps,
    );
  }

  async stat(path: string): Promise<NodeAttributes> {
    let found = this.tree.attributes(1);
    for (const name of path.split("/").filter(Boolean)) {
      const child = await this.tree.lookup(
        found.node,
        name === "latest" ? await this.latest() : name,
      );
      assert.ok(child !== null, `${path}: no ${name}`);
      found = child;
    }
    return found;
  }

  async latest(): Promise<string> {
    return this.tree.readLink((await this.tree.lookup(1, "latest"))!.node);
  }

  async entries(path: string): Promise<TreeEntry[]> {
    const begin = await this.tree.list((await this.stat(path)).node);
    return Iterator.from(begin()).toArray().flat().slice(2);
  }

  names = async (path = "") => (await this.entries(path)).map(({ name }) => name);
  open = async (path: string, uid = 0) => this.tree.open((await this.stat(path)).node, uid);
  text = async (path: string) => textOfBytes(await (await this.open(path)).read(0, 1 << 20));

  /** Returns 0, or the errno. */
  errnoOf = (path: string, uid: number, offset = 0, length = 1 << 20) =>
    this.open(path, uid).then((file) => file.read(offset, length)).then(() => 0, (e) => e.errno);

  /** The steps since the last call that have read from a pack. */
  packReads = () => this.steps.splice(0).filter((what) => / read packs\//.test(what)).length;

  [Symbol.dispose](): void {
    this.tree[Symbol.dispose]();
  }
}

const setSizes = (site: Site, chunkBytes: number, packBytes: number) =>
  site.policy = { ...site.policy, chunkBytes, packBytes };

Deno.test("a point shows every kind of inode as it was, after all has changed", async () => {
  const scene = await Scene.begin();
  scene.plantSample();
  await scene.run();
  const then = scene.disk.snapshot();
  using past = await Past.of(scene);
  const point = await past.latest();
  assert.match(point, /^2027-01-15T08\.00\.\d\dZ$/);
  scene.move("home", "moved");
  scene.remove("pieces");
  scene.disk.write(scene.edit("moved/link").ino, 0, bytesOfText("other"));
  await scene.run();
  assert.deepEqual(await past.names("latest"), ["kept too", "moved", "odd"]);
  assert.equal(await past.text("latest/moved/link"), "other");

  for (const [path, node] of [["", then.get(1)] as const, ...then.tree()]) {
    const seen = await past.stat(`${point}/${path}`), { mode, uid, gid, rdev, size, mtime } = node;
    const expected = { mode, uid, gid, rdev, size, mtime: [mtime.sec, mtime.nsec] };
    assert.deepEqual(seen, { ...seen, ...expected }, path);
    const visible = [...node.xattrs].filter(([name]) => !name.startsWith("scoutfs.hide."));
    assert.deepEqual(past.tree.xattrs(seen.node), new Map(visible));
    if (node.target !== null) assert.equal(await past.tree.readLink(seen.node), node.target);
    if (isFile(node)) {
      assert.equal(await past.text(`${point}/${path}`), textOfBytes(then.read(node.ino)));
      assert.equal(seen.nlink, node.links.length);
    }
    if (!isDirectory(node)) continue;
    const names = [...node.entries.keys()].filter((name) => name !== ".archive");
    assert.deepEqual((await past.names(`${point}/${path}`)).sort(), names.sort());
  }
  assert.equal(await past.tree.lookup((await past.stat(point)).node, ".archive"), null);
});

Deno.test("any range of a file with pieces, shared chunks and holes reads right, and seeks too", async () => {
  const scene = await Scene.begin(), { disk, random } = scene, blocks = 200;
  setSizes(scene, 2 * BLOCK, 32 * BLOCK);
  const ino = scene.put("f", "");
  disk.truncate(ino, blocks * BLOCK - 7);
  using past = await Past.of(scene);
  for (const writes of [30, 2, 2]) {
    for (let i = 0; i < writes; i++) {
      disk.write(ino, random.below(blocks - 9) * BLOCK, scene.bytes(1 + random.below(8 * BLOCK)));
    }
    await scene.run();
    const file = await past.open("latest/f"), { size, blocks: held } = disk.get(ino);
    assert.equal((await past.stat("latest/f")).dataBytes, held.size * BLOCK);
    for (let i = 0; i < 60; i++) {
      const offset = random.below(size + 99), length = 1 + random.below(12 * BLOCK);
      assert.deepEqual(
        await file.read(offset, length),
        disk.read(ino).slice(offset, offset + length),
      );
      for (const wanted of ["data", "hole"] as const) {
        let at = offset;
        while (at < size && held.has(Math.floor(at / BLOCK)) !== (wanted === "data")) {
          at += BLOCK - at % BLOCK;
        }
        const end = wanted === "hole" && offset < size ? size : null;
        assert.equal(await file.seek(offset, wanted), at < size ? at : end);
      }
    }
  }
});

Deno.test("a read fetches the table and its own chunk, once; listing fetches nothing", async () => {
  const scene = await Scene.begin(), data = scene.bytes(100 * BLOCK);
  setSizes(scene, 4 * BLOCK, 1 << 20);
  scene.disk.put("d/f", data);
  await scene.run();
  using past = await Past.of(scene, { refreshMs: 3600_000 });
  past.steps.length = 0;
  await past.names("latest/d");
  await past.stat("latest/d/f");
  assert.deepEqual(past.steps, []);
  const file = await past.open("latest/d/f");
  for (const block of [49, 50, 48]) {
    assert.deepEqual(
      await file.read(block * BLOCK, 9),
      data.slice(block * BLOCK, block * BLOCK + 9),
    );
  }
  assert.equal(past.packReads(), 2);
});

Deno.test("a long run of reads fetches ahead, and each chunk once", async () => {
  const scene = await Scene.begin(), mib = 1 << 20;
  setSizes(scene, mib, 32 * mib);
  scene.disk.put("f", scene.bytes(21 * mib));
  await scene.run();
  using past = await Past.of(scene);
  const file = await past.open("latest/f");
  const fetchesFor = async (from: number, to: number) => {
    past.packReads();
    for (let at = from * mib; at < to * mib; at += mib / 2) await file.read(at, mib / 2);
    await scene.sleep(1);
    return past.packReads();
  };
  assert.equal(await fetchesFor(0, 15), 1 + 15);
  const ahead = await fetchesFor(15, 17);
  assert.ok(ahead > 2);
  assert.equal(ahead + await fetchesFor(17, 21), 6);
});

Deno.test("a fast reader does not push the chunk of a slow one out of the cache", async () => {
  using cache = new ChunkCache(new Scene().env().spool);
  const fetched: string[] = [];
  const read = (sha256: string, isToTheEnd: boolean) => {
    const chunk = { sha256, pack: "", at: 0, offset: 0, bytes: 4 << 20, length: 4 << 20 };
    const fetch: Fetch = (take) => (fetched.push(sha256), take(ReadableStream.from([])));
    return cache.use(chunk, fetch, () => Promise.resolve(isToTheEnd));
  };
  await read("slow", false);
  for (let nr = 0; nr < 40; nr++) await read(`${nr}`, true);
  for (const name of ["slow", "39", "0"]) await read(name, false);
  assert.deepEqual(fetched.slice(41), ["0"]);
});

Deno.test("a large piece without a table is checked whole, in the spool", async () => {
  const scene = await Scene.begin(), data = scene.bytes(9 << 20);
  setSizes(scene, 16 << 20, 16 << 20);
  scene.disk.put("f", data);
  await scene.run();
  using past = await Past.of(scene);
  const file = await past.open("latest/f");
  scene.spoolBytes = 1 << 20;
  await assert.rejects(file.read(0, 9), /spool is full/);
  scene.spoolBytes = 2 ** 30;
  past.packReads();
  for (const at of [5 << 20, 0]) assert.deepEqual(await file.read(at, 9), data.slice(at, at + 9));
  assert.equal(past.packReads(), 1);
});

Deno.test("a bad copy is passed over, and no bad byte is ever returned", async () => {
  const scene = await Scene.begin(["a", "b"]);
  scene.put("f", textOf("f"));
  await scene.run();
  const [key] = scene.keys("packs/"), good = scene.places.b.objects.get(key)!;
  for (const name of "ab") scene.places[name].spoil(key);
  using past = await Past.of(scene);
  await assert.rejects(past.text("latest/f"), { errno: EIO });
  assert.match(
    scene.log.at(-1)!,
    /^error: 2027\S*Z\/f: no good copy .*target a: .* wrong checksum; target b/,
  );
  scene.places.b.objects.set(key, good);
  assert.equal(await past.text("latest/f"), textOf("f"));
});

Deno.test("a target that is away fails reads until it is back, and listings go on", async () => {
  const scene = await Scene.begin();
  scene.put("f", "text");
  await scene.run();
  using past = await Past.of(scene);
  const file = await past.open("latest/f");
  scene.places.a.fault = "away";
  await assert.rejects(file.read(0, 9), { errno: EIO });
  assert.match(scene.log.at(-1)!, /^error: 2027\S*Z\/f: target a: it is away$/);
  assert.deepEqual(await past.names("latest"), ["f"]);
  scene.places.a.fault = null;
  assert.equal(textOfBytes(await file.read(0, 9)), "text");
});

Deno.test("reads that hang keep neither another user nor a listing waiting", async () => {
  const scene = await Scene.begin(), names = [..."abcdefghij"];
  for (const name of names) scene.put(name, name);
  await scene.run();
  scene.put("other", "text");
  await scene.run();
  const back = Promise.withResolvers<void>(), [slow] = scene.keys("packs/");
  let hangs = "never";
  using past = await Past.of(scene, {}, (what) => what.includes(hangs) ? back.promise : undefined);
  const files = [];
  for (const name of names) files.push(await past.open(`latest/${name}`, 1));
  const other = await past.open("latest/other", 2);
  hangs = `read ${slow}`;
  const waiting = files.map((file) => file.read(0, 9));
  assert.equal(textOfBytes(await other.read(0, 9)), "text");
  hangs = "";
  assert.deepEqual(await past.names("latest"), [...names, "other"]);
  back.resolve();
  assert.deepEqual((await Promise.all(waiting)).map(textOfBytes), names);
});

Deno.test("contents that were copied after their point are found; those never copied fail", async () => {
  const scene = await Scene.begin(), ino = scene.put("lost", "first");
  await scene.run();
  scene.disk.write(ino, 0, bytesOfText("later"));
  scene.put("late", "late");
  await scene.point();
  using past = await Past.of(scene);
  const point = await past.latest();
  await assert.rejects(past.open(`${point}/late`), { errno: ENODATA });
  scene.disk.write(ino, 0, bytesOfText("third"));
  await scene.run();
  assert.equal(await past.text(`${point}/late`), "late");
  await assert.rejects(past.open(`${point}/lost`), { errno: ENODATA });
  assert.match(scene.log.at(-1)!, /Z\/lost: no restore point records a copy/);
});

Deno.test("cold packs are thawed only if that is allowed", async () => {
  const scene = await Scene.begin(), place = scene.places.a;
  place.isCold = true;
  scene.put("f", "text");
  await scene.run();
  using past = await Past.of(scene), thawing = await Past.of(scene, { thaw: true });
  await assert.rejects(past.text("latest/f"), /is cold/);
  assert.equal(place.thawed.size, 0);
  await assert.rejects(thawing.text("latest/f"), /being thawed/);
  place.thawed.set(place.packs()[0], true);
  assert.equal(await past.text("latest/f"), "text");
});

const limitedTo = (stagePerDay: number) => [
  { ...rule("limited", ["a"]), stagePerDay },
  rule("", ["a"]),
];

Deno.test("the past and the volume share a user's allowance, and the cache is free", async () => {
  const rig = await Rig.make(["a"], { rules: limitedTo(3 * BLOCK) });
  const files = [0, 1, 2, 3, 4].map((i) => rig.file(`limited/${i}/f`, BLOCK));
  rig.file("free", 4 * BLOCK);
  await rig.once();
  await rig.release();
  using past = await Past.of(rig, { allowances: new Allowances(await rig.archive()) });
  const inPast = (i: number, uid = 1000) => past.errnoOf(`latest/limited/${i}/f`, uid);
  await rig.whileServing(async () => {
    assert.equal(await readAll(rig, files[4]), 0);
    assert.deepEqual([await inPast(0), await inPast(0), await inPast(1)], [0, 0, 0]);
    assert.deepEqual([await inPast(2), await inPast(3), await inPast(0)], [EDQUOT, EDQUOT, 0]);
    await rig.sleep(2000);
    assert.equal(await readAll(rig, files[0]), EDQUOT);
  });
  assert.equal(await past.errnoOf("latest/free", 1000), 0);
  // The refusal of one user is not that of another who waits for the same chunk.
  assert.deepEqual(await Promise.all([inPast(2), inPast(2, 7)]), [EDQUOT, 0]);
  assert.equal(rig.log.filter((line) => /is not read for user 1000/.test(line)).length, 1);
});

Deno.test("without the volume the past counts in memory: chunks, by any name, root too", async () => {
  const rig = await Rig.make(["a"], { rules: limitedTo(4 * BLOCK), chunkBytes: 2 * BLOCK });
  rig.disk.link(rig.file("first", 10 * BLOCK).ino, { parent: 1, name: "limited" });
  await rig.once();
  using past = await Past.of(rig);
  const at = (block: number) => past.errnoOf("latest/first", 0, block * BLOCK, 1);
  // A read that fails costs nothing.
  const file = await past.open("latest/first");
  await file.read(0, 1);
  rig.places.a.fault = "away";
  await assert.rejects(file.read(4 * BLOCK, 1), { errno: EIO });
  rig.places.a.fault = null;
  assert.deepEqual([await at(1), await at(8), await at(4)], [0, 0, EDQUOT]);
  assert.equal(rig.log.filter((line) => /memory: no volume/.test(line)).length, 1);
});

Deno.test("a thaw in the past is charged when it is ordered, and only then", async () => {
  const scene = await Scene.begin(), place = scene.places.a;
  scene.policy = { ...scene.policy, rules: limitedTo(6 * BLOCK), chunkBytes: BLOCK };
  place.isCold = true;
  for (const name of ["limited1", "limited2"]) {
    scene.disk.put(name, scene.bytes(4 * BLOCK));
    await scene.run();
  }
  using past = await Past.of(scene, { thaw: true });
  const read = (nr: number) => past.errnoOf(`latest/limited${nr}`, 7);
  assert.deepEqual([await read(1), await read(1), await read(2)], [EIO, EIO, EDQUOT]);
  assert.equal(place.thawed.size, 1);
  for (const key of place.thawed.keys()) place.thawed.set(key, true);
  assert.equal(await read(1), 0);
});

Deno.test("tapes are read only if that is allowed", async () => {
  await using site = await TapeSite.begin();
  site.disk.put("f", bytesOfText("text"));
  await site.once();
  await site.endAll();
  using past = await Past.of(site), loading = await Past.of(site, { tape: true });
  await assert.rejects(past.open("latest/f"), /only with --tape/);
  assert.equal(await loading.text("latest/f"), "text");
});

Deno.test("an open file outlives the repacking of its pack, and an expired point goes", async () => {
  const [yard, pack] = await Yard.beforeRepacking();
  using past = await Past.of(yard);
  const withZ = (await past.names()).at(-3)!, dir = await past.stat(withZ);
  const files = [await past.open(`${withZ}/z`), await past.open("latest/y")];
  await yard.days(GRACE + 2);
  assert.ok(!yard.has(pack));
  for (const [i, name] of [..."zy"].entries()) {
    assert.equal(textOfBytes(await files[i].read(0, 1 << 20)), textOf(name));
  }
  await yard.days(KEEP);
  assert.ok(!(await past.names()).includes(withZ));
  assert.equal(await past.tree.lookup(1, withZ), null);
  assert.throws(() => past.tree.lookup(dir.node, "y"), { errno: ESTALE });
  assert.equal(await past.text("latest/y"), textOf("y"));
});

Deno.test("points of one second have names of their own", async () => {
  const scene = await Scene.begin(), start = scene.now;
  for (const name of "abc") {
    scene.put(name, name);
    scene.now = start;
    await scene.point();
  }
  using past = await Past.of(scene);
  const names = (await past.names()).slice(0, -1);
  assert.match(names.join(" "), /^(2027\S*\.01)Z \1\.000Z \1\.000-[0-9a-f]{16}Z$/);
  for (const [i, name] of names.entries()) assert.equal((await past.names(name)).length, i + 1);
});

Deno.test("a damaged catalog shows its whole points, and a damaged index is built anew", async () => {
  const scene = await Scene.begin();
  scene.put("old", "old");
  await scene.run();
  const sqlite = scene.indexes.last;
  using past = await Past.of(scene, { refreshMs: 3600_000 });
  sqlite.exec("UPDATE names SET since = since + 9");
  await assert.rejects(past.names("latest"), /wrong checksum/);
  assert.deepEqual(await past.names("latest"), ["old"]);

  const sound = scene.keys("catalog/segments/");
  scene.put("new", "new");
  await scene.run();
  for (const key of scene.keys("catalog/segments/")) if (!sound.includes(key)) scene.drop(key);
  scene.indexes.clear();
  using rest = await Past.of(scene);
  assert.match(scene.log.join("\n"), /from 2027\S* on are hidden/);
  assert.equal((await rest.names()).length, 2, "one point, and the link to it");
  assert.equal(await rest.text("latest/old"), "old");
});

Deno.test("a lookup reads as many rows among many files and points as among few", async () => {
  const rowsAmong = async (files: number, points: number) => {
    const scene = await Scene.begin(), { lists } = Database.prototype;
    for (let i = 0; i < files; i++) scene.put(`d/${i}`, "");
    for (let i = 0; i < points; i++) {
      scene.put(`d/new${i}`, "");
      await scene.point();
    }
    using past = await Past.of(scene, { refreshMs: 3600_000 });
    const middle = (await past.names())[points >> 1];
    let rows = 0;
    Database.prototype.lists = function (...args) {
      const found = lists.apply(this, args);
      rows += 1 + found.length;
      return found;
    };
    await past.stat(`${middle}/d/5`).finally(() => Database.prototype.lists = lists);
    assert.equal((await past.names(`${middle}/d`)).length, files + (points >> 1) + 1);
    return rows;
  };
  assert.equal(await rowsAmong(1500, 40), await rowsAmong(10, 4));
});

Deno.test("a listing goes back and forth, pauses over empty batches, and is not cut short by a failure", () => {
  let fails = false;
  const listing = new TreeListing(function* () {
    for (let nr = 0; nr < 1000; nr++) {
      if (fails && nr === 900) throw new Error("failed");
      yield nr < 600 ? [] : [{ name: `${nr - 600}`, node: nr, mode: 0 }];
    }
  });
  let pauses = 0;
  const nameAt = (position: number) => {
    for (;; pauses++) {
      const entries = listing.entriesAt(position);
      if (entries !== null) return entries[0]?.name;
    }
  };
  assert.deepEqual([0, 7, 399, 3, 400, 9999, 1].map(nameAt), [
    "0",
    "7",
    "399",
    "3",
    undefined,
    undefined,
    "1",
  ]);
  assert.ok(pauses > 0);
  fails = true;
  assert.throws(() => nameAt(350), /failed/);
  fails = false;
  assert.equal(nameAt(350), "350");
});

Deno.test("the past follows a drain onto a new target, and keeps its targets if the new ones fail", async () => {
  const y = await Yard.begin(["a", "b"]);
  y.use("a");
  await y.pack("x", "y");
  const envWith = (site: Site, name: string) => {
    const { volume: _, ...env } = site.env();
    return { ...env, targets: new Map([[name, env.targets.get(name)!]]) };
  };
  const before = envWith(y, "a"), options = { refreshMs: 0, allowances: allowancesOf(before) };
  using past = new Past(await PastTree.open(before, options), []);
  const open = await past.open("latest/x"), point = await past.latest();
  const gone = { ...before, targets: new Map([["a", new ElsewhereTarget("a", "another host")]]) };
  await assert.rejects(past.tree.reconfigure(gone), /another host/);
  assert.equal(await past.latest(), point);
  y.use("b");
  assert.deepEqual((await drain(await y.open(), { target: "a" }))!.left, []);
  await past.tree.reconfigure(envWith(y, "b"));
  assert.equal(textOfBytes(await open.read(0, 1 << 20)), textOf("x"));
  assert.equal(await past.text(`${point}/y`), textOf("y"));
});
