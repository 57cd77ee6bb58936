/**
 * Puts a pack together in a file of the spool.
 *
 * Invariant: a member whose data fails leaves no trace, and the pack goes on without it.
 */

import { createHash } from "node:crypto";
import { bytesOfText } from "../../format/text.ts";
import { assert } from "../../fs/io/errors.ts";
import type { Range } from "../../fs/live/volume.ts";
import type { SpoolFile } from "../base/env.ts";
import type { Source } from "../base/target.ts";
import {
  headPath,
  manifestPath,
  MAX_MANIFEST_BYTES,
  type PackedFile,
  type PackHead,
  type Piece,
  sha256Of,
} from "./manifest.ts";
import { encodeMap, lengthOf } from "./sparse_map.ts";
import { headerOf, paddingOf, TAR_BLOCK } from "./tar.ts";

/** Of data in one member: tar's fixed field holds less than 8 GiB. */
export const MAX_PIECE_BYTES = 4 * 2 ** 30;
/**
 * Users can nest directories without end, and a header of over `MAX_PAX_BYTES` would spoil the whole
 * pack. A file with a longer path gets another in the pack; the catalog has the true one.
 */
const MAX_PATH_CHARS = 64 << 10;
const BUFFER_BYTES = 1 << 20;
const ZEROS = new Uint8Array(3 * TAR_BLOCK);

/** The part of a file that becomes one member. */
export interface Cut {
  readonly offset: number;
  readonly bytes: number;
  /** Its data, counted from `offset`. */
  readonly ranges: readonly Range[];
  /** Counted from 1. */
  readonly nr: number;
}

export interface SealedPack extends Source {
  readonly id: string;
  readonly seal: string;
}

export class PackWriter implements Disposable {
  readonly #seal = createHash("sha256");
  readonly #lines: string[] = [];
  #manifestChars = 0;
  readonly #buffer = new Uint8Array(BUFFER_BYTES);
  #buffered = 0;
  #written = 0;

  constructor(private readonly file: SpoolFile, readonly head: PackHead) {
    this.#list(head);
    const bytes = bytesOfText(this.#lines[0]);
    const header = this.#ownHeader(headPath(head.pack), bytes.length);
    for (const part of [header, bytes, padding(bytes.length)]) {
      this.#seal.update(part);
      this.#keep(part);
    }
  }

  get size(): number {
    return this.#written + this.#buffered;
  }

  get pieces(): number {
    return this.#lines.length - 1;
  }

  /** Its manifest has no room for more: a character takes up to three bytes. */
  get isFull(): boolean {
    return this.#manifestChars > MAX_MANIFEST_BYTES / 5;
  }

  /** `data`: all bytes of the cut's ranges. */
  async add(
    given: PackedFile,
    cut: Cut,
    data: Uint8Array | AsyncIterable<Uint8Array>,
  ): Promise<Piece> {
    const file = given.path.length <= MAX_PATH_CHARS
      ? given
      : { ...given, path: `.scoutfs-long-path/${given.ino}` };
    const { offset, bytes } = cut, length = lengthOf(cut.ranges), start = this.size;
    const map = length === bytes ? null : encodeMap(cut.ranges, bytes);
    const isWhole = bytes === file.size, header = memberHeader(file, cut, length, map);
    const at = start + header.length + (map?.length ?? 0);
    let sha256: string;
    try {
      await this.#append(header);
      if (map !== null) await this.#append(map);
      sha256 = await this.#appendData(data);
    } catch (e) {
      this.#written = Math.min(this.#written, start);
      this.#buffered = start - this.#written;
      throw e;
    }
    assert(this.size === at + length, "a member has not the length that its header says");
    this.#seal.update(header);
    if (map !== null) this.#seal.update(map);
    if (paddingOf(length) > 0) await this.#frame(padding(length));
    for (const path of isWhole ? file.links : []) {
      await this.#frame(headerOf({ ...file, path, linkTo: file.path, size: 0, xattrs: [] }));
    }
    const dense = { offset, bytes, pack: this.head.pack, at, length, sha256 };
    const piece = map ? { ...dense, map: { length: map.length, sha256: sha256Of(map) } } : dense;
    this.#list({ ...file, piece });
    return piece;
  }

  /** Good until the writer is disposed of. */
  async finish(): Promise<SealedPack> {
    const body = bytesOfText(this.#lines.splice(0).join("")), sha256 = sha256Of(body);
    const trailer = (seal: string) =>
      bytesOfText(`${JSON.stringify({ length: body.length, sha256, seal })}\n`);
    const length = body.length + trailer(sha256).length, id = this.head.pack;
    await this.#frame(this.#ownHeader(manifestPath(id), length));
    await this.#frame(body);
    const seal = this.#seal.digest("hex");
    await this.#append(trailer(seal));
    await this.#append(ZEROS.subarray(0, paddingOf(length) + 2 * TAR_BLOCK));
    await this.#flush();
    return { id, seal, size: this.size, read: (into, at) => this.file.read(into, at) };
  }

  [Symbol.dispose](): void {
    this.file[Symbol.dispose]();
  }

  #ownHeader(path: string, size: number): Uint8Array {
    const mtime = { sec: Math.floor(this.head.created / 1000), nsec: 0 };
    return headerOf({ path, mode: 0o600, uid: 0, gid: 0, mtime, size });
  }

  #list(entry: object): void {
    const line = `${JSON.stringify(entry)}\n`;
    this.#lines.push(line);
    this.#manifestChars += line.length;
  }

