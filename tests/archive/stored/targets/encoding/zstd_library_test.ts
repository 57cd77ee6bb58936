/** Hosts with and without libzstd share one archive. */

import assert from "node:assert/strict";
import { Buffer } from "node:buffer";
import { randomBytes } from "node:crypto";
import {
  loadHostZstd,
  runtimeZstd,
  type ZstdLibrary,
} from "../../../../../archive/stored/targets/encoding/zstd_library.ts";

const LIBRARIES = [loadHostZstd()!, runtimeZstd];
const text = (size: number) => Buffer.alloc(size, randomBytes(300).toString("hex"));

function unpack(reader: ZstdLibrary, frame: Uint8Array, size: number) {
  const data = new Uint8Array(size);
  return reader.decompress(frame, data) ? data : null;
}

Deno.test("the host's zstd and the runtime's unpack each other's frames", async () => {
  const all = [text(0), text(1), text(1 << 20), randomBytes(1 << 20), text(5000)];
  for (const writer of LIBRARIES) {
    // All frames are made at once, since one call must not disturb another.
    const frames = await Promise.all(all.map((data) => writer.compress(data)));
    for (const [i, frame] of frames.entries()) {
      for (const reader of LIBRARIES) {
        assert.ok(all[i].equals(unpack(reader, frame, all[i].length)!));
      }
    }
  }
});

Deno.test("each zstd refuses a frame that is too large, cut off or none, and then reads a sound one", async () => {
  const data = text(300_000), frame = await runtimeZstd.compress(data);
  for (const reader of LIBRARIES) {
    assert.equal(unpack(reader, frame, data.length - 1), null);
    assert.equal(unpack(reader, text(100), data.length), null);
    assert.equal(unpack(reader, frame, data.length + 1), null);
    assert.equal(unpack(reader, frame.subarray(0, -1), data.length), null);
    assert.ok(data.equals(unpack(reader, frame, data.length)!));
  }
});
