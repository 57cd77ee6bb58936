/** What counts against `reclaim.waste`, and how much a pass repacks for it. */

import assert from "node:assert/strict";
import { DAY_MS } from "../../../archive/policy/units.ts";
import { reclaimIfDue } from "../../../archive/reclaim/reclaim.ts";
import { KILLED } from "../model/site.ts";
import { GRACE, KEEP, textOf, Yard } from "./yard.ts";

const namesOf = (prefix: string, count: number) =>
  Array.from({ length: count }, (_, i) => `${prefix}${100 + i}`);

Deno.test("leftovers that must stay are made up for by repacking others, a little in each pass", async () => {
  const start = await Yard.begin();
  await start.pack(...namesOf("f", 200));
  const packs = [await start.pack(...namesOf("x", 6)), await start.pack(...namesOf("y", 6))];
  start.remove("x100", "y100");
  await start.run();
  await start.days(KEEP + 2);
  assert.deepEqual(packs.map((pack) => start.has(pack)), [true, true], "1% is dead");

  const leavings = [
    // A store that was interrupted.
    async (y: Yard) => {
      const other = y.fork(), key = other.keyOf(await other.pack(...namesOf("z", 15)));
      y.places.a.objects.set(key, other.places.a.objects.get(key)!);
      return key;
    },
    // A bad copy that was replaced, of a young pack whose next edition would lack an entry.
    async (y: Yard) => {
      y.put("z", textOf("z100"));
      const key = y.keyOf(await y.pack(...namesOf("z", 15))).replace(/tar$/, "1.tar");
      y.places.a.objects.set(key, new Uint8Array(1));
      return key;
    },
  ];
  for (const leave of leavings) {
    const y = start.fork(), key = await leave(y);
    assert.equal((await y.reclaim()).repack.length, 1);
    assert.equal((await y.reclaim()).repack.length, 0, "the old edition is still there");
    await y.days(GRACE + 1);
    assert.deepEqual(packs.map((pack) => y.has(pack)), [false, false]);
    assert.ok(y.places.a.objects.has(key));
  }
});

Deno.test("a pack with three times `waste` dead is repacked although that is met", async () => {
  const y = await Yard.begin();
  await y.pack(...namesOf("f", 50));
  const pack = await y.pack(...namesOf("x", 4));
  y.remove("x100");
  await y.run();
  const lenient = y.fork();
  lenient.set({ reclaim: { ...y.policy.reclaim, waste: 0.1 } });
  for (const yard of [y, lenient]) await yard.days(KEEP + 2);
  assert.deepEqual([y.has(pack), lenient.has(pack)], [false, true]);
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

Deno.test("after a great deletion a pass adds one edition at most, and the passes grow quickly", async () => {
  for (const [dead, expected] of [[2, [1, 3, 8, 3, 0]], [1, [1, 2, 3, 5, 4]]] as const) {
    const [y] = await afterGreatDeletion(dead), { a } = y.places, counts = [];
    const held = () => a.packs().reduce((n, key) => n + a.objects.get(key)!.length, 0);
    assert.equal((await y.plan()).postpone.length, 14);
    for (let day = 0; day < 5; day++, y.now += DAY_MS) {
      const most = held() + (3 - dead) * 22_000 + 5000;
      counts.push((await y.reclaim()).repack.length);
      assert.deepEqual((await y.reclaim()).repack, [], "the old editions are still there");
      assert.ok(held() <= most);
    }
    assert.deepEqual(counts, expected);
  }
});

Deno.test("the keeper comes back daily while packs are postponed, and no longer", async () => {
  const [y, packs] = await afterGreatDeletion(), days = [];
  y.set({ reclaim: { ...y.policy.reclaim, everyMs: 7 * DAY_MS } });
  for (let day = 0; day <= 10; day++, y.now += DAY_MS) {
    let hasRun = false;
    await reclaimIfDue(await y.open({ step: (what) => void (hasRun ||= what.startsWith("a:")) }));
    if (hasRun) days.push(day);
  }
  assert.deepEqual([days, packs.filter((pack) => y.has(pack))], [[0, 1, 2, 3, 10], []]);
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
