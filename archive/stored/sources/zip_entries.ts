/**
 * Converts an entry of a zip file's central directory to an entry of an import, and unpacks and
 * verifies the entry's data.
 */

import { Buffer } from "node:buffer";
import { crc32, inflateRawSync, type Zlib } from "node:zlib";
import type { FileEntry, Reader } from "@zip.js/zip.js";
import { EINVAL } from "../../../format/errno.ts";
import { S_IFDIR, S_IFLNK, S_IFMT, S_IFREG } from "../../../format/linux.ts";
import { textOfBytes } from "../../../format/text.ts";
import { FsError } from "../../../fs/io/errors.ts";
import type { Time } from "../../../fs/live/volume.ts";
import { outputOf, UnpackError } from "./compression.ts";
import type { PackedMember } from "./packed.ts";
import { forNamedOwners, pathOf } from "./tar_entries.ts";

/** The zip format's codes for the systems that store file modes: Unix and macOS. */
const UNIX = [3, 19];
const DOS_READ_ONLY = 1, NO_ID = 2 ** 32 - 1, MOST_LINK_BYTES = 4095;
/**
 * Compression methods. The library unpacks Stored, Deflate and Deflate64. bsdtar unpacks bzip2,
 * LZMA, zstd, xz and PPMd.
 */
const BY_LIBRARY = [0, 8, 9], BY_BSDTAR = [12, 14, 93, 95, 98];
const OTHER_METHODS: Readonly<Record<number, string>> = {
  1: "Shrink",
  6: "Implode",
  94: "MP3",
  96: "JPEG",
  97: "WavPack",
};

const STORED = 0, DEFLATE = 8, LZMA = 14, SMALL_BYTES = 1 << 20;
/** LZMA data in a zip file begins with the encoder's version and settings. */
const LZMA_HEADER_BYTES = 9;
/** What follows that header if the member is empty: an end marker, or a stream without one. */
const EMPTY_LZMA = ["0083fffbffffc0000000", "0000000000"];

type ZipBytes = Pick<Reader<unknown>, "readUint8Array">;

const isOfUnix = ({ versionMadeBy }: FileEntry): boolean => UNIX.includes(versionMadeBy >> 8);

/**
 * Returns whether the name is encoded in a legacy code page. A zip file does not say which code
 * page, so we assume 437, as the standard does.
 */
export const hasCodePage = (entry: FileEntry): boolean =>
  !entry.filenameUTF8 && !isOfUnix(entry) && entry.rawFilename.some((byte) => byte > 0x7f);

/**
 * Returns a member's name. Unicode is not normalized, and bytes that are not valid UTF-8 are kept,
 * because changing either could make two different names the same.
 */
export function nameOf(entry: FileEntry): string {
  const isDecoded = entry.extraFieldUnicodePath?.valid || hasCodePage(entry);
  const name = isDecoded ? entry.filename : textOfBytes(entry.rawFilename);
  if (isOfUnix(entry) || name.includes("/")) return name;
  // PowerShell separates directories with backslashes, so convert them. But in the code pages of
  // Japan and China, a backslash after a non-ASCII byte is the second half of a character.
  const isPaired = hasCodePage(entry) && !entry.extraFieldUnicodePath?.valid;
  return name.replace(isPaired ? /[^ -~].|\\/gs : /\\/g, (found) => found === "\\" ? "/" : found);
}

function timeOf(date: Date): Time {
  const sec = Math.floor(date.getTime() / 1000);
  return { sec, nsec: (date.getTime() - 1000 * sec) * 1e6 };
}

/**
 * Returns a member's path and metadata. Call this after the member's local header has been read,
 * since that header can hold the owner. Throws with the reason if the member cannot be imported.
 */
export async function fieldsOf(entry: FileEntry, file: ZipBytes): Promise<PackedMember["fields"]> {
  const name = nameOf(entry), path = pathOf(name), size = entry.uncompressedSize;
  const stored = isOfUnix(entry) ? entry.externalFileAttributes >>> 16 : 0;
  const isDirectory = name.endsWith("/") || entry.directory && size === 0;
  const type = isDirectory
    ? S_IFDIR
    : (stored & S_IFMT) === S_IFLNK && size > 0
    ? S_IFLNK
    : S_IFREG;
  if (type !== S_IFREG && size > (isDirectory ? 0 : MOST_LINK_BYTES)) {
    throw new FsError(EINVAL, `it is no regular file, but has ${size} bytes of data`);
  }
  // Read a link's target now. Also unpack a member that is listed as empty, to verify that size,
  // since an empty file is not read later.
  const isRead = type === S_IFLNK || size === 0 && entry.compressedSize > 0 && !entry.encrypted;
  const text = isRead ? textOfBytes(Buffer.concat(await Array.fromAsync(dataOf(entry, file)))) : "";
  const usual = isDirectory ? 0o777 : entry.externalFileAttributes & DOS_READ_ONLY ? 0o444 : 0o666;
  const rights = type === S_IFLNK ? 0o777 : stored === 0 ? usual & ~Deno.umask() : stored & 0o7777;
  const [uid, gid] = [entry.uid, entry.gid].map((id) => id === NO_ID ? undefined : id);
  return {
    path,
    mode: forNamedOwners(type | rights, uid !== undefined, gid !== undefined),
    uid: uid ?? 0,
    gid: gid ?? 0,
    rdev: 0,
    atime: timeOf(entry.lastAccessDate ?? entry.lastModDate),
    mtime: timeOf(entry.lastModDate),
    target: type === S_IFLNK ? text : null,
    xattrs: [],
  };
}

