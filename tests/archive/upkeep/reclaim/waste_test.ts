/** What counts against `reclaim.waste`, and how much a pass repacks for it. */

import assert from "node:assert/strict";
import { DAY_MS } from "../../../../archive/base/policy/units.ts";
import { reclaimIfDue } from "../../../../archive/upkeep/reclaim/reclaim.ts";
import { KILLED } from "../../model/site.ts";
import { KEEP, textOf, Yard } from "./yard.ts";

const namesOf = (prefix: string, count: number) =>
  Array.from({ length: count }, (_, i) => `${prefix}${100 + i}`);

Deno.test("the deadest packs are repacked until `waste` is met, and a mostly dead one always", async () => {
  const start = await Yard.begin(), packs: string[] = [];
  await start.pack(...namesOf("f", 40));
  // Of 64 files 2, 3 and 5 are dead in packs of 8: 15.6 % of all.
  for (const [prefix, dead] of [["x", 2], ["y", 3], ["z", 5]] as const) {
    packs.push(await start.pack(...namesOf(prefix, 8)));
    start.remove(...namesOf(prefix, dead));
  }
  await start.run();
  for (const [waste, repacked] of [[0.01, 3], [0.05, 2], [0.12, 1], [0.5, 1], [1, 0]]) {
    const y = start.fork();
    y.set({ reclaim: { ...y.policy.reclaim, waste } });
    await y.days(KEEP + 5);
    assert.deepEqual(
      packs.map((pack) => y.has(pack)),
      packs.map((_, i) => i < 3 - repacked),
      `${waste}`,
    );
  }
});

Deno.test("a young pack's bad copy goes early, unless a version is only in its manifest", async () => {
  for (const hasMore of [false, true]) {
    const y = await Yard.begin();
    for (const name of ["x", "y"]) y.put(name, textOf(name));
    const copied = await y.copy(), pack = y.packOf("y");
    y.places.a.objects.set(y.keyOf(pack).replace(/tar$/, "1.tar"), new Uint8Array(1));
    if (hasMore) y.remove("x");
    await y.days(2);
    assert.equal(y.has(pack), hasMore);
    assert.deepEqual(Object.keys(await y.textsAt(copied)), ["x", "y"]);
  }
});

/** The next pass finds 15 packs of three files, of which so many are dead. */
async function afterGreatDeletion(dead = 2): Promise<[Yard, packs: string[]]> {
  const y = await Yard.begin(), packs = [];
  for (const name of namesOf("d", 15)) packs.push(await y.pack(...namesOf(`${name}/`, 3)));
  y.remove(...namesOf("d", 15).flatMap((name) => namesOf(`${name}/`, dead)));
  await y.until(({ repack }) => repack.length > 0);
  return [y, packs];
}

Deno.test("after a great deletion a pass adds a tenth of the needed data at most, and gets on", async () => {
  for (const dead of [1, 2]) {
    const [y, packs] = await afterGreatDeletion(dead), { a } = y.places;
    const held = () => a.packs().reduce((n, key) => n + a.objects.get(key)!.length, 0);
    const needed = packs.length * ((3 - dead) * 21_500 + 4096);
    for (let isDone = false; !isDone; y.now += DAY_MS) {
      const before = held(), { repack, postpone } = await y.reclaim();
      assert.ok(repack.length > 0 && held() <= before + needed / 10);
      assert.deepEqual((await y.reclaim()).repack, [], "the old editions are still there");
      isDone = postpone.length === 0;
    }
  }
});

Deno.test("the keeper comes back daily while packs are postponed, and no longer", async () => {
  const [y, packs] = await afterGreatDeletion(), days: number[] = [];
  y.set({ reclaim: { ...y.policy.reclaim, everyMs: 7 * DAY_MS } });
  for (let day = 0; packs.some((pack) => y.has(pack)); day++, y.now += DAY_MS) {
    assert.ok(day < 30);
    let hasRun = false;
    await reclaimIfDue(await y.open({ step: (what) => void (hasRun ||= what.startsWith("a:")) }));
    if (hasRun) days.push(day);
  }
  const pauses = days.slice(1).map((day, i) => day - days[i]);
  assert.deepEqual([new Set(pauses.slice(0, -1)), pauses.at(-1)], [new Set([1]), 7]);
});

Deno.test("passes that are interrupted add no more than one that is not", async () => {
  const [y] = await afterGreatDeletion();
  for (let i = 0; i < 4; i++) {
    let hasStored = false;
    const step = (what: string) => {
      if (hasStored && what.startsWith("set ")) throw KILLED;
      hasStored ||= what.startsWith("a: store packs");
    };
    await y.reclaim({}, step).catch((e) => assert.equal(e, KILLED));
  }
  assert.equal(y.places.a.packs().length, 16);
});
