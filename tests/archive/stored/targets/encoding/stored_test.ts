/**
 * Encoded objects as they were first stored, which every later version must read. The file has a test
 * key, and for each encoding a small archive and an object of several blocks. It is never made again.
 */

import assert from "node:assert/strict";
import { Buffer } from "node:buffer";
import { gunzipSync } from "node:zlib";
import { sha256Of } from "../../../../../archive/stored/pack/manifest.ts";
import type { EncodingSettings } from "../../../../../archive/base/policy/schema.ts";
import { Scene } from "../../../transfer/restore/scene.ts";
import { configure, keyFile, readAll } from "./fixtures.ts";

interface Sample {
  readonly isEncrypted: boolean;
  readonly isCompressed: boolean;
  readonly objects: Record<string, string>;
  readonly texts: Record<string, string>;
  readonly large: { readonly size: number; readonly sha256: string };
}

const stored: { key: string; safe: string; writer: string; samples: Sample[] } = JSON.parse(
  `${gunzipSync(Deno.readFileSync(new URL("stored.json.gz", import.meta.url)))}`,
);

for (const { isEncrypted, isCompressed, objects, texts, large } of stored.samples) {
  const keys = isEncrypted
    ? [
      { encrypt: keyFile(stored.key) },
      { encrypt: keyFile(stored.safe), writers: [stored.writer] },
    ]
    : [{}];
  Deno.test(`a stored archive, encrypted: ${isEncrypted}, compressed: ${isCompressed}`, async () => {
    for (const key of keys) {
      const a: EncodingSettings = { ...key, ...isCompressed && { compress: "zstd" } };
      const scene = configure(new Scene(), { a }), place = scene.places.a;
      for (const [key, bytes] of Object.entries(objects)) {
        place.objects.set(key, new Uint8Array(Buffer.from(bytes, "base64")));
      }
      assert.deepEqual(await scene.restore(), []);
      assert.deepEqual(await scene.texts(), texts);
      assert.equal(
        sha256Of(await readAll(scene.env().targets.get("a")!, "packs/large")),
        large.sha256,
      );
      place.aged.add("packs/large");
      assert.equal(await scene.env().targets.get("a")!.sizeOf("packs/large"), large.size);
    }
  });
}
