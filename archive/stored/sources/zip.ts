/**
 * Lists the members of an imported zip file from its central directory. Load this module only when
 * it is needed, since the zip library would slow the start of every command.
 *
 * Invariant: data that belongs neither to a listed member nor to the directory is reported as a
 * problem. The exceptions are gaps that are too small for a member, zeros at the end, and the
 * program at the start of a self-extracting zip file.
 */

import { Buffer } from "node:buffer";
import * as zip from "@zip.js/zip.js";
import { EINVAL } from "../../../format/errno.ts";
import { FsError } from "../../../fs/io/errors.ts";
import { LiveFile } from "../../../fs/live/file.ts";
import type { ArchiveEnv } from "../../base/env.ts";
import { rethrowIfFatal } from "../../base/errors.ts";
import type { NotChecked, SourceProblem } from "../../base/import_source.ts";
import { Tables } from "../../base/tables.ts";
import { SOURCE_CALLS } from "./calls.ts";
import { TO_READ } from "./directory.ts";
import {
  limitOf,
  overLimit,
  type PackedMember,
  type PackedSource,
  type StreamOptions,
} from "./packed.ts";
import { asAllowed, isRootsAlone } from "./privileges.ts";
import { asDamage, dataOf, fieldsOf, hasCodePage, nameOf } from "./zip_entries.ts";

// Use small chunks, because a chunk is unpacked into memory at once, and can grow a thousandfold.
zip.configure({ chunkSize: 32 << 10 });

const OPTIONS = {
  useWebWorkers: false,
  // The runtime's own decompressor would accept truncated Deflate data.
  useCompressionStream: false,
  // We validate each name ourselves, as we do for tar files, so a bad name fails only its member.
  filenameValidation: "tolerant",
  // Only collect the differences between a member's two headers. `readLocalHeader` judges them.
  checkLocalDirectory: false,
  checkLocalFilename: true,
  // The check for overlapping members would keep every member in memory. `limitOf` (packed.ts)
  // already bounds how much is unpacked.
  checkOverlappingEntry: false,
  extractAppendedData: true,
} as const;
/** One read of this size serves the headers and data of many small members. */
const WINDOW_BYTES = 64 << 10;
/** A gap up to this size can hold a data descriptor or a marker, but not a member. */
const MOST_GAP_BYTES = 24;
/**
 * The first bytes of a self-extracting zip file: a Windows program, a Linux program, or a script.
 */
const PROGRAM = /^(4d5a|7f454c46|2321)/;
const MEMBER = /^504b0304/;
const LACKS_END = "the zip file lacks its end: it may be cut off";
const REFUSALS = new Map([
  [zip.ERR_EOCDR_NOT_FOUND, LACKS_END],
  [zip.ERR_SPLIT_ZIP_FILE, "it is a part of a split zip file: join the parts with `zip -s 0`"],
  [
    zip.ERR_ENCRYPTED_CENTRAL_DIRECTORY,
    "it needs a password: unpack it, and import that directory",
  ],
]);
const HEADER_IS_READ = new Error("the local header has been read");
const CONTRADICTIONS = [
  zip.WARNING_MISMATCHED_LOCAL_FILE_HEADER_COMPRESSION_METHOD,
  zip.WARNING_MISMATCHED_LOCAL_FILE_HEADER_CRC32_OR_SIZES,
];

/**
 * A writer that makes the library stop after a member's local header, since no call reads only that
 * header. The library calls `init` after checking the header, and before reading any data.
 */
const BEFORE_DATA = {
  writable: new WritableStream(),
  init: () => Promise.reject(HEADER_IS_READ),
};

class FileReader extends zip.Reader<LiveFile> implements AsyncDisposable {
  #window: { offset: number; bytes: Uint8Array } = { offset: 0, bytes: new Uint8Array(0) };

  static async open(path: string): Promise<FileReader> {
    const file = new LiveFile(await SOURCE_CALLS.openToList(path, TO_READ));
    const stat = await file.stat();
    return Object.assign(new FileReader(file, isRootsAlone(stat)), { size: stat.size });
  }

  private constructor(private readonly file: LiveFile, readonly isTrusted: boolean) {
    super(file);
  }

  override async readUint8Array(offset: number, length: number): Promise<Uint8Array> {
    if (length > WINDOW_BYTES / 4) return await this.#read(offset, length);
    let window = this.#window;
    if (offset < window.offset || offset + length > window.offset + window.bytes.length) {
      // If the whole window cannot be read, read only the requested bytes. A bad disk block must
      // fail only the member that contains it.
      const bytes = await this.#read(offset, WINDOW_BYTES).catch(() => this.#read(offset, length));
      window = this.#window = { offset, bytes };
    }
    return window.bytes.subarray(offset - window.offset, offset - window.offset + length);
  }

  async #read(offset: number, length: number): Promise<Uint8Array> {
    const bytes = new Uint8Array(
      offset < 0 ? 0 : Math.max(0, Math.min(length, this.size - offset)),
    );
    return bytes.length === 0 ? bytes : bytes.subarray(0, await this.file.read(bytes, offset));
  }

  async beginsWith(magic: RegExp): Promise<boolean> {
    return magic.test((await this.readUint8Array(0, 4)).toHex());
  }

  [Symbol.asyncDispose](): Promise<void> {
    return this.file.close();
  }
}