/**
 * Converts an error of the library or an `UnpackError` to a one-line message about damage. Any
 * other `FsError` is returned unchanged.
 */
export function asDamage(e: unknown): FsError {
  if (e instanceof FsError && !(e instanceof UnpackError)) return e;
  const { reason, message } = e as Error & { reason?: string };
  return new FsError(EINVAL, `it is damaged in the zip file: ${reason ?? message}`);
}

/** Yields a member's data through the library. With `passThrough`, the data stays compressed. */
async function* fromLibrary(entry: FileEntry, passThrough: boolean) {
  let controller: TransformStreamDefaultController<Uint8Array>;
  const { readable, writable } = new TransformStream<Uint8Array, Uint8Array>({
    start: (own) => void (controller = own),
  });
  const writing = entry.getData(writable, { passThrough });
  writing.catch((e) => controller.error(e));
  yield* readable;
  await writing;
}

/**
 * Wraps the member in a zip stream of its own for bsdtar, with a simple name and with the sizes in
 * the header.
 */
async function* alone(entry: FileEntry) {
  const header = Buffer.alloc(51), LZMA_HAS_END = 2;
  header.write("PK\x03\x04\x3f");
  header.writeUInt16LE(entry.rawBitFlag! & LZMA_HAS_END, 6);
  header.writeUInt16LE(entry.compressionMethod, 8);
  header.writeUInt32LE(entry.crc32!, 14);
  // The name is `x`, and both sizes are in a zip64 field.
  header.fill(0xff, 18, 26).write("\x01\0\x14\0x\x01\0\x10\0", 26);
  header.writeBigUInt64LE(BigInt(entry.uncompressedSize), 35);
  header.writeBigUInt64LE(BigInt(entry.compressedSize), 43);
  yield header;
  yield* fromLibrary(entry, true);
  yield Buffer.from("PK\x05\x06".padEnd(22, "\0"));
}

/** Unpacks a small member in one call, which is faster than setting up the library's streams. */
async function* inOneCall(
  entry: FileEntry,
  file: ZipBytes,
): AsyncGenerator<Uint8Array, void, void> {
  const packed = await file.readUint8Array(entry.localDirectory!.dataOffset!, entry.compressedSize);
  if (entry.compressionMethod === STORED) return yield packed;
  const room = Math.max(64, entry.uncompressedSize + 1);
  const options = { chunkSize: room, maxOutputLength: room, info: true };
  // The runtime's types lack the result that `info` asks for.
  const { buffer, engine } = inflateRawSync(packed, options) as unknown as {
    buffer: Uint8Array;
    engine: Zlib;
  };
  if (engine.bytesWritten < packed.length) throw new UnpackError("other data follows its end");
  yield buffer;
}

/**
 * Checks that an LZMA member that is listed as empty has no contents. bsdtar cannot do that, since
 * it fails on every such member. Python's zipfile writes one for each empty file.
 */
async function* emptyLzma(entry: FileEntry, file: ZipBytes): AsyncGenerator<Uint8Array> {
  const length = Math.min(entry.compressedSize, SMALL_BYTES);
  const packed = await file.readUint8Array(entry.localDirectory!.dataOffset!, length);
  const stream = packed.subarray(LZMA_HEADER_BYTES).toHex();
  if (!EMPTY_LZMA.includes(stream)) throw new UnpackError("wrong size");
  yield new Uint8Array(0);
}

function unpacked(entry: FileEntry, file: ZipBytes): AsyncIterable<Uint8Array> {
  const method = entry.compressionMethod, advice = "unpack the zip file, and import that directory";
  if (entry.encrypted) throw new FsError(EINVAL, `it needs a password: ${advice}`);
  const isSmall = Math.max(entry.compressedSize, entry.uncompressedSize) <= SMALL_BYTES;
  if (isSmall && (method === STORED || method === DEFLATE)) return inOneCall(entry, file);
  if (BY_LIBRARY.includes(method)) return fromLibrary(entry, false);
  if (method === LZMA && entry.uncompressedSize === 0) return emptyLzma(entry, file);
  if (BY_BSDTAR.includes(method)) return outputOf(["bsdtar", "-xOf", "-"], alone(entry));
  const name = OTHER_METHODS[method] ?? method;
  throw new FsError(EINVAL, `its compression method, ${name}, is not supported: ${advice}`);
}

/**
 * Yields a member's data. The last chunk is held back until the data's size and CRC have been
 * checked against the central directory.
 */
export async function* dataOf(entry: FileEntry, file: ZipBytes): AsyncGenerator<Uint8Array, void> {
  let last: Uint8Array | undefined, bytes = 0, crc = 0;
  try {
    for await (const chunk of unpacked(entry, file)) {
      if (chunk.length === 0) continue;
      if ((bytes += chunk.length) > entry.uncompressedSize) break;
      if (last) yield last;
      crc = crc32(last = chunk, crc);
    }
    if (bytes !== entry.uncompressedSize) throw new UnpackError("wrong size");
    if (crc !== entry.crc32) throw new UnpackError("bad CRC");
  } catch (e) {
    throw asDamage(e);
  }
  if (last) yield last;
}
