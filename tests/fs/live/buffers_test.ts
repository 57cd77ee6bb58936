/** Memory for file data. */

import assert from "node:assert/strict";
import { alignedBuffer } from "../../../fs/live/buffers.ts";

Deno.test("a buffer of any length begins with a page", () => {
  for (const length of [1, 100, 4096, 4097, 8 << 20]) {
    const buffer = alignedBuffer(length);
    assert.equal(buffer.length, length);
    assert.equal(Deno.UnsafePointer.value(Deno.UnsafePointer.of(buffer)) % 4096n, 0n);
  }
});
