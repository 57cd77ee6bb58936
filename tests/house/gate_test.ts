/** Stored objects are removed in one place. `Target` has no `remove`, so the type check does the rest. */

import assert from "node:assert/strict";
import { filesBelow, root } from "./imports.ts";

const textOf = (file: string) => Deno.readTextFileSync(root + file);
const sources = ["archive", "cli"].flatMap((dir) => filesBelow(dir, ".ts"));
const naming = (pattern: RegExp) => sources.filter((file) => pattern.test(textOf(file)));

Deno.test("outside the targets themselves, only the gate can remove", () => {
  assert.deepEqual(
    naming(/\bRemovableTarget\b/).filter((f) => !f.startsWith("archive/stored/targets/")),
    [
      "archive/base/elsewhere.ts",
      "archive/base/target.ts",
      "archive/stored/catalog/retract.ts",
      "archive/upkeep/reclaim/gate.ts",
    ],
  );
  const [target] = /^export interface Target .*?^}/ms.exec(textOf("archive/base/target.ts"))!;
  assert.doesNotMatch(target, /remove\(/);
});

Deno.test("only those who store the head of a point take it back", () => {
  assert.deepEqual(naming(/retractHead\(/), [
    "archive/stored/catalog/merge.ts",
    "archive/stored/points/fence.ts",
  ]);
});
