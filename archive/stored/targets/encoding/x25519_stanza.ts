/**
 * Encrypts an object's file key for one recipient, as age's standard `X25519` stanza. keyring.ts
 * puts these stanzas into the header, together with our own.
 *
 * Age's library can create an `X25519` stanza too, but not in a header that also has ours. The
 * library takes an unknown stanza for a post-quantum one, and refuses to mix the two kinds unless
 * each of its recipients also returns a classic stanza.
 *
 * Invariant: each stanza uses a new ephemeral key, so the constant nonce is never reused with a key.
 */

import { Buffer } from "node:buffer";
import { hkdfSync, randomBytes } from "node:crypto";
import { base64nopad } from "@scure/base";
import { Stanza } from "age-encryption";
import { keyBytes, PUBLIC_PREFIX } from "../../../base/policy/age_keys.ts";
import { hostCipher, TAG_BYTES } from "./cipher.ts";
import { AgeIdentity } from "./key_file.ts";

const LABEL = "age-encryption.org/v1/X25519";
const KEY_BYTES = 32;
const ZERO_NONCE = new Uint8Array(12);

export function x25519Stanza(recipient: string, fileKey: Uint8Array): Stanza {
  const ephemeral = new AgeIdentity(randomBytes(KEY_BYTES));
  const share = keyBytes(ephemeral.publicKey, PUBLIC_PREFIX)!;
  const salt = Buffer.concat([share, keyBytes(recipient, PUBLIC_PREFIX)!]);
  const wrapKey = hkdfSync("sha256", ephemeral.sharedWith(recipient), salt, LABEL, KEY_BYTES);
  const body = new Uint8Array(fileKey.length + TAG_BYTES);
  hostCipher().seal(new Uint8Array(wrapKey), ZERO_NONCE, fileKey, body);
  return new Stanza(["X25519", base64nopad.encode(share)], body);
}
