/** Whole archives on encrypted and compressed targets. */

import assert from "node:assert/strict";
import { Buffer } from "node:buffer";
import { ANY_OBJECT } from "../../../../../archive/base/json.ts";
import { readDocument } from "../../../../../archive/stored/catalog/objects.ts";
import type { EncodingSettings } from "../../../../../archive/base/policy/schema.ts";
import { archiveStatus } from "../../../../../archive/service/status/status.ts";
import { drain } from "../../../../../archive/upkeep/reclaim/drain.ts";
import { adopt } from "../../../../../archive/transfer/restore/adopt.ts";
import { initArchive } from "../../../../../archive/stored/state/ownership.ts";
import { decodeHead } from "../../../../../archive/stored/targets/tape/layout.ts";
import { LEAST_COLLECTED } from "../../../../../archive/stored/targets/tape/manifests.ts";
import { Rig } from "../../../agent/rig.ts";
import { rule, type Site } from "../../../model/site.ts";
import { GRACE, KEEP, textOf, textsOf, Yard } from "../../../upkeep/reclaim/yard.ts";
import { DAY_MS } from "../../../../../archive/base/policy/units.ts";
import { TapeSite } from "../tape/site.ts";
import { BOTH, configure, joined, KEY, MIB, newKey, readAll, wrapped } from "./fixtures.ts";

const OTHER = newKey();
type Settings = Record<string, EncodingSettings>;

async function begin(settings: Settings, { isCold = false } = {}): Promise<Yard> {
  const y = configure(new Yard(Object.keys(settings)), settings), { catalog, reclaim } = y.policy;
  y.places.a.isCold = isCold;
  y.set({
    catalog: { ...catalog, keepMs: KEEP * DAY_MS },
    reclaim: { ...reclaim, graceMs: GRACE * DAY_MS },
  });
  await initArchive(y.env());
  return y;
}

async function rigWith(settings: Settings): Promise<Rig> {
  const rig = configure(new Rig(Object.keys(settings)), settings);
  await initArchive(rig.env());
  return rig;
}

const SECRETS = [
  "secret-folder",
  "secret-name",
  "secret-value",
  "secret-text",
  "user.tag",
  "ustar",
];

function plantSecrets({ disk }: Site): void {
  const ino = disk.put("secret-folder/secret-name", Buffer.from("secret-text"));
  disk.edit(ino).xattrs.set("user.tag", "secret-value");
}

const secretsIn = (parts: Iterable<Uint8Array | string>): string[] => {
  const all = Buffer.concat(Array.from(parts, (part) => Buffer.from(part)));
  return SECRETS.filter((secret) => all.includes(secret));
};

Deno.test("no name or content is found on an encrypted target, warm or cold", async () => {
  for (const isCold of [false, true]) {
    const y = await begin({ a: { encrypt: KEY.file }, plain: {} }, { isCold });
    plantSecrets(y);
    await y.run();
    assert.deepEqual(secretsIn([...y.places.plain.objects].flat()), SECRETS);
    assert.deepEqual(secretsIn([...y.places.a.objects].flat()), []);
    // Segments are compressed, so searching cannot tell whether they are encrypted.
    const plain = [...y.places.a.objects].filter(([, bytes]) =>
      bytes.length > 0 && Buffer.from(bytes).indexOf("age-encryption.org/v1\n") !== 0
    );
    assert.deepEqual(plain.map(([key]) => key), ["labels/9999999999"]);
    assert.equal(y.keys("manifests/").length, Number(isCold));
  }
});

Deno.test("an archive is repacked, reclaimed, restored and adopted", async () => {
  const y = await begin({ a: BOTH }), old = [await y.pack("v"), await y.pack("w", "x", "y")];
  await y.release();
  y.remove("v", "w", "x");
  await y.run();
  await y.days(KEEP + 3 * GRACE);
  assert.deepEqual([old.filter((pack) => y.has(pack)), y.alerts], [[], ""]);
  assert.deepEqual([y.keys("packs/").length, y.keys("sizes/").length], [1, 1]);
  y.lose();
  assert.deepEqual(await y.restore(), []);
  await adopt(y.env());
  await y.pack("z");
  assert.deepEqual(await y.textsAt(), textsOf("y", "z"));
});

