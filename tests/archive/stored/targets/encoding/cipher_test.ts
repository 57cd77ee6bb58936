/** OpenSSL's cipher and the runtime's, each against the other. */

import assert from "node:assert/strict";
import { randomBytes } from "node:crypto";
import {
  loadOpenSslCipher,
  runtimeCipher,
  TAG_BYTES,
} from "../../../../../archive/stored/targets/encoding/cipher.ts";

Deno.test("both ciphers give the same bytes, and refuse a changed text, tag, nonce or key", () => {
  const ciphers = [loadOpenSslCipher()!, runtimeCipher];
  for (const length of [0, 1, 15, 63, 64, 65, 4097, 0, 65536]) {
    const [key, nonce, data] = [32, 12, length].map((n) => new Uint8Array(randomBytes(n)));
    const [sealed, other] = ciphers.map((cipher) => {
      const around = new Uint8Array(length + TAG_BYTES + 2).fill(7),
        sealed = around.subarray(1, -1);
      cipher.seal(key, nonce, data, sealed);
      assert.deepEqual([around[0], around.at(-1)], [7, 7]);
      return sealed;
    });
    assert.deepEqual(sealed, other);
    for (const cipher of ciphers) {
      for (const [bytes, at] of [[sealed, 0], [sealed, length], [nonce, 11], [key, 0]] as const) {
        const opened = new Uint8Array(length);
        bytes[at] ^= 1;
        assert.equal(cipher.open(key, nonce, sealed, opened), false);
        bytes[at] ^= 1;
        assert.equal(cipher.open(key, nonce, sealed, opened.fill(0)), true);
        assert.deepEqual(opened, data);
      }
    }
  }
});
