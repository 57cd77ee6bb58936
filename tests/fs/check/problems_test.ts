/** The problem table: complete messages, a page that is up to date. */

import assert from "node:assert/strict";
import { COMMANDS } from "../../../cli/commands.ts";
import { PROBLEMS } from "../../../fs/check/problems.ts";
import { PROBLEMS_PAGE, problemsPage } from "./problems_doc.ts";

Deno.test("docs/filesystem/fsck-problems.md is made from the problem table", () => {
  assert.equal(
    Deno.readTextFileSync(PROBLEMS_PAGE),
    problemsPage(),
    "run: deno run -A tests/fs/check/problems_doc.ts",
  );
});

Deno.test("commands that the advice names exist", () => {
  const names = new Set(COMMANDS.map(({ name }) => name));
  const advised = Object.values(PROBLEMS).flatMap(({ how }) => how.match(/\bchange-[\w-]+/g) ?? []);
  assert.ok(advised.length > 0);
  for (const name of advised) assert.ok(names.has(name), name);
});

Deno.test("every code is a name and says what it is about", () => {
  for (const [code, p] of Object.entries(PROBLEMS)) {
    assert.match(code, /^[a-z]+(-[a-z]+)*$/);
    assert.ok(p.text.length > 10 && !p.text.endsWith("."), code);
    assert.ok(p.how.endsWith("."), `${code}: ${p.how}`);
    if (p.severity === "info") assert.equal(p.repair, "none", code);
  }
});
