/**
 * Writes a pack into a `PackFile` (pack_file.ts): the head, the files' pieces, and finally the
 * manifest. Copying and repacking use it.
 *
 * Invariant: if a member's data cannot be read, nothing of that member stays in the pack, and
 * further members can still be added.
 */

import { createHash } from "node:crypto";
import { bytesOfText } from "../../../format/text.ts";
import { assert } from "../../../fs/io/errors.ts";
import type { Range } from "../../../fs/live/volume.ts";
import { type Checksums, type Hasher, inThisThread } from "../../base/hasher.ts";
import type { ByteSource } from "../../base/target.ts";
import type { ExpectedPack } from "./check.ts";
import { chunkCount, tableChecksum, tableText } from "./chunks.ts";
import {
  headPath,
  manifestPath,
  MAX_MANIFEST_BYTES,
  type PackedFile,
  type PackHead,
  type Piece,
  sha256Of,
} from "./manifest.ts";
import { changePath, listPath, partPath, partsList, piecePath } from "./names.ts";
import type { PackFile } from "./pack_file.ts";
import { encodeMap, lengthOf } from "./sparse_map.ts";
import { headerOf, paddingOf, TAR_BLOCK } from "./tar.ts";

/** The most data in one member. The size field of a tar header holds less than 8 GiB. */
export const MAX_PIECE_BYTES = 4 * 2 ** 30;
/**
 * The longest path under which a file is packed. A file with a longer path is packed under a
 * substitute, and only the catalog has its real path. Users can nest directories without limit, and
 * a header larger than `MAX_PAX_BYTES` would make the whole pack unreadable.
 */
const MAX_PATH_CHARS = 64 << 10;
const BUFFER_BYTES = 1 << 20;
const NO_CHECKSUM = "0".repeat(64);
const ZEROS = new Uint8Array(3 * TAR_BLOCK);

/** The part of a file that is stored as one member of the tar file. */
export interface Cut {
  readonly offset: number;
  readonly bytes: number;
  /** The ranges of data, with offsets relative to `offset`. */
  readonly ranges: readonly Range[];
}

/** A part of a file, with the options for storing it in a pack. */
export interface PackedCut extends Cut {
  /**
   * The piece's number in its file, from 1. Absent if this version shares pieces with an earlier
   * version.
   */
  readonly part?: number | undefined;
  /** If set, the piece gets a chunk table with chunks of this size. */
  readonly chunkBytes?: number | undefined;
  /**
   * The file's earlier pieces, if this is its last piece. They are written into the list of parts
   * (names.ts). `add` reads this field only after it has consumed the data, so the caller may fill
   * it in late.
   */
  readonly before?: readonly Piece[] | undefined;
  readonly isChanging?: boolean | undefined;
}

export interface SealedPack extends ByteSource, ExpectedPack {
  readonly drafts?: PackFile["drafts"];
}

/** Returns the pack, which now calls `onChunk` whenever a part of it is sent or read back. */
export const watched = (pack: SealedPack, onChunk: () => void): SealedPack => (
  { ...pack, onChunk, read: (into, at) => pack.read(into, at).then(onChunk) }
);

export class PackWriter implements Disposable, AsyncDisposable {
  readonly #seal = createHash("sha256");
  readonly #lines: string[] = [];
  readonly #fingerprints = new Map<number, string>();
  #manifestChars = 0;
  readonly #buffer = new Uint8Array(BUFFER_BYTES);
  #buffered = 0;
  #written = 0;

