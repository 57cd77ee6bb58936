/**
 * Wraps another target, and compresses or encrypts the objects that are stored there, or does both.
 * Keys are unchanged. Callers see the sizes and ranges of the decoded bytes.
 *
 * Invariants:
 * - An object that is not encoded as configured is never returned.
 * - A failure is reported as a `DamageError` only if the secret keys and the settings match the
 *   target.
 * - A read of a whole object, and any `uncached` read, uses no cached head or block.
 */

import { Buffer } from "node:buffer";
import { statSync } from "node:fs";
import { randomBytes } from "node:crypto";
import type { Range } from "../../../../fs/live/volume.ts";
import { Bytes } from "../../../base/bytes.ts";
import type { ArchiveEnv } from "../../../base/env.ts";
import {
  DamageError,
  isColdFailure,
  isTargetFailure,
  nullIfDamaged,
  rethrowIfFatal,
} from "../../../base/errors.ts";
import { checkedKey } from "../../../base/keys.ts";
import {
  type ByteSource,
  chunksOf,
  isAtHand,
  type Media,
  type ObjectLocks,
  type ReadCost,
  type ReadOptions,
  type RemovableTarget,
  sourceOf,
  type StoreBatch,
  type TargetKeys,
} from "../../../base/target.ts";
import type { EncodingSettings } from "../../../base/policy/schema.ts";
import { ageCodec, readAgeHead } from "./age.ts";
import { hostCipher, runtimeCipher } from "./cipher.ts";
import {
  type ByteChunks,
  type Codec,
  decodeObject,
  encodedSize,
  headBytes,
  type ObjectLayout,
  readLayouts,
} from "./codec.ts";
import type { Keyring } from "./keyring.ts";
import { firstLabel, LABELS, MARKER_KEY, markerBytes, requireBegunWith } from "./mismatch.ts";
import { rangeDecoder, type ReadRange, Recent } from "./ranges.ts";
import { isPack, noteFor, NOTES, notesOf, type SizeNote, storeOnce } from "./size_notes.ts";
import { zstdCodec } from "./zstd.ts";

/** The sizes of the caches. A head needs up to 100 KiB, and a block up to 1 MiB. */
const RECENT_HEADS = 128, RECENT_BLOCKS = 32;

/** The layouts of one object, one for each codec. */
interface EncodedHead {
  /** Identifies this object's blocks in the block cache. */
  readonly id: number;
  readonly layouts: readonly ObjectLayout[];
}

interface Options extends Pick<ArchiveEnv, "spool" | "monitor"> {
  /**
   * Whether to store size notes (size_notes.ts). They are not needed if packs can always be read at
   * once.
   */
  readonly notesSizes: boolean;
}

function keyFileVersion(path: string): string {
  try {
    const { ino, size, ctimeNs } = statSync(path, { bigint: true });
    return `${ino} ${size} ${ctimeNs}`;
  } catch {
    return "unreadable"; // `Keyring.load` will report the reason.
  }
}

export class EncodedTarget implements RemovableTarget {
  readonly name: string;
  readonly isCold: boolean;
  readonly readCost: ReadCost;
  readonly raw: RemovableTarget;
  readonly media?: Media;
  readonly ageKeys?: TargetKeys;
  readonly locks: ObjectLocks | undefined;
  readonly beginBatch?: () => StoreBatch;
  readonly #codecs: Codec[] = [];
  readonly #heads = new Recent<EncodedHead>(RECENT_HEADS);
  readonly #blocks = new Recent<Uint8Array>(RECENT_BLOCKS);
  #lastHeadId = 0;
  /** The keys that are known to open the first label. */
  #provenKeys: Keyring | undefined;
  #keyring: { keys: Keyring; version: string } | undefined;

