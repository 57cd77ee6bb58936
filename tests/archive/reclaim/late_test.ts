/** The point of a keeper that stood still keeps no pack for longer than `keep`. */

import assert from "node:assert/strict";
import { writePoint } from "../../../archive/catalog/point.ts";
import { drain } from "../../../archive/reclaim/drain.ts";
import { before, GRACE, KEEP, textOf, textsOf, Yard } from "./yard.ts";

Deno.test("a point that stood still between its walks brings no deleted file back", async () => {
  const y = await Yard.begin();
  await y.pack("y");
  y.put("x", textOf("x"));
  await y.copy();
  const pack = y.packOf("x");
  const meanwhile = () => y.run().then(() => y.remove("x")).then(() => y.days(KEEP - 1));
  await writePoint(await y.open({ step: before(/^committedSeq/, meanwhile, 2) }));
  assert.deepEqual(await y.textsAt(), textsOf("y"));
  await y.days(GRACE + 3);
  assert.ok(!y.has(pack));
});

Deno.test("a drained point that adds to a much earlier one holds up no merging", async () => {
  const y = await Yard.begin(["a", "b"]);
  y.use("a");
  await y.pack("y");
  const pack = await y.pack("x");
  y.put("z", "");
  const meanwhile = () => y.run().then(() => y.remove("x")).then(() => y.days(KEEP - 1));
  // The next point adds to this one, across all that came meanwhile.
  await writePoint(await y.open({ step: before(/^a: store catalog\/segments/, meanwhile) }));
  y.remove("z");
  await y.run();
  y.use("b");
  assert.deepEqual((await drain(await y.open(), { target: "a" }))!.left, []);
  await y.days(GRACE + 3);
  assert.deepEqual([y.has(pack, "b"), await y.textsAt()], [false, textsOf("y")]);
});
