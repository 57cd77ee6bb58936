import assert from "node:assert/strict";
import { Listers } from "../../../fs/fuse/listers.ts";

Deno.test("only a thread that looked up a file after a listing gets inodes with the next", () => {
  const listers = new Listers();
  listers.lookedUpFile(1);
  assert.deepEqual([listers.lists(1), listers.lists(2), listers.lists(1)], [false, false, false]);
  listers.lookedUpFile(1);
  assert.deepEqual([listers.lists(1), listers.lists(2)], [true, false]);
  for (let thread = 3; thread < 2000; thread++) listers.lists(thread);
  assert.equal(listers.lists(1), false);
});
