/** Damaged labels, heads and segments. `SCOUTFS_FUZZ_CATALOG=N` tries N cases of each kind. */

import assert from "node:assert/strict";
import { zstdDecompressSync } from "node:zlib";
import { bytesOfText, textOfBytes } from "../../../../format/text.ts";
import { FsError } from "../../../../fs/io/errors.ts";
import type { PointHead } from "../../../../archive/stored/catalog/documents.ts";
import { encodeDocument, encodeSegment } from "../../../../archive/stored/catalog/objects.ts";
import { KeptIndex } from "../../../../archive/stored/index/open.ts";
import { findSources } from "../../../../archive/stored/state/sources.ts";
import { verifyCatalog } from "../../../../archive/stored/points/point.ts";
import { sha256Of } from "../../../../archive/stored/pack/manifest.ts";
import { versionsOf } from "../../../../archive/transfer/history/versions.ts";
import { Scene } from "../../transfer/restore/scene.ts";
import { sampleOr } from "../../../helpers/long.ts";

const CASES = Number(Deno.env.get("SCOUTFS_FUZZ_CATALOG") ?? sampleOr(28, 100));
const ODD_VALUES = [
  ...[null, undefined, true, -1, 0, 1, 2, 4, 5, 6, 0.5, 2 ** 53 - 1, 1e300, 0o40755, 0o120777],
  ...["", ".", "..", "../x", "/x", "a\0b", ".archive", "\ud800", "null", "{}", "9".repeat(30)],
  ...[[], {}, [null], [[1, ".archive"]], [[5, "loop"], [1, "twice"]]],
];

const pick = <T>(s: Scene, list: readonly T[]): T => list[s.random.u32() % list.length];
const documentOf = (bytes: Uint8Array) => JSON.parse(textOfBytes(bytes).split("\n")[0]);

function mutatedBytes(s: Scene, bytes: Uint8Array): Uint8Array {
  const at = s.random.u32() % bytes.length, flipped = bytes.with(at, bytes[at] ^ 1 << at % 8);
  return pick(s, [flipped, bytes.subarray(0, at), new Uint8Array([...bytes, 0]), s.bytes(at)]);
}

function mutatedValue(s: Scene, value: unknown, isTop = true): unknown {
  const keys = typeof value === "object" && value !== null ? Object.keys(value) : [];
  if (keys.length === 0 || !isTop && s.random.u32() % 4 === 0) return pick(s, ODD_VALUES);
  const key = pick(s, keys), fields = value as Record<string, unknown>;
  return Object.assign(fields, { [key]: mutatedValue(s, fields[key], false) });
}

function mutatedLines(s: Scene, plain: Uint8Array): Uint8Array {
  const lines = textOfBytes(plain).trimEnd().split("\n").map((line) => JSON.parse(line));
  for (let i = 0; i < 3; i++) mutatedValue(s, pick(s, lines));
  return bytesOfText(lines.map((line) => `${JSON.stringify(line)}\n`).join(""));
}

/** Changes a document or one of its segments, and makes all sums right again. */
function forge(s: Scene): void {
  const { objects } = s.places.a,
    kind = pick(s, ["label", "head", "lines", "lines", "plain", "frame"]);
  const key = pick(s, s.keys(kind === "label" ? "labels/" : "catalog/points/"));
  const head: PointHead = documentOf(objects.get(key)!);
  if (kind === "label" || kind === "head") mutatedValue(s, head);
  else {
    const segment = pick(s, kind === "lines" ? head.records : [...head.records, ...head.inodes]);
    const frame = objects.get(segment.key)!,
      mutated = kind === "lines" ? mutatedLines : mutatedBytes;
    const bytes = kind === "frame"
      ? mutated(s, frame)
      : encodeSegment(segment.key, mutated(s, zstdDecompressSync(frame)))[1];
    objects.set(segment.key, bytes);
    Object.assign(segment, { length: bytes.length, sha256: sha256Of(bytes) });
  }
  objects.set(key, encodeDocument(head));
}

