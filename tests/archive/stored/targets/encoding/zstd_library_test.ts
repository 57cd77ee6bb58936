/** Hosts with and without libzstd share one archive. */

import assert from "node:assert/strict";
import { Buffer } from "node:buffer";
import { randomBytes } from "node:crypto";
import {
  loadHostZstd,
  runtimeZstd,
} from "../../../../../archive/stored/targets/encoding/zstd_library.ts";

const LIBRARIES = [loadHostZstd()!, runtimeZstd];
const text = (size: number) => Buffer.alloc(size, randomBytes(300).toString("hex"));

Deno.test("the host's zstd and the runtime's unpack each other's frames", () => {
  const all = [text(0), text(1), text(1 << 20), randomBytes(1 << 20), text(5000)];
  for (const writer of LIBRARIES) {
    // All frames are made first, since a later one must not overwrite an earlier one.
    for (const [i, frame] of all.map((data) => writer.compress(data)).entries()) {
      for (const reader of LIBRARIES) {
        assert.ok(all[i].equals(reader.decompress(frame, all[i].length)!));
      }
    }
  }
});

Deno.test("each zstd refuses a frame that is too large, cut off or none, and then reads a sound one", () => {
  const data = text(300_000), frame = runtimeZstd.compress(data);
  for (const reader of LIBRARIES) {
    assert.equal(reader.decompress(frame, data.length - 1), null);
    assert.equal(reader.decompress(text(100), data.length), null);
    assert.notEqual(reader.decompress(frame.subarray(0, -1), data.length)?.length, data.length);
    assert.ok(data.equals(reader.decompress(frame, data.length)!));
  }
});