/** Recognizes a zip file by its end, so other data may precede the first member. */
export async function isZipFile(path: string): Promise<boolean> {
  await using file = await FileReader.open(path);
  return await zip.isZipFile(file);
}

export class ZipFile implements PackedSource {
  /** Always false, because each member is verified by its own checksum. */
  readonly isDoubtful = false;
  readonly notChecked = new Set<NotChecked>();

  constructor(
    readonly name: string,
    readonly identity: string,
    private readonly env: Pick<ArchiveEnv, "spool" | "monitor" | "signal">,
    private readonly options: StreamOptions,
  ) {}

  async *members(): AsyncIterable<PackedMember | SourceProblem> {
    const { spool, monitor, signal } = this.env;
    await using file = await FileReader.open(this.name);
    using tables = new Tables(spool), phase = monitor.begin(`reading ${this.name}`, "member");
    tables.define("CREATE TABLE spans(start, end)");
    const reader = new zip.ZipReader(file, OPTIONS), limit = limitOf(this.options, file.size);
    let unpacked = 0;
    for await (const entry of this.#entriesOf(reader)) {
      signal.throwIfAborted();
      phase.count++;
      const name = nameOf(entry), { offset: at, uncompressedSize: size } = entry;
      const problem = (problem: string) => ({ where: `${this.name}: ${name}`, name, problem });
      const fields = await readLocalHeader(entry).then(() => fieldsOf(entry, file))
        .then((fields) => asAllowed(fields, file.isTrusted)).catch(rethrowIfFatal);
      const end = (entry.localDirectory?.dataOffset ?? at) + entry.compressedSize;
      tables.run("INSERT INTO spans VALUES(?, ?)", at, end);
      if (fields instanceof FsError) {
        yield problem(fields.message);
        continue;
      }
      if (hasCodePage(entry)) this.notChecked.add("code_page");
      const unpackedAfter = unpacked + size;
      const chunks = async function* () {
        if (unpackedAfter > limit) throw overLimit(name, limit);
        unpacked = unpackedAfter;
        yield* dataOf(entry, file);
      };
      const contents = `${size} ${entry.crc32}`, ranges = [{ offset: 0, length: size }];
      yield { fields: { ...fields, isInZip: true }, at, size, contents, ranges, chunks };
    }
    const problem = await this.#whatIsUnlisted(file, reader, tables);
    if (problem !== null) yield { where: this.name, problem };
  }

  async *#entriesOf(reader: zip.ZipReader<LiveFile>): AsyncIterable<zip.FileEntry> {
    try {
      // Directories can be read too, although the library's types do not say so.
      yield* reader.getEntriesGenerator() as AsyncIterable<zip.FileEntry>;
    } catch (e) {
      if (e instanceof FsError) throw e;
      const { message } = e as Error;
      const why = REFUSALS.get(message) ?? `the zip file's directory is damaged (${message})`;
      throw new FsError(EINVAL, `${this.name}: ${why}`);
    }
  }

  async #whatIsUnlisted(file: FileReader, reader: zip.ZipReader<LiveFile>, tables: Tables) {
    tables.run("INSERT INTO spans VALUES(?, ?)", reader.directoryOffset!, file.size);
    const gap = tables.one<{ last: number; start: number }>(
      `SELECT * FROM (SELECT lag(end, 1, ?) OVER (ORDER BY start) AS last, start FROM spans)
        WHERE start - last > ${MOST_GAP_BYTES} LIMIT 1`,
      await file.beginsWith(PROGRAM) ? null : 0,
    );
    const hasMore = reader.appendedData!.some(Boolean);
    // If the file begins with a member that is not listed, and has data after the end record, it is
    // cut off. The end record that the library found belongs to a zip file nested inside it.
    if (gap?.last === 0 && hasMore && await file.beginsWith(MEMBER)) {
      throw new FsError(EINVAL, `${this.name}: ${LACKS_END}`);
    }
    if (gap) {
      return `bytes ${gap.last} to ${gap.start} belong to no member that its directory lists`;
    }
    return hasMore ? "other data follows its end, and is not imported" : null;
  }
}

/**
 * Whether the member's own header and the central directory give the same name. They may differ in
 * the separator, and in the encoding if only one of them is marked as UTF-8.
 */
function hasOneName({ rawFilename, bitFlag, localDirectory }: zip.FileEntry): boolean {
  const [central, local] = [rawFilename, localDirectory!.rawFilename!]
    .map((raw) => Buffer.from(raw).toString("latin1").replaceAll("\\", "/"));
  const isRecoded = bitFlag!.languageEncodingFlag !== localDirectory!.bitFlag.languageEncodingFlag;
  return central === local || isRecoded && /[\x80-\xff]/.test(central);
}

/**
 * Reads the member's own header, and throws if it contradicts the central directory. Different
 * flags are harmless, because the data is checked against the central directory's size and CRC.
 */
async function readLocalHeader(entry: zip.FileEntry): Promise<void> {
  await entry.getData(BEFORE_DATA, { passThrough: true, preventClose: true })
    .catch((e) => e === HEADER_IS_READ || Promise.reject(asDamage(e)));
  const isDamage = ({ reason }: zip.ArchiveWarning) =>
    reason === zip.WARNING_MISMATCHED_LOCAL_FILE_HEADER_FILENAME
      ? !hasOneName(entry)
      : CONTRADICTIONS.includes(reason);
  const damage = entry.warnings?.find(isDamage);
  if (damage !== undefined) throw asDamage(damage);
}
