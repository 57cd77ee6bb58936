/**
 * An archive that the first version wrote, which every later one must restore: two eras, points with
 * and without a census, and a pack after the last point. Never write `format1.json.gz` anew; a new
 * format gets a file of its own.
 */

import assert from "node:assert/strict";
import { Buffer } from "node:buffer";
import { gunzipSync } from "node:zlib";
import { Scene } from "./scene.ts";

interface Stored {
  /** One character for each byte. */
  readonly objects: [key: string, bytes: string][];
  /** What the volume held at those times, and at the end. */
  readonly states: { at: number; listing: string[] }[];
  readonly texts: Record<string, string>;
}

Deno.test("an archive of format 1 is restored", async () => {
  const file = await Deno.readFile(new URL("./format1.json.gz", import.meta.url));
  const { objects, states, texts }: Stored = JSON.parse(gunzipSync(file).toString());
  const s = new Scene(["a"], 2);
  for (const [key, bytes] of objects) {
    s.places.a.objects.set(key, new Uint8Array(Buffer.from(bytes, "latin1")));
  }
  assert.deepEqual([await s.restore(), await s.texts()], [[], texts]);
  for (const { at, listing } of states) {
    s.lose();
    assert.deepEqual([await s.restore({ all: true, at }), await s.listing()], [[], listing]);
  }
});
