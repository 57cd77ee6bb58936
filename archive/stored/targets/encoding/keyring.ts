/**
 * Creates and verifies the headers of encrypted objects, using age's library.
 *
 * Anybody who knows a public key can create an age file, so age alone does not prove who wrote an
 * object. Each header therefore has an extra stanza (an entry of the header), which age ignores.
 * The stanza holds an HMAC for each recipient. The HMAC's key is derived by X25519 from the
 * writer's key and that recipient's key. Any recipient, such as a spare key that is kept in a safe,
 * can therefore verify the header (docs/spec/archive-format.md).
 *
 * Invariants:
 * - A header is accepted only if a trusted writer created it, and did so for an object with this
 *   name (`key`) and size.
 * - A missing secret key is never reported as damage. The object may be intact, and must not be
 *   marked as bad or removed.
 */

import { Buffer } from "node:buffer";
import { createHmac, hkdfSync, timingSafeEqual } from "node:crypto";
import { Decrypter, Encrypter, Stanza } from "age-encryption";
import {
  DamageError,
  NotUnderstoodError,
  SettingError,
  TargetError,
} from "../../../base/errors.ts";
import { isPublicKey } from "../../../base/policy/age_keys.ts";
import type { EncodingSettings } from "../../../base/policy/schema.ts";
import { type AgeIdentity, readIdentities } from "./key_file.ts";
import { x25519Stanza } from "./x25519_stanza.ts";

const STANZA = "scoutfs/v1";
const MAC_BYTES = 32;
/**
 * The bytes that the library appends to the header when it encrypts an empty file: a nonce and a
 * tag.
 */
const EMPTY_PAYLOAD_BYTES = 32;

/** The fields of our `scoutfs/v1` stanza. */
interface StanzaFields {
  readonly writer: string;
  /** The size of the decrypted payload. */
  readonly size: number;
  /** `zstd` or `none`. */
  readonly compression: string;
  readonly recipients: readonly string[];
}

const argumentsOf = ({ writer, size, compression, recipients }: StanzaFields): string[] =>
  [STANZA, writer, `${size}`, compression].concat(recipients);

function originIn({ args, body }: Stanza): StanzaFields | null {
  const [, writer, size, compression, ...recipients] = args;
  const isSound = recipients.length > 0 && [writer, ...recipients].every(isPublicKey) &&
    /^(0|[1-9]\d{0,14})$/.test(size) && body.length === recipients.length * MAC_BYTES;
  return isSound ? { writer, size: Number(size), compression, recipients } : null;
}

/**
 * Computes the HMAC for one recipient. `shared` is the secret that the writer and `recipient`
 * share.
 */
function macOf(
  shared: Uint8Array,
  recipient: string,
  { origin, key, fileKey }: { origin: StanzaFields; key: string; fileKey: Uint8Array },
): Uint8Array {
  const macKey = hkdfSync("sha256", shared, `${origin.writer} ${recipient}`, STANZA, MAC_BYTES);
  return createHmac("sha256", new Uint8Array(macKey)).update(fileKey)
    .update(`${argumentsOf(origin).join(" ")}\n${key}`).digest();
}

export class Keyring {
  /** The public keys that new objects are encrypted for. The first is the writer's. */
  readonly recipients: readonly string[];
  readonly #compression: string;

  private constructor(
    private readonly target: string,
    private readonly settings: EncodingSettings,
    private readonly identities: readonly AgeIdentity[],
  ) {
    this.recipients = [...new Set([identities[0].publicKey, ...settings.recipients ?? []])];
    this.#compression = settings.compress ?? "none";
  }

  static async load(target: string, settings: EncodingSettings): Promise<Keyring> {
    return new Keyring(target, settings, await readIdentities(target, settings.encrypt!));
  }

