/** The report of `deno task test --coverage`. */

import assert from "node:assert/strict";
import { summaryOf } from "./coverage.ts";

const record = (path: string, runs: number[]): string =>
  `SF:${path}\n${runs.map((n, i) => `DA:${i + 1},${n}\n`).join("")}end_of_record\n`;

Deno.test("the report names the lines that never ran, and counts the others", () => {
  assert.equal(
    summaryOf(record("a.ts", [1, 0, 0, 0, 10, 0]) + record("b.ts", [2, 2])),
    "a.ts: 2-4 6 never ran\n4 of 8 lines ran, in the 2 files that were loaded\n",
  );
});
