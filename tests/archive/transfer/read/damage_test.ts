/** One table of kinds of damage, against all that reads a file's bytes from the targets. */

import assert from "node:assert/strict";
import { Buffer } from "node:buffer";
import { tableRange } from "../../../../archive/stored/pack/chunks.ts";
import { packKey, type Piece } from "../../../../archive/stored/pack/manifest.ts";
import { PastTree } from "../../../../archive/transfer/past/past_tree.ts";
import { restore } from "../../../../archive/transfer/restore/restore.ts";
import { DAY_MS } from "../../../../archive/base/policy/units.ts";
import { reclaim } from "../../../../archive/upkeep/reclaim/reclaim.ts";
import { Rig } from "../../agent/rig.ts";
import { Place } from "../export/place.ts";
import { allowancesOf } from "../../model/allowances.ts";
import { BLOCK } from "../../model/disk.ts";
import { rule } from "../../model/site.ts";
import { ModelPlace } from "../../model/target.ts";

const CHUNK = 2 * BLOCK, SIZE = 4 * CHUNK + 100;

/** The offline file `f`, in one pack on `a` and `b`. */
async function released({ isSparse = false } = {}) {
  const rig = await Rig.make(["a", "b", "c"], { chunkBytes: CHUNK, rules: [rule("", ["a", "b"])] });
  const file = rig.file("f", SIZE);
  if (isSparse) {
    rig.disk.edit(file.ino).blocks.delete(3);
    file.data.fill(0, 3 * BLOCK, 4 * BLOCK);
  }
  rig.file("waste", SIZE);
  await rig.once();
  await rig.release();
  const [key] = rig.places.a.packs(), [piece]: readonly Piece[] = file.stamp()!.pieces;
  const rot = (name: string, chunk: number) =>
    rig.places[name].spoil(key, piece.at + chunk * CHUNK);
  return { rig, file, key, piece, rot, ...rig.places as Record<"a" | "b", Rig["places"][string]> };
}

type Case = Awaited<ReturnType<typeof released>>;

const DAMAGE: Record<string, (one: Case) => unknown> = {
  "one target is away": ({ a }) => a.fault = "away",
  "one copy is missing": ({ a, key }) => a.objects.delete(key),
  "one copy has rotted": ({ rot }) => rot("a", 1),
  "both have rotted in different chunks": ({ rot }) => [rot("a", 0), rot("b", 2), rot("a", 4)],
  "one is cut short, and the other has rotted before that": ({ a, key, piece, rot }) => {
    a.objects.set(key, a.objects.get(key)!.subarray(0, piece.at + 2 * CHUNK + 9));
    rot("b", 1);
  },
  "one has lost its table, and the other a chunk": ({ a, key, piece, rot }) => {
    a.spoil(key, tableRange(piece).offset);
    rot("b", 3);
  },
  "both have lost their table, and the first a chunk too": ({ a, b, key, piece, rot }) => {
    for (const place of [a, b]) place.spoil(key, tableRange(piece).offset + 70);
    rot("a", 2);
  },
  async "both have rotted in one chunk, and a surplus pack has the file"({ rig, file, a, b, key }) {
    const copies = [a, b].map((place) => place.objects.get(key)!);
    // The file gets a second pack while the first seems lost.
    await rig.stage();
    for (const place of [a, b]) place.objects.delete(key);
    await rig.verify();
    for (const [i, place] of [a, b].entries()) place.objects.set(key, copies[i]);
    await rig.verify();
    await rig.once();
    await rig.release();
    const [{ pack, at }] = file.stamp()!.pieces;
    assert.notEqual(packKey(pack), key);
    for (const place of [a, b]) place.spoil(packKey(pack), at + CHUNK);
  },
  async "both have rotted in one chunk, which an earlier version has too"({ rig, file, a, b }) {
    await rig.stage();
    // Too much for the versions to share chunks.
    for (const chunk of [0, 1, 3]) {
      file.data.set(rig.bytes(100), chunk * CHUNK);
      rig.disk.write(file.ino, chunk * CHUNK, file.data.slice(chunk * CHUNK, chunk * CHUNK + 100));
    }
    await rig.once();
    await rig.release();
    const [{ pack, at, bytes }] = file.stamp()!.pieces;
    assert.equal(bytes, SIZE);
    for (const place of [a, b]) place.spoil(packKey(pack), at + 2 * CHUNK);
  },
  "both are hidden by ignore_writes"({ a, b, key }) {
    for (const place of [a, b]) {
      place.hidden = new ModelPlace();
      for (const entry of place.objects) place.hidden.objects.set(...entry);
      place.objects.delete(key);
    }
  },
  async "a later edition has rotted in both, and the first is still there"({ rig, file, a, b }) {
    const { pack } = file.stamp()!.pieces[0];
    rig.disk.remove(rig.disk.at("waste"));
    rig.set({ catalog: { ...rig.policy.catalog, keepMs: DAY_MS } });
    while (file.stamp()!.pieces[0].pack === pack) {
      rig.now += DAY_MS;
      await rig.once();
      await reclaim(await rig.archive(), {});
    }
    await rig.once();
    const [later] = file.stamp()!.pieces;
    for (const place of [a, b]) place.spoil(packKey(later.pack), later.at + CHUNK);
  },
};

