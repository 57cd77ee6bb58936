/**
 * ChaCha20-Poly1305 without associated data, for age.ts. The system's OpenSSL is preferred, because
 * it works in the caller's buffers and takes a third of the time. Hosts without OpenSSL use the
 * runtime's cipher.
 */

import { createCipheriv, createDecipheriv } from "node:crypto";
import { assert } from "../../../../fs/io/errors.ts";
import { DECRYPT, ENCRYPT, GET_TAG, must, openSsl, SET_TAG } from "../openssl.ts";

export const TAG_BYTES = 16;

export interface Cipher {
  /** Encrypts `data` into `sealed`, whose length must be that of `data` plus a tag. */
  seal(key: Uint8Array, nonce: Uint8Array, data: Uint8Array, sealed: Uint8Array): void;
  /**
   * Decrypts `sealed` into `data`, whose length must be that of `sealed` less a tag. Returns false
   * if the tag is wrong, and `data` must then not be used.
   */
  open(key: Uint8Array, nonce: Uint8Array, sealed: Uint8Array, data: Uint8Array): boolean;
}

const NAME = "chacha20-poly1305", OPTIONS = { authTagLength: TAG_BYTES };

export const runtimeCipher: Cipher = {
  seal(key, nonce, data, sealed) {
    const cipher = createCipheriv(NAME, key, nonce, OPTIONS);
    sealed.set(cipher.update(data));
    cipher.final();
    sealed.set(cipher.getAuthTag(), data.length);
  },
  open(key, nonce, sealed, data) {
    const decipher = createDecipheriv(NAME, key, nonce, OPTIONS);
    decipher.setAuthTag(sealed.subarray(-TAG_BYTES));
    data.set(decipher.update(sealed.subarray(0, -TAG_BYTES)));
    try {
      decipher.final();
      return true;
    } catch {
      return false;
    }
  },
};

/**
 * Returns null if the host has no OpenSSL, or if OpenSSL refuses this cipher, as it does in FIPS
 * mode.
 */
export function loadOpenSslCipher(): Cipher | null {
  const evp = openSsl();
  if (evp === null) return null;
  const context = evp.EVP_CIPHER_CTX_new(), written = new Int32Array(1);
  const kind = evp.EVP_chacha20_poly1305();
  if (evp.EVP_CipherInit_ex(context, kind, null, null, null, ENCRYPT) !== 1) return null;
  const begin = (key: Uint8Array, nonce: Uint8Array, direction: number) =>
    must(evp.EVP_CipherInit_ex(context, null, null, key, nonce, direction));
  const transform = (from: Uint8Array, to: Uint8Array, length: number) => {
    // Skip an empty buffer. It may be passed as a null pointer, which has a special meaning to
    // OpenSSL.
    if (length === 0) return;
    must(evp.EVP_CipherUpdate(context, to, written, from, length));
    assert(written[0] === length, "OpenSSL's cipher has held data back");
  };
  const tag = new Uint8Array(TAG_BYTES);
  return {
    seal(key, nonce, data, sealed) {
      assert(sealed.length === data.length + TAG_BYTES, "a sealed chunk has the wrong length");
      begin(key, nonce, ENCRYPT);
      transform(data, sealed, data.length);
      must(evp.EVP_CipherFinal_ex(context, tag, written));
      must(evp.EVP_CIPHER_CTX_ctrl(context, GET_TAG, TAG_BYTES, tag));
      sealed.set(tag, data.length);
    },
    open(key, nonce, sealed, data) {
      assert(sealed.length === data.length + TAG_BYTES, "a sealed chunk has the wrong length");
      begin(key, nonce, DECRYPT);
      tag.set(sealed.subarray(data.length));
      must(evp.EVP_CIPHER_CTX_ctrl(context, SET_TAG, TAG_BYTES, tag));
      transform(sealed, data, data.length);
      return evp.EVP_CipherFinal_ex(context, tag, written) === 1;
    },
  };
}

let chosen: Cipher | undefined;

export const hostCipher = (): Cipher => chosen ??= loadOpenSslCipher() ?? runtimeCipher;