Deno.test("a cold target's files are released, verified and restored without a thaw", async () => {
  const y = await begin({ a: BOTH }, { isCold: true });
  await y.pack("x");
  await y.release();
  await y.verify();
  assert.equal(y.disk.tree().get("x")!.blocks.values().some((b) => b instanceof Uint8Array), false);
  y.drop("catalog/");
  y.lose();
  assert.deepEqual((await y.restore()).filter((problem) => problem.includes("x")), []);
  assert.deepEqual([y.disk.tree().get("x")!.size, y.places.a.thawed.size], [textOf("x").length, 0]);
  y.places.a.thawed.set(y.places.a.packs()[0], true);
  assert.deepEqual(await y.texts(), textsOf("x"));
});

Deno.test("drain encrypts a target, changes its key, and decrypts it", async () => {
  const settings: Settings = { a: {}, b: BOTH, c: { encrypt: OTHER.file }, d: {} };
  const y = await begin(settings);
  y.use("a");
  await y.pack("x");
  const hadX = y.now;
  y.remove("x");
  await y.pack("y");
  await y.release();
  for (const [from, to] of ["ab", "bc", "cd"]) {
    y.use(to);
    assert.deepEqual((await drain(await y.open(), { target: from }))!.left, []);
    assert.deepEqual([y.keys("packs/", from), y.keys("sizes/", from)], [[], []]);
    assert.deepEqual(await y.textsAt(hadX, [to]), textsOf("x"));
    assert.deepEqual(await y.textsAt(undefined, [to]), textsOf("y"));
  }
});

Deno.test("other settings or keys than a target was begun with change nothing", async () => {
  const kinds: EncodingSettings[] = [{}, { compress: "zstd" }, { encrypt: KEY.file }, BOTH];
  const wrongKeys = [OTHER.file, "/nonexistent"].map((encrypt) => ({ ...BOTH, encrypt }));
  for (const right of kinds) {
    const settings = { a: right }, rig = await rigWith(settings), released = rig.file("released");
    await rig.release({ wait: true });
    const copied = rig.file("copied");
    await rig.once();
    rig.file("new");
    const had = new Map(rig.places.a.objects);
    for (const wrong of [...kinds, ...wrongKeys].filter((other) => other !== right)) {
      settings.a = wrong;
      const why = /target a: (it was begun with|key file|\S+ is encrypted for)/;
      assert.match(await rig.once().catch(String), why);
      assert.match(await rig.stage(), why);
      await rig.release();
      await rig.verify().catch((e) => assert.match(e.message, why));
      await assert.rejects(initArchive(rig.env(), ["a"]), why);
      await assert.rejects(adopt(rig.env()), why);
      assert.deepEqual(rig.places.a.objects, had);
      assert.ok(!copied.isOffline());
    }
    assert.doesNotMatch(rig.log.join("\n"), /bad copy/);
    settings.a = right;
    assert.equal(await rig.once(), "");
    await rig.stage();
    released.reads();
  }
});

Deno.test("a release that knows no wrappers is stopped by the newest label", async () => {
  const y = await begin({ a: BOTH }), plain = new Yard().env().targets.get("a")!;
  const key = y.keys("labels/").sort().at(-1)!;
  const read = async function* () {
    yield await Promise.resolve(y.places.a.objects.get(key)!);
  };
  await assert.rejects(readDocument({ ...plain, read }, key, ANY_OBJECT), /needs a newer scoutfs/);
});

Deno.test("a key that was taken out too early leaves its copies verified", async () => {
  const settings = { a: { encrypt: KEY.file } }, rig = await rigWith(settings);
  settings.a.encrypt = joined(OTHER, KEY);
  await initArchive(rig.env());
  assert.match(rig.log.join("\n"), new RegExp(`${OTHER.publicKey} does not open what was stored`));
  const file = rig.file("f");
  await rig.release({ wait: true });
  settings.a.encrypt = KEY.file;
  assert.match(await rig.stage(), new RegExp(`encrypted for ${OTHER.publicKey}`));
  await rig.verify().catch(String);
  assert.doesNotMatch(rig.log.join("\n"), /bad copy/);
  settings.a.encrypt = joined(KEY, OTHER);
  assert.equal(await rig.stage(), "f done");
  file.reads();
});

