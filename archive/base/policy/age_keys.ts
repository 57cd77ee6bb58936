/** Decodes the text form of the X25519 keys that the encryption tool `age` uses. */

import { bech32 } from "@scure/base";

export const PUBLIC_PREFIX = "age";
export const KEY_BYTES = 32;
/** The mode bits that no file of secret keys may have: read or write for others, write for its group. */
export const TOO_OPEN = 0o026;

/** Returns the key's bytes, or null unless `text` is a key with `prefix` and a valid checksum. */
export function keyBytes(text: string, prefix: string): Uint8Array | null {
  const decoded = text.startsWith(`${prefix}1`) ? bech32.decodeUnsafe(text) : undefined;
  if (decoded?.prefix !== prefix.toLowerCase()) return null;
  const bytes = bech32.fromWordsUnsafe(decoded.words);
  return bytes?.length === KEY_BYTES ? bytes : null;
}

export const isPublicKey = (text: string): boolean => keyBytes(text, PUBLIC_PREFIX) !== null;