  constructor(
    private readonly inner: RemovableTarget,
    private readonly settings: EncodingSettings,
    private readonly options: Options,
  ) {
    this.raw = inner;
    this.name = inner.name;
    this.isCold = inner.isCold;
    this.readCost = inner.readCost;
    this.locks = inner.locks;
    if (inner.media !== undefined) this.media = inner.media;
    if (inner.beginBatch !== undefined) this.beginBatch = () => this.#batch(inner.beginBatch!());
    if (settings.encrypt !== undefined) {
      this.#codecs.push(ageCodec(() => this.#keys()));
      this.ageKeys = {
        recipients: async () => (await this.#keys()).recipients,
        requireReadable: (used) => this.#requireReadable(used),
      };
    }
    if (settings.compress !== undefined) this.#codecs.push(zstdCodec(options.spool));
  }

  /**
   * Returns the current keys, and reloads them if the key file has changed. While the file is
   * invalid, for example in the middle of an edit, the previous keys stay in use. Age's library is
   * imported here, so that only the commands that need it load it.
   */
  async #keys(): Promise<Keyring> {
    const version = keyFileVersion(this.settings.encrypt!), known = this.#keyring;
    if (known?.version === version) return known.keys;
    const { Keyring } = await import("./keyring.ts");
    const keys = await Keyring.load(this.name, this.settings).catch((e: unknown) => {
      if (known === undefined) throw e;
      this.options.monitor.log(
        `warning: ${rethrowIfFatal(e).message}; the earlier keys stay in use`,
      );
      return known.keys;
    });
    this.#keyring = { keys, version };
    return keys;
  }

  async sync(key: string): Promise<void> {
    await this.inner.sync?.(key);
  }

  /**
   * Prepares the inner target. It tests encoding and decoding first, so that no directory or bucket
   * is created if the encryption keys do not work.
   */
  async prepare(): Promise<void> {
    using resources = new DisposableStack();
    const source = sourceOf(randomBytes(100_000));
    await this.#requireDecodes("probe", await this.#encode("probe", source, resources), source);
    await this.inner.prepare();
    if (this.settings.encrypt !== undefined) await this.#tellKeys();
  }