Deno.test("a key that is missing from the file stops releasing, and shows in the status", async () => {
  for (const [left, lacking] of [[KEY, OTHER], [OTHER, KEY]]) {
    const settings = { a: { encrypt: KEY.file } }, rig = await rigWith(settings);
    const problem = async () => (await archiveStatus(await rig.archive())).targets[0].problem;
    const old = rig.file("old");
    await rig.copy();
    settings.a.encrypt = joined(OTHER, KEY);
    const recent = rig.file("recent");
    await rig.copy();
    if (lacking === KEY) {
      // The newest label gets the new key, and the volume is like one that has noted no keys.
      await adopt(rig.env());
      const { home } = await rig.archive();
      await home.set(`keys.${await home.get("target.a")}`, []);
    }
    assert.equal(await problem(), null);
    settings.a.encrypt = left.file;
    assert.match(`${await problem()}`, new RegExp(`encrypted for ${lacking.publicKey}`));
    await rig.release();
    assert.deepEqual([old.isOffline(), recent.isOffline()], [false, false]);
    settings.a.encrypt = joined(OTHER, KEY);
    await rig.release();
    assert.deepEqual([old.isOffline(), recent.isOffline(), await problem()], [true, true, null]);
  }
});

Deno.test("a key that has encrypted nothing can be discarded", async () => {
  const settings = { a: { encrypt: KEY.file } }, y = await begin(settings);
  await y.pack("x");
  await y.run();
  const had = y.everything();
  settings.a.encrypt = joined(OTHER, KEY);
  y.now += DAY_MS;
  await y.run();
  assert.deepEqual(y.everything(), had);
  settings.a.encrypt = KEY.file;
  assert.equal((await archiveStatus(await y.open())).targets[0].problem, null);
  await y.pack("y");
  assert.deepEqual(await y.textsAt(), textsOf("x", "y"));
});

Deno.test("a key that has encrypted only a restore point, or only a merge, is missed", async () => {
  for (const merges of [false, true]) {
    const settings = { a: { encrypt: KEY.file } }, y = await begin(settings);
    await y.pack("x");
    await y.pack("y");
    y.remove("x");
    if (merges) await y.until(({ merge }) => merge.length > 0);
    settings.a.encrypt = joined(OTHER, KEY);
    await (merges ? y.reclaim() : y.run());
    const { home } = await y.open(), noted = await home.get(`keys.${await home.get("target.a")}`);
    assert.deepEqual(noted, [[KEY.publicKey], [OTHER.publicKey]]);
  }
});

