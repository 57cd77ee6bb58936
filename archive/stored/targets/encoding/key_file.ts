/**
 * Reads the secret keys of an encrypted target from a key file in the format of `age-keygen`, for
 * keyring.ts.
 *
 * Invariant: no message contains any of the file's text.
 */

import { Buffer } from "node:buffer";
import { createPrivateKey, createPublicKey, diffieHellman, type KeyObject } from "node:crypto";
import { bech32 } from "@scure/base";
import { ENOENT } from "../../../../format/errno.ts";
import { TargetError } from "../../../base/errors.ts";
import { decodeText } from "../../../base/policy/document.ts";
import { keyBytes, PUBLIC_PREFIX, TOO_OPEN } from "../../../base/policy/age_keys.ts";
import { errnoOfCall, reasonOfCall } from "../disk_file.ts";

const SECRET_PREFIX = "AGE-SECRET-KEY-";
/**
 * The DER prefixes that precede the 32 bytes of an X25519 key in the formats that the runtime
 * accepts (RFC 8410).
 */
const PKCS8 = Buffer.from("302e020100300506032b656e04220420", "hex");
const SPKI = Buffer.from("302a300506032b656e032100", "hex");
const MOST_FILE_BYTES = 1 << 20;

export class AgeIdentity {
  /** The secret key as a line of a key file. */
  readonly text: string;
  readonly publicKey: string;
  readonly #secret: KeyObject;

  constructor(bytes: Uint8Array) {
    this.text = bech32.encodeFromBytes(SECRET_PREFIX, bytes).toUpperCase();
    const key = Buffer.concat([PKCS8, bytes]);
    this.#secret = createPrivateKey({ key, format: "der", type: "pkcs8" });
    const spki = createPublicKey(this.#secret).export({ format: "der", type: "spki" });
    this.publicKey = bech32.encodeFromBytes(PUBLIC_PREFIX, spki.subarray(SPKI.length));
  }

  /**
   * Returns the X25519 shared secret, which only this identity and the owner of `publicKey` can
   * compute.
   */
  sharedWith(publicKey: string): Uint8Array {
    const key = Buffer.concat([SPKI, keyBytes(publicKey, PUBLIC_PREFIX)!]);
    return diffieHellman({
      privateKey: this.#secret,
      publicKey: createPublicKey({ key, format: "der", type: "spki" }),
    });
  }
}

/** Returns the keys in the order of the file. Throws if the file has none. */
export async function readIdentities(target: string, path: string): Promise<AgeIdentity[]> {
  const fail = (why: string): never => {
    throw new TargetError(target, "foreign", `key file ${path}: ${why}`);
  };
  const failed = (e: unknown): never => {
    const advice = "put your copy of it there; for a new target, `age-keygen -o FILE` makes one";
    return fail(errnoOfCall(e) === ENOENT ? `${reasonOfCall(e)}: ${advice}` : reasonOfCall(e));
  };
  const { isFile, size, mode } = await Deno.stat(path).catch(failed);
  if (!isFile || size > MOST_FILE_BYTES) {
    fail(`expected a small file from \`age-keygen\`, of at most ${MOST_FILE_BYTES >> 20} MiB`);
  }
  if ((mode! & TOO_OPEN) !== 0) fail("other users can read or change it: run `chmod 600` on it");
  const lines = decodeText(await Deno.readFile(path).catch(failed)).split("\n");
  const identities = lines.map((line) => line.trim()).flatMap((line, i) => {
    if (line === "" || line.startsWith("#")) return [];
    const bytes = keyBytes(line, SECRET_PREFIX) ??
      fail(`line ${i + 1} is not a secret X25519 key of \`age-keygen\` (${SECRET_PREFIX}1…)`);
    return [new AgeIdentity(bytes)];
  });
  return identities.length > 0 ? identities : fail("it has no key");
}