/** The same archive again and again, with a new volume each time. */
async function* cases(count: number, names = ["a"]) {
  const s = await Scene.begin(names);
  s.plantSample();
  await s.run();
  s.remove("home/empty");
  s.move("home/user", "user");
  await s.run();
  const wanted = await s.listing(),
    { objects } = s.places.a,
    sound = new Map(objects),
    { disk } = s;
  for (let i = 0; i < count; i++) {
    for (const [key, bytes] of sound) objects.set(key, bytes);
    s.lose();
    yield { s, wanted, owner: disk.snapshot() };
  }
}

function spoil(s: Scene): string {
  const { objects } = s.places.a, key = pick(s, s.keys("catalog/"));
  objects.set(key, mutatedBytes(s, objects.get(key)!));
  return key;
}

Deno.test("any damage is reported, and the files' contents still come back", async () => {
  for await (const { s, wanted, owner } of cases(CASES)) {
    const key = spoil(s), problems = await s.restore();
    // No restore reads which inodes a point without a census has records of.
    const headKey = s.keys("catalog/points/")[1];
    if (key !== headKey && key === documentOf(s.places.a.objects.get(headKey)!).inodes[0].key) {
      assert.deepEqual([problems, await s.listing()], [[], wanted]);
      assert.equal(await verifyCatalog(await s.open({ disk: owner }), "a"), false);
    } else assert.ok(problems.includes("damage"), key);
    const texts = Object.values(await s.texts());
    assert.ok(texts.includes("notes") && texts.includes("raw name"));
  }
});

Deno.test("a second target makes up for any damage", async () => {
  for await (const { s, wanted } of cases(CASES / 4, ["a", "b"])) {
    spoil(s);
    assert.deepEqual([await s.restore(), await s.listing()], [[], wanted]);
  }
});

Deno.test("nonsense with right sums causes no defect and nothing outside its place", async () => {
  const refused = (e: unknown) => e instanceof FsError || Promise.reject(e);
  for await (const { s, owner } of cases(2 * CASES)) {
    forge(s);
    await s.restore({ all: true, to: "place" }).catch(refused);
    await versionsOf(s.env(), "home/user/notes").catch(refused);
    await verifyCatalog(await s.open({ disk: owner }), "a").catch(refused);
    for (const path of s.disk.tree().keys()) assert.match(path, /^place($|\/)/);
    await s.restore().catch(refused);
    for (const path of s.disk.tree(s.disk.at(".archive/state").parent).keys()) {
      assert.match(path, /^(state|restore|restored(\/[\w-]{16})?|packs[/0-9a-f]*)$/);
    }
  }
});

Deno.test("a damaged last line keeps its segment out of a kept index, and not out of a restore", async () => {
  const s = await Scene.begin(), { objects } = s.places.a;
  for (let i = 0; i < 100; i++) s.put(`dir/${i}`, "text");
  await s.run();
  const wanted = await s.listing(), [key] = s.keys("catalog/points/");
  const head: PointHead = documentOf(objects.get(key)!), [segment] = head.records;
  const text = textOfBytes(zstdDecompressSync(objects.get(segment.key)!));
  const [forged, bytes] = encodeSegment(segment.key, bytesOfText(`${text}{}\n`));
  Object.assign(segment, forged);
  objects.set(segment.key, bytes);
  objects.set(key, encodeDocument(head));
  s.lose();
  const env = s.env(), sources = await findSources(env);
  using kept = new KeptIndex(env, sources.archive);
  kept.freeze();
  kept.discard();
  await assert.rejects(kept.update(sources), /has a damaged record/);
  assert.deepEqual([kept.index.state.begun, kept.index.inodes.highestIno(0)], [null, 0]);
  assert.deepEqual([await s.restore(), await s.listing()], [["damage"], wanted]);
});

Deno.test("a newer format is refused, and not taken for damage", async () => {
  for await (const { s } of cases(1)) {
    s.places.a.objects.set(s.keys("catalog/points/")[1], encodeDocument({ format: 4 }));
    await assert.rejects(s.restore(), /has format 4: it needs a newer scoutfs/);
  }
});