Deno.test("the cure that is named for a lost key saves all that the other keys open", async () => {
  for (const hasPoint of [false, true]) {
    const settings = { a: { encrypt: KEY.file } }, rig = await rigWith(settings);
    const problem = async () => (await archiveStatus(await rig.archive())).targets[0].problem;
    const old = rig.file("old");
    await rig.once();
    await rig.release();
    settings.a.encrypt = joined(OTHER, KEY);
    const recent = rig.file("recent");
    await (hasPoint ? rig.once() : rig.copy());
    settings.a.encrypt = KEY.file;
    assert.match(`${await problem()}`, /If it is lost for good, stage .* init --replace a`$/);
    assert.equal(old.isOffline(), true);
    await rig.stage();
    rig.places.a.objects.clear();
    await initArchive(rig.env(), ["a"]);
    await rig.once();
    await rig.release();
    assert.deepEqual([old.isOffline(), recent.isOffline(), await problem()], [true, true, null]);
    await rig.stage();
    old.reads();
    recent.reads();
  }
});

Deno.test("a cut or swapped pack releases nothing, and is repaired from another target", async () => {
  for (const how of ["cut", "swapped"]) {
    const rig = await rigWith({ a: BOTH, b: {} }), { objects } = rig.places.a, files = [];
    for (const name of ["f", "g"]) {
      files.push(rig.file(name));
      await rig.once();
    }
    const [one, two] = rig.places.a.packs();
    objects.set(one, how === "cut" ? objects.get(one)!.subarray(0, -1) : objects.get(two)!);
    assert.match(await rig.release(), /^f .*its copy on a is bad\ng done$/);
    await rig.verify();
    await rig.release();
    rig.places.b.fault = "away";
    assert.equal(await rig.stage(), "f done\ng done");
    for (const file of files) file.reads();
  }
});

Deno.test("objects of another archive with the same key, and old ones under new names, do not count", async () => {
  const y = await begin({ a: BOTH }), other = configure(new Yard(["a"], 2), { a: BOTH });
  await initArchive(other.env());
  for (const name of ["p", "q", "r"]) await other.pack(name);
  await y.pack("x");
  y.remove("x");
  await y.pack("y");
  const { objects } = y.places.a, [first] = y.keys("catalog/points/");
  for (const [key, bytes] of other.places.a.objects) if (!objects.has(key)) objects.set(key, bytes);
  objects.set("catalog/points/0000000009", objects.get(first)!);
  y.lose();
  assert.notDeepEqual(await y.restore(), []);
  assert.deepEqual(await y.texts(), textsOf("y"));
});

Deno.test("copies that are damaged in different chunks give a whole file", async () => {
  const rig = await rigWith({ a: { encrypt: KEY.file }, b: { encrypt: KEY.file } });
  rig.set({ chunkBytes: MIB / 4, packBytes: 8 * MIB, rules: [rule("", ["a", "b"])] });
  const file = rig.file("f", 2 * MIB);
  await rig.release({ wait: true });
  for (const [name, chunks] of Object.entries({ a: [1, 5], b: [3, 7] })) {
    const place = rig.places[name];
    for (const chunk of chunks) place.spoil(place.packs()[0], (chunk + 0.5) * MIB / 4);
  }
  assert.equal(await rig.stage(), "f done");
  file.reads();
});

async function tapeSite(): Promise<TapeSite> {
  const site = new TapeSite({ cartridges: 3, capacity: Infinity });
  site.wrap = (target, env) => wrapped(target, BOTH, env);
  await site.admin((admin) => admin.label([], false));
  await initArchive(site.env());
  await site.endAll();
  return site;
}

Deno.test("tape: batches are encrypted, and come back from the cartridges alone", async () => {
  await using site = await tapeSite();
  site.set({ packBytes: 8192 });
  plantSecrets(site);
  site.files(LEAST_COLLECTED, 5000);
  assert.equal(await site.once(), "");
  const [first] = site.library.all;
  first.capacity = 0;
  site.file("late");
  assert.equal(await site.once(), "");
  await site.endAll();
  const contents = site.contents(), reads = site.library.sum("reads");
  assert.doesNotMatch(await site.release(), /later|failed|refused/);
  assert.equal(site.library.sum("reads"), reads, "releasing needs no drive");
  // The cartridges' own framing is tar.
  assert.deepEqual(secretsIn(site.library.all.flatMap((c) => c.files().flat())), ["ustar"]);
  assert.ok(first.files().some(([head]) => head && decodeHead(head)?.kind === "manifests"));
  await site.loseAll();
  assert.doesNotMatch(await site.admin((admin) => admin.rebuild([])), /failed/);
  const rebuilt = site.library.sum("reads");
  assert.deepEqual(await site.restoreAll(), []);
  assert.ok(site.library.sum("reads") - rebuilt < 20, "a restore reads no packs");
  await site.stage();
  assert.deepEqual(site.contents(), contents);
});

Deno.test("tape: the small files of one pack are staged without winding back", async () => {
  await using site = await tapeSite();
  site.set({ packBytes: 16 * MIB });
  const files = site.files(100, 40_000);
  await site.release({ wait: true });
  await site.endAll();
  const reads = site.library.sum("reads");
  await site.stage();
  for (const file of files) file.reads();
  assert.ok(site.library.sum("reads") - reads < 25, "the pack has 16 records");
});

Deno.test("a running process follows its key file", async () => {
  const encrypt = joined(KEY), y = await begin({ a: { encrypt } }), running = await y.open();
  const putKeys = (text: string) => {
    Deno.writeTextFileSync(`${encrypt}.new`, text, { mode: 0o600 });
    Deno.renameSync(`${encrypt}.new`, encrypt);
  };
  const read = (pack: string) => readAll(running.targets.get("a")!, y.keyOf(pack));
  const old = await y.pack("x");
  await read(old);
  putKeys(Deno.readTextFileSync(joined(OTHER, KEY)));
  await read(await y.pack("y"));
  const third = await y.pack("z");
  putKeys("half a line");
  await read(third);
  assert.match(y.log.at(-1)!, /warning: .*the earlier keys stay in use/);
});