async function staged({ rig, file }: Case): Promise<Uint8Array | null> {
  await rig.stage();
  return file.isOffline() ? null : rig.disk.read(file.ino);
}

const exported = (form: "directory" | "tar") => async ({ rig }: Case) => {
  using place = new Place();
  const problems = await place.export(rig.env(), form);
  if (problems.some((problem) => problem.endsWith(" f"))) return null;
  if (form === "tar") place.sh("mkdir out; tar -xf out.tar -C out");
  return Deno.readFileSync(`${place.dir}/out/f`);
};

/** Each returns what it has got of the file, or null if it says that it cannot. */
const READERS: Record<string, (one: Case) => Promise<Uint8Array | null>> = {
  stage: staged,
  async "copying under another rule"(one) {
    one.rig.set({ rules: [rule("", ["c"])] });
    await one.rig.copy();
    for (const place of [one.a, one.b]) {
      for (const key of place.packs()) place.objects.delete(key);
      place.hidden = null;
    }
    return await staged(one);
  },
  async verify(one) {
    await one.rig.verify();
    // It must not depend on a damaged copy any more.
    one.a.hidden = one.b.hidden = null;
    one.a.objects.delete(one.key);
    if (/b (bad|replaced)/.test(await one.rig.verify(true))) one.b.objects.delete(one.key);
    return await staged(one);
  },
  export: exported("directory"),
  "export as tar": exported("tar"),
  async "the past"({ rig }) {
    const { volume: _, ...env } = rig.env();
    using tree = await PastTree.open(env, { refreshMs: 0, allowances: allowancesOf(env) });
    const point = await tree.lookup(1, await tree.readLink((await tree.lookup(1, "latest"))!.node));
    const open = await tree.open((await tree.lookup(point!.node, "f"))!.node, 0);
    return await open.read(0, SIZE).catch(() => null);
  },
};

for (const [reader, read] of Object.entries(READERS)) {
  const ignore = reader.startsWith("export") && Deno.uid() !== 0;
  Deno.test(`${reader} gets all bytes that exist, and no wrong one`, { ignore }, async () => {
    const failed: string[] = [];
    for (const [kind, damage] of Object.entries(DAMAGE)) {
      const one = await released();
      await damage(one);
      const bytes = await read(one);
      if (bytes === null || Buffer.compare(bytes, one.file.data) !== 0) failed.push(kind);
    }
    assert.deepEqual(failed, []);
    const one = await released();
    for (const name of ["a", "b"]) one.rot(name, 1);
    assert.equal(await read(one), null);
  });
}

Deno.test("a sparse file is read whichever copies have lost its table, its map or a chunk", async () => {
  const harms = [["table", "map"], ["map", "table"], ["table map", "table"], ["map", "table data"]];
  for (const read of [READERS.stage, READERS["the past"]]) {
    for (const harm of harms) {
      const one = await released({ isSparse: true }), { piece, key } = one;
      const at: Record<string, number> = {
        table: tableRange(piece).offset,
        map: piece.at - piece.map!.length,
        data: piece.at,
      };
      for (const [i, place] of [one.a, one.b].entries()) {
        for (const part of harm[i].split(" ")) place.spoil(key, at[part]);
      }
      const bytes = await read(one);
      assert.ok(bytes !== null && Buffer.compare(bytes, one.file.data) === 0, `${harm}`);
    }
  }
});

Deno.test("a restored file gets a rotted chunk from the version that it shares others with", async () => {
  const { rig, file, a, b } = await released();
  await rig.stage();
  file.data.set(rig.bytes(100));
  rig.disk.write(file.ino, 0, file.data.slice(0, 100));
  await rig.once();
  const last = file.stamp()!.pieces.at(-1)!;
  assert.deepEqual([last.offset, last.within], [4 * CHUNK, undefined]);
  for (const place of [a, b]) place.spoil(packKey(last.pack), last.at);
  rig.disk.remove(rig.disk.at("f"));
  await restore(rig.env(), { paths: ["f"] }, () => {});
  await rig.stage();
  assert.deepEqual(rig.disk.read(rig.disk.tree().get("f")!.ino), file.data);
});