  async #tellKeys(): Promise<void> {
    const keyring = await this.#keys(), { name, options: { monitor } } = this;
    monitor.log(
      `target ${name} is encrypted for ${keyring.recipients.join(" and ")}. Keep a copy of ` +
        `${this.settings.encrypt} away from this host and this target: without a key nothing ` +
        "can be restored",
    );
    if (hostCipher() === runtimeCipher) {
      monitor.log("this host lacks OpenSSL's ChaCha20-Poly1305, so encrypting takes longer");
    }
    const first = await this.#openFirstLabel(keyring);
    for (const later of keyring.recipients.filter((r) => first?.recipients.includes(r) === false)) {
      monitor.log(
        `warning: target ${name}: ${later} does not open what was stored before it was added: ` +
          "keep the earlier keys, or drain the target onto a new one",
      );
    }
  }

  /** Returns the header of the first label, or null if there is none or it is damaged. */
  async #openFirstLabel(keyring: Keyring) {
    const { inner } = this, key = await firstLabel(inner);
    if (key === null) return null;
    const stored = await Array.fromAsync(inner.read(key), (chunk) => new Uint8Array(chunk));
    return await readAgeHead(new Bytes(chunksOf(sourceOf(Buffer.concat(stored)))))
      .then(({ header }) => keyring.openHeader(key, header)).catch(nullIfDamaged);
  }

  async #requireReadable(used: readonly (readonly string[])[]): Promise<void> {
    const keyring = await this.#keys();
    for (const recipients of used) keyring.requireReadable(recipients);
    // A restored volume has no notes of what its predecessors stored, but the first label has.
    if (this.#provenKeys !== keyring) await this.#openFirstLabel(keyring);
    this.#provenKeys = keyring;
  }

  // ---- storing ----

  async store(key: string, source: ByteSource): Promise<void> {
    if (key.startsWith(LABELS)) await this.#mark();
    await this.#write(key, source, (encoded) => this.inner.store(key, encoded));
  }

  async #mark(): Promise<void> {
    await requireBegunWith(this.inner, this.#codecs[0].magic);
    await storeOnce(this.inner, MARKER_KEY, markerBytes());
  }

  #batch(batch: StoreBatch): StoreBatch {
    return {
      atOnce: batch.atOnce,
      get isDue() {
        return batch.isDue;
      },
      add: (key, source, check) => {
        const checkStored = this.#decodingFor(key, check);
        return this.#write(key, source, (encoded) => batch.add(key, encoded, checkStored));
      },
      finish: () => batch.finish(),
    };
  }

  /**
   * Wraps `check` so that it receives decoded bytes. This is a method of its own because the
   * closure lives until the batch ends, and must not keep the pack's source in memory.
   */
  #decodingFor(key: string, check: (chunks: ByteChunks) => Promise<unknown>) {
    return (stored: ByteChunks) => check(decodeObject(this.#codecs, key, stored));
  }

  async #write(key: string, source: ByteSource, write: (encoded: ByteSource) => Promise<void>) {
    checkedKey(this.name, key);
    using resources = new DisposableStack();
    const { inner } = this, encoded = await this.#encode(key, source, resources);
    // For a cold pack, test now that the encoded bytes decode to the source. Nothing would test
    // that later: the pack is not read back, and the server checks only the encoded bytes.
    if (this.isCold && isPack(key)) await this.#requireDecodes(key, encoded, source);
    this.#heads.delete(key);
    if (!this.#hasNotes(key)) return await write(encoded);
    // Store the note before the pack, because without a note the size of a cold pack is unknown.
    const note = noteFor(key, encoded.size, source.size), isNew = await storeOnce(inner, note.key);
    try {
      await write(encoded);
    } catch (e) {
      // Ignore a failure to remove the note, since a leftover note is harmless.
      if (isNew) await this.#removeIfIdle(note, key).catch(() => {});
      throw e;
    }
  }

  /**
   * Removes a note after a failed store, unless the pack has reached the target despite the
   * failure.
   */
  async #removeIfIdle(note: SizeNote, pack: string): Promise<void> {
    const stored = await this.inner.sizeOf(pack)
      .catch((e: unknown) => isTargetFailure(e, "missing") ? null : Promise.reject(e));
    if (stored !== note.stored) await this.inner.remove(note.key);
  }

  async #encode(key: string, source: ByteSource, resources: DisposableStack): Promise<ByteSource> {
    for (const codec of this.#codecs.toReversed()) {
      source = await codec.encode(key, source, resources);
    }
    return source;
  }

  async #requireDecodes(key: string, encoded: ByteSource, source: ByteSource): Promise<void> {
    const expected = new Bytes(chunksOf(source));
    const damage = new DamageError("it does not decode to what was encoded");
    for await (const chunk of decodeObject(this.#codecs, key, chunksOf(encoded))) {
      if (Buffer.compare(chunk, await expected.take(chunk.length)) !== 0) throw damage;
    }
    if (!await expected.isAtEnd()) throw damage;
  }

  #hasNotes(key: string): boolean {
    return this.options.notesSizes && isPack(key);
  }

  // ---- reading ----

  async sizeOf(key: string): Promise<number> {
    const { inner } = this, stored = await inner.sizeOf(key);
    const readNotes = async () => this.#hasNotes(key) ? await notesOf(inner, key) : [];
    const noted = isAtHand(inner) ? null : await readNotes();
    const fitting = noted?.filter((note) => note.stored === stored);
    if (fitting?.length === 1) return fitting[0].decoded;
    try {
      return await this.#sizeByHead(key, stored);
    } catch (e) {
      if (!isColdFailure(e)) throw await this.#explained(key, e);
      // Fall back on the notes, because a bucket's lifecycle rule can make any pack cold.
      const notes = noted ?? await readNotes(), note = notes.find((n) => n.stored === stored);
      if (note !== undefined) return note.decoded;
      throw notes.length === 0 ? e : wrongSize(stored, notes[0].stored);
    }
  }

  async #sizeByHead(key: string, stored: number): Promise<number> {
    let head = await this.#heads.get(key);
    if (head === undefined || encodedSize(head.layouts[0]) !== stored) {
      head = await this.#heads.set(key, this.#readHead(key, false));
    }
    const expected = encodedSize(head.layouts[0]);
    if (expected !== stored) throw wrongSize(stored, expected);
    return head.layouts.at(-1)!.size;
  }

  async #readHead(key: string, uncached: boolean): Promise<EncodedHead> {
    const range = { offset: 0, length: headBytes(this.#codecs) };
    const layouts = await readLayouts(this.#codecs, key, this.inner.read(key, { range, uncached }));
    return { id: ++this.#lastHeadId, layouts };
  }

  async *read(key: string, { range, uncached = false }: ReadOptions = {}): ByteChunks {
    checkedKey(this.name, key);
    try {
      if (range === undefined) {
        yield* decodeObject(this.#codecs, key, this.inner.read(key, { uncached }));
      } else if (uncached) yield* this.#decoder(key, await this.#readHead(key, true), true)(range);
      else yield* this.#readRange(key, range);
    } catch (e) {
      // Drop the cached head, or a pack that has become cold or was lost would still seem readable.
      this.#heads.delete(key);
      throw await this.#explained(key, e);
    }
  }

  async *#readRange(key: string, { offset, length }: Range): ByteChunks {
    const end = offset + length, known = await this.#heads.get(key);
    if (known !== undefined) {
      try {
        for await (const chunk of this.#decoder(key, known, false)({ offset, length })) {
          offset += chunk.length;
          yield chunk;
        }
        return;
      } catch (e) {
        // The cached head may be stale, so retry with a new one. Another process may have removed
        // the pack and stored it again with a new file key.
        if (!(e instanceof DamageError)) throw e;
      }
      this.#heads.delete(key);
    }
    const head = await (this.#heads.get(key) ?? this.#heads.set(key, this.#readHead(key, false)));
    yield* this.#decoder(key, head, false)({ offset, length: end - offset });
  }

  #decoder(key: string, { id, layouts }: EncodedHead, uncached: boolean): ReadRange {
    const recent = uncached ? new Recent<Uint8Array>(0) : this.#blocks;
    return layouts.reduce<ReadRange>(
      (read, layout, i) => rangeDecoder(layout, read, recent, `${id} ${i}`),
      (range) => this.inner.read(key, { range, uncached }),
    );
  }

  /**
   * Returns the error to report for `e`. If wrong settings have caused the apparent damage, throws
   * an error about the settings instead.
   */
  async #explained(key: string, e: unknown): Promise<unknown> {
    if (!(e instanceof DamageError)) return e;
    await requireBegunWith(this.inner, this.#codecs[0].magic);
    // Callers that read a pack add the target and the key to the message themselves.
    return isPack(key) ? e : new DamageError(`target ${this.name}: ${key}: ${e.message}`);
  }

  thaw(key: string): Promise<void> {
    return this.inner.thaw(key);
  }

  async *list(prefix: string, after?: string): AsyncIterable<string> {
    for await (const key of this.inner.list(prefix, after)) {
      if (key !== MARKER_KEY && !key.startsWith(NOTES)) yield key;
    }
  }

  async remove(key: string): Promise<void> {
    const { inner } = this;
    this.#heads.delete(key);
    await inner.remove(key);
    for (const note of this.#hasNotes(key) ? await notesOf(inner, key) : []) {
      await inner.remove(note.key);
    }
  }

  [Symbol.dispose](): void {
    this.inner[Symbol.dispose]();
  }
}

const wrongSize = (stored: number, expected: number): DamageError =>
  new DamageError(`it is stored with ${stored} bytes instead of ${expected}`);
