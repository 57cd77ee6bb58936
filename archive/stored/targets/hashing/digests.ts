/**
 * SHA-256 and fingerprints (base/hasher.ts) for a real host, computed by OpenSSL where it is
 * available.
 *
 * A fingerprint is a GMAC under a random key that never leaves the process. Two different pieces of
 * up to 4 GiB get the same fingerprint with a probability below 2^-99, however they differ. A CRC
 * would be weaker. Disk images contain blocks that end in their own CRC, and replacing one such
 * block with another leaves the CRC of the whole data unchanged.
 */

import { Buffer } from "node:buffer";
import { type Digest, linkDigest, RuntimeDigest } from "../../../base/hasher.ts";
import {
  type ChainLink,
  type Midstate,
  PortableSha256,
  type ResumableSha256,
  stateOfWords,
  wordsOfState,
} from "../../../base/sha256_chain.ts";
import { ENCRYPT, GET_TAG, must, type OpenSsl, openSsl } from "../openssl.ts";

export const FINGERPRINT_KEY_BYTES = 16;
/** All fingerprints share one nonce, which is safe because no fingerprint leaves the process. */
const NONCE = new Uint8Array(12);

/**
 * The layout of OpenSSL's public `SHA256_CTX`, in 32-bit words. It begins with the state, followed
 * by the low and the high half of the bit count.
 */
const STATE_WORDS = 8, CONTEXT_WORDS = 28;

/** Reused output buffers. Passing a new small buffer to C takes as long as hashing a kilobyte. */
const CHECKSUM = Buffer.alloc(32), TAG = Buffer.alloc(16), WRITTEN = new Int32Array(1);

/**
 * Returns memory for a `SHA256_CTX`. It comes from the runtime's pool of buffers, because passing a
 * new small buffer to C is slow.
 */
function newContext(): Uint32Array {
  const { buffer, byteOffset } = Buffer.allocUnsafe(4 * CONTEXT_WORDS);
  return new Uint32Array(buffer, byteOffset, CONTEXT_WORDS);
}

class OpenSslSha256 implements ResumableSha256 {
  readonly #context = newContext();

  constructor(private readonly ssl: OpenSsl, from: Midstate | null) {
    must(ssl.SHA256_Init!(this.#context));
    if (from === null) return;
    const bits = 8 * from.bytes;
    this.#context.set([...wordsOfState(from.state), bits % 2 ** 32, Math.floor(bits / 2 ** 32)]);
  }

  update(data: Uint8Array): void {
    must(this.ssl.SHA256_Update!(this.#context, data, BigInt(data.length)));
  }

  state(): string {
    return stateOfWords(this.#context.subarray(0, STATE_WORDS));
  }

  finish(): string {
    must(this.ssl.SHA256_Final!(CHECKSUM, this.#context));
    return CHECKSUM.toString("hex");
  }
}

/** AES-GCM with all data as associated data, and nothing to encrypt. */
class Gmac implements Digest {
  readonly #context: Deno.PointerValue;

  constructor(private readonly evp: OpenSsl, key: Uint8Array) {
    this.#context = evp.EVP_CIPHER_CTX_new();
    must(evp.EVP_CipherInit_ex(this.#context, evp.EVP_aes_128_gcm(), null, key, NONCE, ENCRYPT));
  }

  update(data: Uint8Array): void {
    // Skip an empty buffer. It may be passed as a null pointer, which has a special meaning to
    // OpenSSL.
    if (data.length === 0) return;
    must(this.evp.EVP_CipherUpdate(this.#context, null, WRITTEN, data, data.length));
  }

  finish(): string {
    must(this.evp.EVP_CipherFinal_ex(this.#context, TAG, WRITTEN));
    must(this.evp.EVP_CIPHER_CTX_ctrl(this.#context, GET_TAG, TAG.length, TAG));
    return TAG.toString("hex");
  }

  [Symbol.dispose](): void {
    this.evp.EVP_CIPHER_CTX_free(this.#context);
  }
}

let isUsable: boolean | undefined;

/** Returns false if the host has no OpenSSL, or if OpenSSL's configuration offers no AES. */
export function hasFingerprints(): boolean {
  if (isUsable !== undefined) return isUsable;
  const evp = openSsl();
  if (evp === null) return isUsable = false;
  const cipher = evp.EVP_CIPHER_CTX_new();
  isUsable = evp.EVP_CipherInit_ex(cipher, evp.EVP_aes_128_gcm(), null, null, null, ENCRYPT) === 1;
  evp.EVP_CIPHER_CTX_free(cipher);
  return isUsable;
}

export function resumeSha256(from: Midstate | null): ResumableSha256 {
  const ssl = openSsl();
  return ssl?.SHA256_Init ? new OpenSslSha256(ssl, from) : new PortableSha256(from);
}

export function beginSha256(link?: ChainLink): Digest {
  if (link === undefined && !openSsl()?.SHA256_Init) return new RuntimeDigest();
  return linkDigest(resumeSha256, link ?? { from: null, isLast: true });
}

/**
 * Begins a fingerprint. Call this only if `hasFingerprints()` is true. There is no fallback for
 * hosts without OpenSSL, because the runtime's GMAC is slower than SHA-256.
 */
export const beginFingerprint = (key: Uint8Array): Digest => new Gmac(openSsl()!, key);