  constructor(
    private readonly file: PackFile,
    readonly head: PackHead,
    private readonly hashers = inThisThread,
  ) {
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

  /**
   * Whether the manifest is close to its size limit. The test leaves a wide margin, because it
   * counts characters, and a character can need three bytes.
   */
  get isFull(): boolean {
    return this.#manifestChars > MAX_MANIFEST_BYTES / 5;
  }

  /**
   * Adds one piece of a file to the pack. `data` supplies the bytes of all of `cut.ranges`, in
   * order.
   */
  async add(
    given: PackedFile,
    cut: PackedCut,
    data: Uint8Array | AsyncIterable<Uint8Array>,
  ): Promise<Piece> {
    const file = given.path.length <= MAX_PATH_CHARS
      ? given
      : { ...given, path: `.scoutfs-long-path/${given.ino}` };
    const { offset, bytes, chunkBytes } = cut, length = lengthOf(cut.ranges), start = this.size;
    const map = length === bytes ? null : encodeMap(cut.ranges, bytes);
    const isChained = this.head.format >= 3;
    using hasher = this.hashers.begin({ length, chunkBytes, isChained, wantsFingerprint: true });
    // The table precedes the data, so write a placeholder now and fill it in after hashing.
    const blanks = chunkBytes ? Array(chunkCount(length, chunkBytes)).fill(NO_CHECKSUM) : undefined;
    let header = memberHeader(file, cut, map, blanks), checksums: Checksums;
    const at = start + header.length + (map?.length ?? 0);
    try {
      await this.#append(header);
      if (map !== null) await this.#append(map);
      if (data instanceof Uint8Array) await this.#appendData(data, hasher);
      else for await (const part of data) await this.#appendData(part, hasher);
      checksums = await hasher.finish();
      if (blanks) {
        await this.#overwrite(header = memberHeader(file, cut, map, checksums.chunks), start);
      }
    } catch (e) {
      this.#written = Math.min(this.#written, start);
      this.#buffered = start - this.#written;
      throw e;
    }
    assert(this.size === at + length, "a member has not the length that its header says");
    const { sha256, chunks, fingerprint } = checksums;
    if (fingerprint !== undefined) this.#fingerprints.set(at, fingerprint);
    this.#seal.update(header);
    if (map !== null) this.#seal.update(map);
    if (paddingOf(length) > 0) await this.#frame(padding(length));
    const piece: Piece = {
      offset,
      bytes,
      pack: this.head.pack,
      at,
      length,
      sha256,
      ...map && { map: { length: map.length, sha256: sha256Of(map) } },
      ...chunks &&
        {
          table: {
            chunkBytes: chunkBytes!,
            sha256: tableChecksum(chunks),
            ...isChained && { chained: true },
          },
        },
      ...cut.isChanging && { changing: true },
    };
    if (chunks || file.links.length > 0) await this.#addNames(file, cut, piece);
    const lists = chunks &&
      { part: cut.part, chunks, ranges: map ? cut.ranges : undefined, before: cut.before };
    this.#list({ ...file, piece, ...lists });
    return piece;
  }

  /** Writes the hard links to the member that was just added, and the list of the file's parts. */
  async #addNames(file: PackedFile, cut: PackedCut, piece: Piece): Promise<void> {
    const link = (path: string, linkTo: string) =>
      this.#frame(headerOf({ ...file, path, linkTo, size: 0, xattrs: [] }));
    const links = cut.bytes === file.size ? file.links : [];
    for (const path of piece.table ? [...links, piecePath(piece)] : links) {
      await link(path, memberPath(file, cut));
    }
    if (cut.before === undefined) return;
    const list = partsList([...cut.before, piece]), size = list.length;
    await this.#frame(headerOf({ ...file, path: listPath(file.path), size, isList: true }));
    await this.#frame(list);
    await this.#frame(padding(size));
    // Link the list under the file's other names too. Otherwise, after extraction with `tar`, those
    // names would keep the contents from an earlier pack.
    for (const path of file.links) await link(listPath(path), listPath(file.path));
  }

  /**
   * Writes the manifest and the end of the pack. The result is valid until the writer is disposed
   * of.
   */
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
    const { size, file } = this, { drafts } = file, fingerprints = this.#fingerprints;
    return { id, seal, fingerprints, size, drafts, read: (into, at) => file.read(into, at) };
  }

  /**
   * Frees the spool file. If the pack has drafts, use asynchronous disposal, which also discards
   * them.
   */
  [Symbol.dispose](): void {
    this.file[Symbol.dispose]();
  }

  async [Symbol.asyncDispose](): Promise<void> {
    this[Symbol.dispose]();
    for (const draft of this.file.drafts?.values() ?? []) await draft.discard();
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

  /** Writes and hashes the data concurrently, since they can run in different threads. */
  async #appendData(part: Uint8Array, hasher: Hasher): Promise<void> {
    await Promise.all([this.#append(part), hasher.update(part)]);
  }

  /** Overwrites the bytes that a single call of `#append` wrote at offset `at`. */
  #overwrite(bytes: Uint8Array, at: number): void | Promise<void> {
    if (at < this.#written) return this.file.write(bytes, at);
    this.#buffer.set(bytes, at - this.#written);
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

function memberPath({ path, size }: PackedFile, { bytes, part }: PackedCut): string {
  if (bytes === size) return path;
  return part === undefined ? changePath(path) : partPath(path, part);
}

function memberHeader(file: PackedFile, cut: PackedCut, map: Uint8Array | null, chunks?: string[]) {
  const { mode, uid, gid, mtime, xattrs } = file, size = lengthOf(cut.ranges) + (map?.length ?? 0);
  const path = memberPath(file, cut), table = chunks && tableText(chunks);
  const sparseSize = map === null ? undefined : cut.bytes;
  return headerOf({ path, mode, uid, gid, mtime, xattrs, size, sparseSize, table });
}