  /** Returns its sum. */
  async #appendData(data: Uint8Array | AsyncIterable<Uint8Array>): Promise<string> {
    if (data instanceof Uint8Array) {
      await this.#append(data);
      return sha256Of(data);
    }
    const hash = createHash("sha256");
    for await (const chunk of data) {
      // Hashed while another thread writes it.
      const appended = this.#append(chunk);
      hash.update(chunk);
      await appended;
    }
    return hash.digest("hex");
  }

  #frame(bytes: Uint8Array): void | Promise<void> {
    this.#seal.update(bytes);
    return this.#append(bytes);
  }

  #append(bytes: Uint8Array): void | Promise<void> {
    if (this.#buffered + bytes.length < BUFFER_BYTES) return this.#keep(bytes);
    if (this.#buffered > 0) return this.#flush().then(() => this.#append(bytes));
    return this.#write(bytes);
  }

  #keep(bytes: Uint8Array): void {
    this.#buffer.set(bytes, this.#buffered);
    this.#buffered += bytes.length;
  }

  async #flush(): Promise<void> {
    await this.#write(this.#buffer.subarray(0, this.#buffered));
    this.#buffered = 0;
  }

  async #write(bytes: Uint8Array): Promise<void> {
    await this.file.write(bytes, this.#written);
    this.#written += bytes.length;
  }
}

const padding = (size: number): Uint8Array => ZEROS.subarray(0, paddingOf(size));

function memberHeader(file: PackedFile, cut: Cut, length: number, map: Uint8Array | null) {
  const { mode, uid, gid, mtime, xattrs } = file, size = length + (map?.length ?? 0);
  const path = cut.bytes === file.size ? file.path : partPath(file.path, cut.nr);
  const sparseSize = map === null ? undefined : cut.bytes;
  return headerOf({ path, mode, uid, gid, mtime, xattrs, size, sparseSize });
}

/** A name that has no room for the suffix becomes a directory of parts. */
function partPath(path: string, nr: number): string {
  const suffix = `.scoutfs-part-${`${nr}`.padStart(6, "0")}`;
  const name = bytesOfText(path.slice(path.lastIndexOf("/") + 1));
  return name.length + suffix.length <= 255 ? path + suffix : `${path}/${suffix}`;
}
