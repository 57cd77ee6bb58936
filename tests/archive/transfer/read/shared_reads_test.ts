/** Small files that are staged together share requests, and no failures. */

import assert from "node:assert/strict";
import { TargetError } from "../../../../archive/base/errors.ts";
import { readRange } from "../../../../archive/base/target.ts";
import { SharedReads } from "../../../../archive/stored/copies/shared_reads.ts";
import { Rig } from "../../agent/rig.ts";
import { ModelPlace, modelTarget } from "../../model/target.ts";

async function released(targets = ["a"], packBytes = 4 << 20) {
  const rig = await Rig.make(targets, { packBytes }), reads: string[] = [];
  const files = Array.from({ length: 100 }, (_, i) => rig.file(`f${i}`, 3000));
  await rig.copy();
  await rig.release();
  assert.ok(files.every((file) => file.isOffline()));
  rig.step = (what) => void (/read packs/.test(what) && reads.push(what[0]));
  return { rig, files, reads };
}

Deno.test("neighbours take one request, and files that lie apart one each", async () => {
  const { rig, files, reads } = await released();
  await rig.stage({}, [files[0].ino, files[99].ino]);
  assert.deepEqual(reads.splice(0), ["a", "a"]);
  await rig.stage();
  assert.deepEqual(reads, ["a"]);
  for (const file of files) file.reads();
});

Deno.test("only the file that has rotted in a shared request comes from the other copy", async () => {
  const { rig, files, reads } = await released(["a", "b"]), { a } = rig.places;
  a.spoil(a.packs()[0], files[50].stamp()!.pieces[0].at);
  await rig.stage();
  for (const file of files) file.reads();
  assert.ok(reads.length <= 3, `${reads}`);
});

Deno.test("a pack that is cut off still gives the files before its end", async () => {
  const { rig, files } = await released(), { a } = rig.places, [key] = a.packs();
  const placeOf = (file: typeof files[0]) => file.stamp()!.pieces[0].at, end = placeOf(files[50]);
  a.objects.set(key, a.objects.get(key)!.subarray(0, end + 1));
  await rig.stage();
  for (const file of files) {
    if (placeOf(file) < end) file.reads();
    else assert.ok(file.isOffline());
  }
});

Deno.test("a shared request that fails costs no file", async () => {
  const { rig, files } = await released();
  rig.before(/read packs/, () => Promise.reject(new TargetError("a", "unavailable", "bad sector")));
  assert.doesNotMatch(await rig.stage(), /failed|later/);
  for (const file of files) file.reads();
});

Deno.test("pieces that nobody reads hold twelve runs at most, and hinder no later ones", async () => {
  const place = new ModelPlace(), target = modelTarget("a", place, () => {}), length = 256 << 10;
  const pair = (nr: number) =>
    [0, length].map((at) => ({ pack: `${nr}`, offset: 0, bytes: length, at, length, sha256: "" }));
  const pairs = Array.from({ length: 18 }, (_, nr) => pair(nr)), shared = new SharedReads();
  place.objects.set("k", new Uint8Array(2 * length));
  shared.expect(pairs.flat());
  const isShared = async (nr: number, which: number) => {
    const piece = pairs[nr][which], source = await shared.sourceOf(piece, { target, key: "k" });
    assert.equal((await readRange(source, "k", { offset: piece.at, length })).length, length);
    return source !== target;
  };
  for (let nr = 0; nr < 18; nr++) assert.ok(await isShared(nr, 0));
  assert.ok(!await isShared(17, 0), "a second read must ask the target");
  for (let nr = 0; nr < 18; nr++) assert.equal(await isShared(nr, 1), nr >= 6);
});

Deno.test("a shuffled list takes one request for each of its packs", async () => {
  const { rig, files, reads } = await released(["a"], 16 << 10);
  await rig.stage({}, files.map((_, i) => files[i * 37 % 100].ino));
  assert.ok(rig.places.a.packs().length > 16);
  assert.equal(reads.length, rig.places.a.packs().length);
  for (const file of files) file.reads();
});
