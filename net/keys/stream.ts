/**
 * A TCP stream under a cluster key (cluster §32): the client's hello and the server's welcome prove
 * the key and exchange nonces, then everything travels in records (records.ts). Both are shaped as
 * greetings, so that a server without keys refuses the hello as it does any wrong greeting.
 *
 * Invariant: whatever is delivered came in an authentic record, or the keyring allows peers without
 * a key, or `distrust` is set. A hello that is replayed gets a welcome, and no further.
 */

import { Buffer } from "node:buffer";
import { EACCES, EINVAL, EPROTO } from "../../format/errno.ts";
import { CMD_GREETING } from "../../format/wire.ts";
import type { Ipv4Addr, Random, Stream } from "../../fs/io/env.ts";
import { FsError } from "../../fs/io/errors.ts";
import { encodeFrame } from "../frame.ts";
import {
  addrBytes,
  type ClusterKey,
  isTagOf,
  type Keyring,
  newNonce,
  NONCE_BYTES,
  sumFor,
  TAG_BYTES,
  tagOf,
} from "./keyring.ts";
import { joined, Records } from "./records.ts";

const MAGIC = Buffer.from("ScoutFS key v1\0\0");
const PROOF_BYTES = NONCE_BYTES + TAG_BYTES;

/** All of a hello or welcome but the nonce and the tag at its end. */
const headOf = (response: boolean): Uint8Array =>
  encodeFrame(1, 1, CMD_GREETING, response, 0, joined(MAGIC, new Uint8Array(PROOF_BYTES)))
    .subarray(0, -PROOF_BYTES);
const HELLO = headOf(false), WELCOME = headOf(true);
const REFUSAL = encodeFrame(1, 1, CMD_GREETING, true, EINVAL, null);
const OPENING_BYTES = HELLO.length + PROOF_BYTES;

const mayBe = (head: Uint8Array, bytes: Uint8Array): boolean =>
  head.every((byte, i) => i >= bytes.length || bytes[i] === byte);

function partsOf(opening: Uint8Array): { nonce: Uint8Array; tag: Uint8Array; rest: Uint8Array } {
  return {
    nonce: opening.subarray(HELLO.length, HELLO.length + NONCE_BYTES),
    tag: opening.subarray(HELLO.length + NONCE_BYTES, OPENING_BYTES),
    rest: opening.subarray(OPENING_BYTES),
  };
}

export class KeyedStream implements Stream {
  onData: (bytes: Uint8Array) => void = () => {};
  onClose: (why: string) => void = () => {};
  readonly peer: Ipv4Addr;
  distrust: string | undefined;
  /** Undefined until the opening has told. */
  key: ClusterKey | undefined;
  readonly #inner: Stream;
  #receive = this.#deliver.bind(this);
  #outgoing: Records | null = null;
  /** Why we closed it; null while we have not. */
  #why: string | null = null;
  readonly #transmit = (record: Uint8Array): void => this.#inner.send(record);

  /** One of `accept`, `goWithoutKey` and `sayHello` is to follow at once. */
  constructor(inner: Stream, onEnd: () => void) {
    this.#inner = inner;
    this.peer = inner.peer;
    this.distrust = inner.distrust;
    inner.onData = (bytes) => this.#receive(bytes);
    inner.onClose = (why) => {
      onEnd();
      this.onClose(this.#why ?? why);
    };
  }

  send(bytes: Uint8Array): void {
    if (this.#outgoing === null) this.#inner.send(bytes);
    else this.#outgoing.seal(bytes, this.#transmit);
  }

  close(why = "closed"): void {
    this.#why ??= why;
    this.#inner.close();
  }

  goWithoutKey(): void {
    this.key = null;
    this.#receive = this.#deliver.bind(this);
  }

  /** The server's side, which listens at `server`. */
  accept(
    keyring: Keyring,
    random: Random,
    server: Ipv4Addr,
    onRefusal: (why: string) => void,
  ): void {
    this.#awaitOpening(HELLO, (opening) => {
      const { nonce, tag, rest } = partsOf(opening), isHello = mayBe(HELLO, opening);
      const key = isHello ? keyring.find(tag, "hello", nonce) : undefined;
      const why = key !== undefined ? undefined : isHello ? keyring.wrongKey : keyring.withoutKey;
      if (why !== undefined) onRefusal(why);
      this.distrust ??= why;
      if (key === undefined || this.distrust !== undefined) {
        this.goWithoutKey();
        return this.#receive(opening);
      }
      const own = newNonce(random), session = [nonce, own, addrBytes(server)];
      this.send(joined(joined(WELCOME, own), tagOf(sumFor(key, "welcome", ...session))));
      this.#begin(key, sumFor(key, "to server", ...session), sumFor(key, "to client", ...session));
      this.#receive(rest);
    });
  }

  /** The client's side. Rejects with EACCES when the server refuses the key. */
  sayHello(key: string, random: Random): Promise<void> {
    const own = newNonce(random);
    this.send(joined(joined(HELLO, own), tagOf(sumFor(key, "hello", own))));
    return new Promise((resolve, reject) => {
      this.onClose = (why) => reject(new FsError(EPROTO, `no answer to the cluster key: ${why}`));
      this.#awaitOpening(WELCOME, (opening) => {
        const { nonce, tag, rest } = partsOf(opening), session = [own, nonce, addrBytes(this.peer)];
        if (mayBe(REFUSAL, opening)) reject(new FsError(EACCES, "the cluster key is refused"));
        // A server says nothing more before it is greeted.
        if (rest.length > 0 || !isTagOf(sumFor(key, "welcome", ...session), tag)) {
          return this.close("the server did not prove that it has the key");
        }
        this.#begin(
          key,
          sumFor(key, "to client", ...session),
          sumFor(key, "to server", ...session),
        );
        resolve();
      });
    });
  }

  /** Gathers what arrives until it is a whole opening with this head, or cannot become one. */
  #awaitOpening(head: Uint8Array, arrived: (opening: Uint8Array) => void): void {
    let opening = new Uint8Array(0);
    this.#receive = (bytes) => {
      opening = joined(opening, bytes).slice();
      if (opening.length < OPENING_BYTES && mayBe(head, opening)) return;
      this.#receive = () => {};
      arrived(opening);
    };
  }

  #begin(key: string, incoming: Uint8Array, outgoing: Uint8Array): void {
    const records = new Records(incoming), deliver = this.#deliver.bind(this);
    this.key = key;
    this.#outgoing = new Records(outgoing);
    this.#receive = (bytes) => {
      if (this.#why === null && !records.open(bytes, deliver)) {
        this.close("a message failed its authentication");
      }
    };
  }

  #deliver(bytes: Uint8Array): void {
    if (this.#why === null) this.onData(bytes);
  }
}
