/**
 * Changed bytes in encoded objects give a DamageError or the right bytes, never others.
 * `SCOUTFS_FUZZ_ENCODING=N` tries N cases of each kind.
 */

import assert from "node:assert/strict";
import { Buffer } from "node:buffer";
import { crc32 } from "node:zlib";
import { DamageError } from "../../../../../archive/base/errors.ts";
import { sourceOf } from "../../../../../archive/base/target.ts";
import { Site } from "../../../model/site.ts";
import { ENCODINGS, halfRandom, KEY, keyFile, MIB, readAll, targetOf } from "./fixtures.ts";

const CASES = Number(Deno.env.get("SCOUTFS_FUZZ_ENCODING") ?? 150);
const PACK = "packs/00/a.tar";
const WORDS = [
  "\n",
  " ",
  "-> ",
  "--- ",
  "scoutfs/v1",
  "X25519",
  "9".repeat(30),
  "\xff\xff\xff\xff",
];

function mutated({ random }: Site, bytes: Uint8Array): Buffer {
  const below = (n: number) => random.u32() % n;
  // Most of what is parsed lies at the beginning.
  const at = below(Math.min(bytes.length, [50, 500, 500, Infinity][below(4)]));
  const [before, after] = [bytes.subarray(0, at), bytes.subarray(at)], span = 1 + below(80);
  const word = Buffer.from(WORDS[below(WORDS.length)], "latin1");
  const choices = [
    [before, Uint8Array.of(after[0] ^ 1 << below(8)), after.subarray(1)],
    [before],
    [before, after.subarray(span)],
    [before, after.subarray(0, span), after],
    [before, word, after],
    [before, word, after.subarray(word.length)],
  ];
  return Buffer.concat(choices[below(choices.length)]);
}

for (const [encoding, settings] of Object.entries(ENCODINGS)) {
  Deno.test(`${encoding}: ${CASES} changed objects`, async () => {
    const site = new Site(), { objects } = site.places.a, target = targetOf(site, settings);
    const plain = Buffer.concat([Buffer.alloc(MIB - 50_000), halfRandom(150_000)])
      .subarray(settings.compress ? 0 : MIB - 50_000);
    await target.store(PACK, sourceOf(plain));
    const genuine = objects.get(PACK)!;
    let refused = 0;
    for (let i = 0; i < CASES; i++) {
      const bytes = mutated(site, genuine), offset = site.random.u32() % plain.length;
      // A table's checksum is no secret.
      if (!settings.encrypt && bytes.length >= 44 && i % 2 === 0) {
        bytes.writeUInt32LE(crc32(bytes.subarray(0, 40)), 40);
      }
      objects.set(PACK, bytes);
      const range = { offset, length: 70_000 }, part = plain.subarray(offset, offset + 70_000);
      const [whole, ranged, size] = await Promise.allSettled([
        readAll(target, PACK).then((read) => assert.ok(read.equals(plain))),
        // A wrong size can end a range early, which the checksums of packs then show.
        readAll(target, PACK, { range, uncached: true }).then((read) =>
          assert.ok(read.equals(settings.encrypt ? part : part.subarray(0, read.length)))
        ),
        target.sizeOf(PACK),
      ]);
      for (const result of [whole, ranged, size]) {
        if (result.status === "rejected" && !(result.reason instanceof DamageError)) {
          throw new Error(`case ${i}`, { cause: result.reason });
        }
      }
      if (whole.status === "rejected") refused++;
      else if (settings.encrypt) assert.ok(bytes.equals(genuine), `case ${i} went unnoticed`);
    }
    assert.ok(refused > 0.8 * CASES);
  });
}

Deno.test(`${CASES} changed key files`, async () => {
  const site = new Site(), genuine = Deno.readFileSync(KEY.file), encrypt = keyFile("");
  await targetOf(site, { encrypt: KEY.file }).store("a", sourceOf(Uint8Array.of(7)));
  for (let i = 0; i < CASES; i++) {
    Deno.writeFileSync(encrypt, mutated(site, genuine));
    await readAll(targetOf(site, { encrypt }), "a").then(
      (read) => assert.deepEqual([...read], [7]),
      (e) => assert.match(e.message, /^target a: key file \S+: (line \d+ is not|it has no key)/),
    );
  }
});
