/** What counts against `reclaim.waste`, and how much a pass repacks for it. */

import assert from "node:assert/strict";
import { GRACE, KEEP, Yard } from "./yard.ts";

const namesOf = (prefix: string, count: number) =>
  Array.from({ length: count }, (_, i) => `${prefix}${100 + i}`);

Deno.test("leftovers that must stay are made up for by repacking others, a little in each pass", async () => {
  const start = await Yard.begin();
  await start.pack(...namesOf("f", 200));
  const packs = [await start.pack(...namesOf("x", 4)), await start.pack(...namesOf("y", 4))];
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
    // A bad copy that was replaced.
    async (y: Yard) => {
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
