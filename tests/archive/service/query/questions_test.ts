/** Single questions to a model site: filters, the past, faults of the index, and cost. */

import assert from "node:assert/strict";
import { DAY_MS } from "../../../../archive/base/policy/units.ts";
import { answer } from "../../../../archive/service/query/answer.ts";
import type { Filter, Question } from "../../../../archive/service/query/question.ts";
import { Database } from "../../../../archive/base/database.ts";
import { setLimits } from "../../../../archive/stored/state/quotas.ts";
import { ROOT } from "../../../../archive/service/query/access.ts";
import { EIO } from "../../../../format/errno.ts";
import { FsError } from "../../../../fs/io/errors.ts";
import { Rig } from "../../agent/rig.ts";
import { rule } from "../../model/site.ts";
import { MIB, TapeSite } from "../../stored/targets/tape/site.ts";
import { ask } from "./asking.ts";

const USER = { uid: 1, gids: [1] };

const find = async (rig: Rig, filter: Filter, path = "") =>
  (await ask(await rig.archive(), { kind: "find", path, filter })).paths;

Deno.test("patterns match one name, as those of find do", async () => {
  const rig = await Rig.make(),
    names = [".x", "a(1)|+", "a.mov", "{a,b}", "\nb", '\udcff"', "*", "!a"];
  for (const name of names) rig.file(`d/${name}`);
  const matching = (...names: string[]) => find(rig, { names, types: [0o100000] }, "d");
  assert.deepEqual(await matching("*"), names.toSorted());
  for (const name of names.filter((name) => name !== "*")) {
    assert.deepEqual(await matching(name), [name]);
  }
  assert.deepEqual(await matching("\\*", "?b"), ["\nb", "*"]);
  assert.deepEqual(await matching("[!a]?"), ["\nb", "!a", ".x", '\udcff"']);
  rig.file("d/[xy]");
  assert.deepEqual(await matching("[xy]"), []);
  assert.deepEqual(await matching("*.[[:lower:]]ov"), ["a.mov"]);
});

Deno.test("no path leads into the archive's own directory", async () => {
  const rig = await Rig.make();
  rig.file(".archive/inner/file");
  for (const path of [".archive", ".archive/inner"]) {
    await assert.rejects(find(rig, {}, path), /not among users/);
  }
});

Deno.test("sizes and times beyond 2^53 spoil neither index nor totals", async () => {
  const rig = await Rig.make(), huge = [rig.file("a"), rig.file("b")];
  rig.file("c", 7);
  for (const { ino } of huge) {
    Object.assign(rig.disk.edit(ino), { size: 2 ** 62, mtime: { sec: -(2 ** 60), nsec: 0 } });
  }
  assert.deepEqual(await find(rig, { size: [2 ** 50, 2 ** 53 - 1] }), ["a", "b"]);
  for (const name of "ab") rig.disk.remove(rig.disk.at(name));
  const { total } = await ask(await rig.archive(), { kind: "du", path: "", by: "age" });
  assert.deepEqual([total.files, total.bytes, rig.log.join().includes("anew")], [1, 7, false]);
});

Deno.test("a read counts for the access time, although it is in no walk", async () => {
  const rig = await Rig.make(), { ino } = rig.file("read"), then = rig.now + 1000;
  rig.file("unread");
  const files = (atime: [number, number]) => find(rig, { atime, types: [0o100000] });
  assert.deepEqual(await files([0, then]), ["read", "unread"]);
  rig.now += 5000;
  rig.disk.get(ino).atime = rig.disk.time;
  assert.deepEqual([await files([0, then]), await files([then, rig.now])], [["unread"], ["read"]]);
});

Deno.test("du tells no hidden size, although the index changes while its answer is read", async () => {
  const rig = await Rig.make();
  for (const path of ["a/f", "z/secret"]) rig.file(path);
  rig.disk.edit(rig.disk.lookup(rig.disk.at("z"))!).mode &= ~0o077;
  await find(rig, {});
  const sqlite = rig.indexes.last, sizes: number[] = [];
  await answer(await rig.archive(), USER, { kind: "du", path: "", by: "dir" }, (reply) => {
    sqlite.exec("DELETE FROM totals WHERE dir > 1");
    if ("usage" in reply) sizes.push(reply.usage.bytes);
  });
  assert.deepEqual(sizes, [5000]);
});

