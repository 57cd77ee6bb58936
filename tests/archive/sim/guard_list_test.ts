/** Switching the guards off is too long for the suite, which only keeps their list up to date. */

import assert from "node:assert/strict";
import { GUARDS } from "./guard_list.ts";

const textOf = (path: string) =>
  Deno.readTextFileSync(new URL(`../../../${path}`, import.meta.url));

Deno.test("each guard can still be switched off, and the tests that hold some are there", () => {
  for (const [name, { file, right, instead }] of Object.entries(GUARDS)) {
    assert.equal(textOf(file).split(right).length, 2, name);
    if (instead) assert.ok(textOf(`tests/archive/${instead.file}`).includes(instead.test), name);
  }
});
