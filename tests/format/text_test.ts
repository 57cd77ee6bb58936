/** Bytes that need not be UTF-8 as strings and back. */

import assert from "node:assert/strict";
import * as fc from "fast-check";
import { bytesOfText, jsonText, printable, textOfBytes } from "../../format/text.ts";

Deno.test("any bytes survive being text", async () => {
  const awkward = fc.constantFrom(0x00, 0x41, 0x80, 0xbf, 0xc0, 0xc3, 0xa9, 0xe2, 0xed, 0xf0, 0xff);
  await fc.assert(
    fc.property(fc.array(fc.oneof(awkward, fc.nat(255)), { maxLength: 40 }), (list) => {
      const bytes = Uint8Array.from(list);
      assert.deepEqual(bytesOfText(textOfBytes(bytes)), bytes);
    }),
  );
});

Deno.test("a byte is escaped exactly where the platform's decoder finds no character", () => {
  const lenient = new TextDecoder("utf-8", { ignoreBOM: true });
  const edges = [0x41, 0x7f, 0x80, 0x8f, 0x90, 0x9f, 0xa0, 0xbf, 0xc0];
  for (let lead = 0x80; lead < 0x100; lead++) {
    for (const second of edges) {
      for (const rest of [[], [0x80], [0x41], [0xbf, 0xbf], [0x80, 0x41]]) {
        const bytes = Uint8Array.of(0xff, lead, second, ...rest), text = textOfBytes(bytes);
        const characters = (s: string) => s.toWellFormed().replaceAll("\ufffd", "");
        assert.equal(characters(text), characters(lenient.decode(bytes)));
        assert.deepEqual(bytesOfText(text), bytes);
      }
    }
  }
  assert.equal(textOfBytes(Uint8Array.of(0xef, 0xbf, 0xbd, 0xff)), "\ufffd\udcff");
  assert.deepEqual(bytesOfText("\ud800a\udc41"), new TextEncoder().encode("\ufffda\ufffd"));
});

Deno.test("binary bytes cost no call of the decoder each", () => {
  const bytes = crypto.getRandomValues(new Uint8Array(60_000)), { prototype } = TextDecoder;
  const { decode } = prototype;
  let calls = 0;
  prototype.decode = function (...args) {
    calls++;
    return decode.apply(this, args);
  };
  try {
    assert.deepEqual(bytesOfText(textOfBytes(bytes)), bytes);
  } finally {
    prototype.decode = decode;
  }
  assert.equal(calls, 1);
});

Deno.test("UTF-8 is ordinary text, also a byte order mark and characters beyond 16 bits", () => {
  for (const text of ["", "é", "\ufeffx", "a😀b"]) {
    assert.equal(textOfBytes(new TextEncoder().encode(text)), text);
    assert.deepEqual(bytesOfText(text), new TextEncoder().encode(text));
  }
  assert.equal(textOfBytes(Uint8Array.of(0xc3, 0xa9, 0xff, 0x41)), "é\udcffA");
});

Deno.test("text of users is one harmless line, and valid JSON", () => {
  assert.equal(printable("a\nb\x1b[2J\tc\\d é\x9b"), "a\\nb\\x1b[2J\\tc\\d é\\x9b");
  assert.deepEqual(jsonText("path", "é"), { path: "é" });
  assert.deepEqual(jsonText("path", "a\udcff"), { path: "a\ufffd", path_hex: "61ff" });
});