Deno.test("ages go by the last modification", async () => {
  const rig = await Rig.make();
  for (const days of [400, 2, 8, 0]) {
    rig.file(`${days}`);
    rig.now += days * DAY_MS;
  }
  const { rows } = await ask(await rig.archive(), { kind: "du", path: "", by: "age" });
  assert.deepEqual([...rows].map(([age, { files }]) => `${age}: ${files}`), [
    "under 7 days: 1",
    "7 to 30 days: 2",
    "1 to 3 years: 1",
  ]);
});

Deno.test("only root finds files by their target", async () => {
  const rig = await Rig.make(["a", "b"], { rules: [rule("solo/", ["b"]), rule("", ["a", "b"])] });
  for (const path of ["solo/f", "both"]) rig.file(path);
  await rig.copy();
  rig.file("new");
  assert.deepEqual(await find(rig, { target: "a" }), ["both"]);
  assert.deepEqual(await find(rig, { target: "b" }), ["both", "solo/f"]);
  await assert.rejects(find(rig, { target: "c" }), /no target c/);
  await assert.rejects(find(rig, { cartridge: "A00001L9" }), /no target has cartridges/);
  const question = { kind: "find", path: "", filter: { target: "a" } } as const;
  await assert.rejects(ask(await rig.archive(), question, USER), /only root/);
});

Deno.test("the past: deletions and earlier trees, as far as their directories were open", async () => {
  const rig = await Rig.make(),
    { disk } = rig,
    remove = (path: string) => disk.remove(disk.at(path));
  const paths = ["d/early", "d/late", "d/saved", "d/sub/f", "d/secret/f", "other"];
  for (const path of paths) rig.file(path);
  disk.edit(disk.lookup(disk.at("d/secret"))!).mode &= ~0o077;
  const point = async () => {
    await rig.once();
    return (rig.now += 1000) - 500;
  };
  const first = await point();
  remove("d/early");
  const second = await point();
  for (const path of [...paths.slice(1), "d/sub", "d/secret"]) remove(path);
  rig.file("d/saved");
  await point();
  disk.rename(disk.at("d"), disk.at("e"));
  await point();
  const past = async (asked: object, path: string, viewer?: typeof USER) =>
    (await ask(await rig.archive(), { filter: {}, path, ...asked } as never, viewer)).paths;
  const since = (since: number) => ({ kind: "deleted", since }), then = { kind: "at", at: first };
  assert.deepEqual(await past(since(second), "e"), ["late", "secret", "secret/f", "sub", "sub/f"]);
  assert.deepEqual(await past(since(0), "e", USER), ["early", "late", "secret", "sub", "sub/f"]);
  assert.deepEqual(await past(since(0), "d/sub", USER), ["", "f"]);
  assert.deepEqual(await past(since(0), "d/secret/f", USER), []);
  assert.deepEqual(await past(since(rig.now), ""), []);
  assert.deepEqual(await past({ ...then, filter: { types: [0o100000] } }, ""), paths.toSorted());
  assert.deepEqual(await past(then, "d", USER), "|early|late|saved|secret|sub|sub/f".split("|"));
  for (const path of ["d/secret", "d/secret/f", "d/secret/none"]) {
    await assert.rejects(past(then, path, USER), /Permission denied/);
  }
  await assert.rejects(past(then, "e"), /not in the restore point/);
  await assert.rejects(past({ kind: "at", at: 5 }, ""), /no restore point is as old/);
});

Deno.test("a damaged index is built anew, and a full metadata device stops no question", async () => {
  const rig = await Rig.make(), { ino } = rig.file("f");
  await find(rig, {});
  rig.indexes.last.exec("UPDATE entries SET name = 'g' WHERE name = 'f'");
  await assert.rejects(find(rig, {}), /wrong checksum/);
  assert.deepEqual(await find(rig, {}), ["", "f"]);
  rig.indexes.last.exec("UPDATE entries SET size = 1 WHERE name = 'f'");
  rig.disk.edit(ino).uid = 5;
  rig.disk.commit();
  rig.disk.isMetaFull = true;
  assert.deepEqual(await find(rig, { uid: [5], size: [5000, 5000] }), ["f"]);
  assert.equal(rig.log.filter((line) => line.includes("built anew")).length, 1);
});

