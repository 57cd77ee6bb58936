/** `fc.assert` returns a promise, so a test that drops it can end before its property is checked. */

import assert from "node:assert/strict";
import { filesBelow, root } from "./imports.ts";

Deno.test("every test awaits its properties", () => {
  const dropsOne = (file: string) =>
    /(?<!await )fc\.assert\(/.test(Deno.readTextFileSync(root + file));
  assert.deepEqual(filesBelow("tests", ".ts").filter(dropsOne), []);
});
