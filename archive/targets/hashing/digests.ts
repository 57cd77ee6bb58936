/**
 * The hash functions of a real host.
 *
 * A fingerprint is a GMAC under a random key that never leaves the process. Whatever the difference
 * between two pieces of up to 4 GiB is, they get the same one with a probability below 2^-99. A CRC
 * promises less: it cannot tell apart blocks that end in their own CRC, as those of disk images do.
 */

import { Buffer } from "node:buffer";
import { type Digest, RuntimeDigest } from "../../base/hasher.ts";
import { ENCRYPT, GET_TAG, must, type OpenSsl, openSsl } from "../openssl.ts";

export const FINGERPRINT_KEY_BYTES = 16;
/** One serves for all, since nobody gets to see a fingerprint. */
const NONCE = new Uint8Array(12);

class OpenSslSha256 implements Digest {
  readonly #context: Deno.PointerValue;

  constructor(private readonly evp: OpenSsl) {
    this.#context = evp.EVP_MD_CTX_new();
    must(evp.EVP_DigestInit_ex(this.#context, evp.EVP_sha256(), null));
  }

  update(data: Uint8Array): void {
    must(this.evp.EVP_DigestUpdate(this.#context, data, BigInt(data.length)));
  }

  finish(): string {
    const sum = Buffer.alloc(32);
    must(this.evp.EVP_DigestFinal_ex(this.#context, sum, null));
    return sum.toString("hex");
  }

  [Symbol.dispose](): void {
    this.evp.EVP_MD_CTX_free(this.#context);
  }
}

/** AES-GCM with all data as associated data, and nothing to encrypt. */
class Gmac implements Digest {
  readonly #context: Deno.PointerValue;
  readonly #written = new Int32Array(1);

  constructor(private readonly evp: OpenSsl, key: Uint8Array) {
    this.#context = evp.EVP_CIPHER_CTX_new();
    must(evp.EVP_CipherInit_ex(this.#context, evp.EVP_aes_128_gcm(), null, key, NONCE, ENCRYPT));
  }

  update(data: Uint8Array): void {
    // An empty buffer can be a null pointer, which has another meaning.
    if (data.length === 0) return;
    must(this.evp.EVP_CipherUpdate(this.#context, null, this.#written, data, data.length));
  }

  finish(): string {
    const tag = Buffer.alloc(16);
    must(this.evp.EVP_CipherFinal_ex(this.#context, tag, this.#written));
    must(this.evp.EVP_CIPHER_CTX_ctrl(this.#context, GET_TAG, tag.length, tag));
    return tag.toString("hex");
  }

  [Symbol.dispose](): void {
    this.evp.EVP_CIPHER_CTX_free(this.#context);
  }
}

let isUsable: boolean | undefined;

/** False if the host has no OpenSSL, or one whose configuration offers no SHA-256 or AES. */
export function hasOpenSslDigests(): boolean {
  if (isUsable !== undefined) return isUsable;
  const evp = openSsl();
  if (evp === null) return isUsable = false;
  const digest = evp.EVP_MD_CTX_new(), cipher = evp.EVP_CIPHER_CTX_new();
  isUsable = evp.EVP_DigestInit_ex(digest, evp.EVP_sha256(), null) === 1 &&
    evp.EVP_CipherInit_ex(cipher, evp.EVP_aes_128_gcm(), null, null, null, ENCRYPT) === 1;
  evp.EVP_MD_CTX_free(digest);
  evp.EVP_CIPHER_CTX_free(cipher);
  return isUsable;
}

export const beginSha256 = (): Digest =>
  hasOpenSslDigests() ? new OpenSslSha256(openSsl()!) : new RuntimeDigest();

/** Only if `hasOpenSslDigests`: the runtime's GMAC is slower than SHA-256. */
export const beginFingerprint = (key: Uint8Array): Digest => new Gmac(openSsl()!, key);