Deno.test("what fsck has changed without a trace shows, by one new build of the index", async () => {
  const rig = await Rig.make(), { ino } = rig.file("f");
  for (const [repairs, uid] of [[1, 5], [2, 6]]) {
    await find(rig, {});
    rig.disk.damage(ino).uid = uid;
    rig.disk.damageRecord = { ...rig.disk.damageRecord, lossyRepairAt: repairs };
    assert.deepEqual(await find(rig, { uid: [uid] }), ["f"]);
    await find(rig, {});
    assert.equal(rig.log.filter((line) => line.includes("built anew")).length, repairs);
  }
});

Deno.test("after a deletion and a rename, du takes the same steps among few and many files", async () => {
  const { lists } = Database.prototype, costs: string[] = [];
  let rows = 0, steps = 0;
  Database.prototype.lists = function (...args) {
    const found = lists.apply(this, args);
    rows += 1 + found.length;
    return found;
  };
  for (const dirs of [3, 30]) {
    const rig = await Rig.make();
    for (let i = 0; i < 20 * dirs; i++) rig.file(`top/${i % dirs}/${i}`, 1);
    const du = async (path: string) =>
      (await ask(await rig.archive(), { kind: "du", path, by: "user" }, USER)).total.files;
    await du("top");
    rig.disk.remove(rig.disk.at("top/1/1"));
    rig.disk.rename(rig.disk.at("top"), rig.disk.at("moved"));
    rig.step = () => void steps++;
    rows = steps = 0;
    assert.equal(await du("moved"), 20 * dirs - 1);
    costs.push(`${steps} steps, ${rows} rows`);
  }
  Database.prototype.lists = lists;
  assert.equal(costs[1], costs[0]);
});

Deno.test("tape: files are found by their cartridge, also after a drain, and nothing is loaded", async () => {
  await using site = await TapeSite.begin({ targets: ["lto", "a"], cartridges: 4 });
  site.set({ rules: [rule("disk/", ["a"]), rule("", ["lto"])] });
  for (const path of ["first", "disk/f"]) site.file(path);
  await site.once();
  site.file("spanning", 7 * MIB);
  await site.once();
  site.file("last");
  const at = await site.once().then(() => site.now);
  await site.endAll();
  const onEach = (question: object = { kind: "find" }) =>
    Array.fromAsync(["A01", "A02", "A03"], async (cartridge) => {
      const asked = { ...question, path: "", filter: { cartridge } } as Question;
      return (await ask(await site.archive(), asked)).paths;
    });
  const written = [["first", "spanning"], ["last", "spanning"], []];
  assert.deepEqual([await onEach(), await onEach({ kind: "at", at })], [written, written]);
  assert.deepEqual(await find(site, { cartridge: "A01", target: "lto" }), written[0]);
  assert.equal(site.library.sum("loads"), 0);
  await site.target().drain("A02", { dryRun: false });
  await site.endAll();
  assert.deepEqual(await onEach(), [written[0], [], written[1]]);
});

Deno.test("an answer fails after its replies, for as long as an inode cannot be read", async () => {
  const rig = await Rig.make(), { ino } = rig.file("bad");
  rig.file("good");
  await setLimits(await rig.archive(), { kind: "user", id: "1" }, { files: 100 });
  const questions: Question[] = [
    { kind: "find", path: "", filter: {} },
    { kind: "du", path: "", by: "user" },
    { kind: "quota", path: "" },
  ];
  for (const question of questions) {
    const archive = await rig.archive(), { volume } = archive, measure = volume.measure;
    volume.measure = async (inos) =>
      (await measure(inos)).map((info, i) => inos[i] === ino ? new FsError(EIO) : info);
    const replies: object[] = [];
    await assert.rejects(
      answer(archive, ROOT, question, (reply) => void replies.push(reply)),
      new RegExp(`may be wrong: cannot read inode ${ino}`),
    );
    assert.ok(replies.length > 0 && !replies.some((reply) => "asOf" in reply));
  }
  assert.deepEqual(await find(rig, {}), ["", "bad", "good"]);
});