  async makeHeader(key: string, size: number) {
    const { recipients } = this, [writer] = this.identities, encrypter = new Encrypter();
    const origin = { writer: writer.publicKey, size, compression: this.#compression, recipients };
    let fileKey!: Uint8Array;
    encrypter.addRecipient({
      wrapFileKey(drawn) {
        fileKey = drawn;
        const macs = recipients.map((r) =>
          macOf(writer.sharedWith(r), r, { origin, key, fileKey })
        );
        const ours = new Stanza(argumentsOf(origin), Buffer.concat(macs));
        return [...recipients.map((r) => x25519Stanza(r, fileKey)), ours];
      },
    });
    const header = (await encrypter.encrypt("")).subarray(0, -EMPTY_PAYLOAD_BYTES);
    return { header, fileKey };
  }

  async openHeader(
    key: string,
    header: Uint8Array,
  ): Promise<StanzaFields & { fileKey: Uint8Array }> {
    const { stanzas, fileKey } = await this.#decrypt(header);
    const stanza = stanzas.find(({ args }) => args[0] === STANZA);
    const origin = stanza === undefined ? null : originIn(stanza);
    if (origin === null) {
      throw new DamageError("its encryption header is damaged, or was not made by this archive");
    }
    const identity = this.#identityAmong(key, origin.recipients);
    if (fileKey === null || !isGenuine(identity, stanza!.body, { origin, key, fileKey })) {
      throw new DamageError("its encryption header was changed, or belongs to another object");
    }
    this.#requireExpected(key, origin);
    return { ...origin, fileKey };
  }

  /** Throws unless objects for these recipients can be read. The first recipient wrote them. */
  requireReadable(recipients: readonly string[]): void {
    const what = "a part of it";
    this.#identityAmong(what, recipients);
    this.#requireExpected(what, { writer: recipients[0], compression: this.#compression });
  }

  #identityAmong(what: string, recipients: readonly string[]): AgeIdentity {
    const identity = this.identities.find(({ publicKey }) => recipients.includes(publicKey));
    if (identity !== undefined) return identity;
    const lacking = `${this.settings.encrypt} has no such key: add it to that file. ` +
      "If it is lost for good, stage the files that have no other copy, point the target to an " +
      `empty place, and run \`scoutfs archive init --replace ${this.target}\``;
    throw this.#refusal(`${what} is encrypted for ${recipients.join(" and ")}; ${lacking}`);
  }

  #requireExpected(
    key: string,
    { writer, compression }: Pick<StanzaFields, "writer" | "compression">,
  ): void {
    const { identities, settings: { writers = [] } } = this;
    if (!writers.includes(writer) && !identities.some(({ publicKey }) => publicKey === writer)) {
      const advice = "if that key was yours, add it to `writers`; if not, the object is forged";
      const why = `${key} was written with the key ${writer}: ${advice}`;
      throw new SettingError(this.target, why, { writer });
    }
    if (compression === this.#compression) return;
    if (compression !== "none" && compression !== "zstd") {
      const what = `${key} has the compression ${compression}: it needs a newer scoutfs`;
      throw new NotUnderstoodError(`target ${this.target}: ${what}`);
    }
    const was = compression === "none" ? "without `compress`" : 'with compress = "zstd"';
    const advice = "to convert a target, drain it onto a new one";
    const why = `it was begun ${was}: configure it so again; ${advice}`;
    throw compression === "none"
      ? this.#refusal(why)
      : new SettingError(this.target, why, "compression");
  }

  /**
   * Returns the header's stanzas and file key. The file key is null if none of our identities can
   * decrypt it, or if the header is damaged.
   */
  async #decrypt(header: Uint8Array) {
    const decrypter = new Decrypter(), stanzas: Stanza[] = [];
    decrypter.addIdentity({ unwrapFileKey: (all) => (stanzas.push(...all), null) });
    for (const { text } of this.identities) decrypter.addIdentity(text);
    return { fileKey: await decrypter.decryptHeader(header).catch(() => null), stanzas };
  }

  #refusal(why: string): TargetError {
    return new TargetError(this.target, "foreign", why);
  }
}

function isGenuine(
  identity: AgeIdentity,
  macs: Uint8Array,
  of: Parameters<typeof macOf>[2],
): boolean {
  const at = of.origin.recipients.indexOf(identity.publicKey) * MAC_BYTES;
  let shared: Uint8Array;
  try {
    shared = identity.sharedWith(of.origin.writer);
  } catch {
    // X25519 has refused the writer's key, because it is a point of low order. No real key is such
    // a point, so the header is forged or damaged.
    return false;
  }
  return timingSafeEqual(macOf(shared, identity.publicKey, of), macs.subarray(at, at + MAC_BYTES));
}
