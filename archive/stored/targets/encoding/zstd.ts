/**
 * The codec for compression. An object is stored as a skippable zstd frame with a table, followed
 * by one zstd frame for each MiB (docs/spec/archive-format.md). The table comes first, because a
 * tape is read forward.
 *
 * A target must know an object's size before it stores the first byte. All frames are therefore
 * compressed in advance. They are kept in the spool if it has room, and are otherwise compressed a
 * second time when they are stored. Data that does not compress is wrapped in raw frames as it is
 * read, and needs no space in the spool.
 *
 * Invariant: no frame is decompressed to more than 1 MiB, whatever size it claims.
 */

import { Buffer } from "node:buffer";
import { crc32 } from "node:zlib";
import { assert } from "../../../../fs/io/errors.ts";
import type { Bytes } from "../../../base/bytes.ts";
import type { Spool, SpoolFile } from "../../../base/env.ts";
import { DamageError } from "../../../base/errors.ts";
import { resultsInFlight } from "../../../base/in_flight.ts";
import type { ByteSource } from "../../../base/target.ts";
import { blocksIn, type Codec, copyOverlap, type ObjectLayout } from "./codec.ts";
import { zstdLibrary } from "./zstd_library.ts";

const FRAME_BYTES = 1 << 20;
/**
 * The limit on an object's frames, which is more than the largest pack needs. A table of this many
 * frames still fits into one 64 KiB chunk of an encrypted object (age.ts).
 */
const MOST_FRAMES = 8000;

export const ZSTD_MAGIC = Uint8Array.of(0x5c, 0x2a, 0x4d, 0x18);
const TABLE_NAME = "scoutfs1";
/** Offsets in the skippable frame. A row is a frame's length and the CRC-32 of its contents. */
const TABLE = { length: 4, name: 8, size: 16, rows: 24 }, ROW_BYTES = 8, CRC_BYTES = 4;
const tableBytes = (frames: number): number => TABLE.rows + frames * ROW_BYTES + CRC_BYTES;

/**
 * The zstd magic number, and a descriptor that means "a single segment, whose size follows in four
 * bytes" (RFC 8878, 3.1.1).
 */
const RAW_FRAME_START = Uint8Array.of(0x28, 0xb5, 0x2f, 0xfd, 0xa0);
const RAW_FRAME_HEADER = 9, RAW_BLOCK_HEADER = 3, RAW_BLOCK_BYTES = 128 << 10;
const rawFrameBytes = (size: number): number =>
  RAW_FRAME_HEADER + RAW_BLOCK_HEADER * blocksIn(size, RAW_BLOCK_BYTES) + size;

/** A frame is stored raw if compression saves less than this fraction. */
const LEAST_SAVING = 1 / 64;
const SAMPLES = 32, SAMPLE_BYTES = 1024;
/**
 * How many frames of an object are read and compressed at once. It is one for each processor, up to
 * four, and one more that keeps them busy while a finished frame is spooled.
 */
const FRAMES_AT_ONCE = Math.min(4, navigator.hardwareConcurrency) + 1;

/** Yields the headers and blocks of a zstd frame that holds `data` uncompressed. */
function* rawFrame(data: Uint8Array): Iterable<Uint8Array> {
  const header = Buffer.alloc(RAW_FRAME_HEADER);
  header.set(RAW_FRAME_START);
  header.writeUInt32LE(data.length, RAW_FRAME_START.length);
  yield header;
  for (let at = 0, isLast = false; !isLast; at += RAW_BLOCK_BYTES) {
    const block = data.subarray(at, at + RAW_BLOCK_BYTES), prefix = Buffer.alloc(RAW_BLOCK_HEADER);
    isLast = at + block.length === data.length;
    prefix.writeUIntLE(block.length << 3 | Number(isLast), 0, RAW_BLOCK_HEADER);
    yield* [prefix, block];
  }
}

/**
 * Fills `data` with the contents of `frame`, if that is a `rawFrame` of the same size, and returns
 * whether it is. This is much faster than calling zstd.
 */
function fromRawFrame(frame: Uint8Array, data: Uint8Array): boolean {
  if (frame.length !== rawFrameBytes(data.length)) return false;
  let at = 0;
  for (const part of rawFrame(data)) {
    const found = frame.subarray(at, at += part.length);
    if (part.buffer === data.buffer) part.set(found);
    else if (Buffer.compare(part, found) !== 0) return false;
  }
  return true;
}

/** Returns the compressed frame, or null if compression saves too little. */
async function compress(data: Uint8Array): Promise<Uint8Array | null> {
  const frame = await zstdLibrary().compress(data);
  return frame.length < data.length * (1 - LEAST_SAVING) ? frame : null;
}

/**
 * Estimates whether `data` is compressible, from evenly spaced samples that total 1/32 of a frame.
 */
async function mayCompress(data: Uint8Array): Promise<boolean> {
  const step = Math.max(SAMPLE_BYTES, Math.floor(data.length / SAMPLES));
  const samples = Array.from({ length: SAMPLES }, (_, i) => data.subarray(i * step))
    .map((rest) => rest.subarray(0, SAMPLE_BYTES));
  return await compress(Buffer.concat(samples)) !== null;
}

/** The total size of all frames that this process currently keeps in the spool. */
let spooledBytes = 0;

/**
 * The compressed frames of one object in the spool. All such frames together use at most a quarter
 * of the spool's free space, which leaves room for the packs that are being assembled.
 */
class SpooledFrames implements Disposable {
  #file: SpoolFile | null = null;
  #size = 0;

  constructor(private readonly spool: Spool) {}

  /** Returns the frame's offset in the spool file, or null if the spool has no room. */
  async add(frame: Uint8Array): Promise<number | null> {
    if (spooledBytes + frame.length > this.spool.freeBytes() / 4) return null;
    const at = this.#size;
    this.#size += frame.length;
    spooledBytes += frame.length;
    await (this.#file ??= this.spool.create()).write(frame, at);
    return at;
  }

  read(into: Uint8Array, at: number): Promise<void> {
    return this.#file!.read(into, at);
  }

  [Symbol.dispose](): void {
    spooledBytes -= this.#size;
    this.#file?.[Symbol.dispose]();
  }
}

interface Frame {
  /** The frame's offset in the encoded object. */
  readonly at: number;
  readonly length: number;
  readonly crc: number;
  readonly isRaw: boolean;
  /** The frame's offset in the spool file. If null, the frame is encoded again when it is read. */
  readonly spooledAt: number | null;
}

function encodeTable(size: number, frames: readonly Frame[]): Uint8Array {
  const table = Buffer.alloc(tableBytes(frames.length)), end = table.length - CRC_BYTES;
  table.set(ZSTD_MAGIC);
  table.writeUInt32LE(table.length - TABLE.name, TABLE.length);
  table.write(TABLE_NAME, TABLE.name);
  table.writeBigUInt64LE(BigInt(size), TABLE.size);
  frames.forEach(({ length, crc }, i) => {
    table.writeUInt32LE(crc, table.writeUInt32LE(length, TABLE.rows + i * ROW_BYTES));
  });
  table.writeUInt32LE(crc32(table.subarray(0, end)), end);
  return table;
}

/**
 * Reads the source's bytes for the frame with that number into `buffer`, and returns the filled
 * part.
 */
async function contentsOf(
  source: ByteSource,
  frame: number,
  buffer: Uint8Array,
): Promise<Uint8Array> {
  const data = buffer.subarray(0, source.size - frame * FRAME_BYTES);
  await source.read(data, frame * FRAME_BYTES);
  return data;
}

const frameBuffer = ({ size }: ByteSource) => new Uint8Array(Math.min(size, FRAME_BYTES));

async function makeFrames(source: ByteSource, spooled: SpooledFrames): Promise<Frame[]> {
  const count = blocksIn(source.size, FRAME_BYTES), frames: Frame[] = [];
  assert(count <= MOST_FRAMES, "an object is too large to be compressed");
  const buffers: Uint8Array[] = [];
  const encode = async (nr: number) => {
    const buffer = buffers.pop() ?? frameBuffer(source), followsRaw = frames.at(-1)?.isRaw;
    const data = await contentsOf(source, nr, buffer), crc = crc32(data);
    const frame = followsRaw && !await mayCompress(data) ? null : await compress(data);
    buffers.push(buffer);
    return { frame, crc, length: frame?.length ?? rawFrameBytes(data.length) };
  };
  let at = tableBytes(count);
  for await (
    const { frame, crc, length } of resultsInFlight(FRAMES_AT_ONCE, Array(count).keys(), encode)
  ) {
    frames.push({
      at,
      length,
      crc,
      isRaw: frame === null,
      // An object of one frame is not worth a spool file.
      spooledAt: frame === null || count === 1 ? null : await spooled.add(frame),
    });
    at += length;
  }
  return frames;
}

function framedSource(
  source: ByteSource,
  frames: readonly Frame[],
  spooled: SpooledFrames,
): ByteSource {
  const table = encodeTable(source.size, frames);
  /** Caches the frame that was encoded last, because the next read usually begins in it. */
  let last: { nr: number; buffer: Uint8Array; parts: Iterable<Uint8Array> } | null = null;
  const remake = async (nr: number, into: Uint8Array, offset: number) => {
    let own = last;
    last = null; // A concurrent call must not reuse this buffer.
    if (own?.nr !== nr) {
      const buffer = own?.buffer ?? frameBuffer(source);
      const data = await contentsOf(source, nr, buffer);
      own = {
        nr,
        buffer,
        parts: frames[nr].isRaw ? [...rawFrame(data)] : [await compress(data) ?? data],
      };
    }
    let { at } = frames[nr];
    for (const part of own.parts) {
      copyOverlap(part, at, into, offset);
      at += part.length;
    }
    if (at !== frames[nr].at + frames[nr].length) {
      throw new DamageError("it changed while it was compressed");
    }
    last = own;
  };
  return {
    size: frames.at(-1)!.at + frames.at(-1)!.length,
    async read(into, offset) {
      copyOverlap(table, 0, into, offset);
      for (const [nr, { at, length, spooledAt }] of frames.entries()) {
        const from = Math.max(at, offset), to = Math.min(at + length, offset + into.length);
        if (from >= to) continue;
        if (spooledAt === null) await remake(nr, into, offset);
        else await spooled.read(into.subarray(from - offset, to - offset), spooledAt + from - at);
      }
    },
  };
}

async function readTable(bytes: Bytes): Promise<ObjectLayout> {
  const damage = new DamageError("its table of compressed frames is damaged");
  const start = Buffer.from(await bytes.take(TABLE.rows));
  const size = Number(start.readBigUInt64LE(TABLE.size)), blocks = blocksIn(size, FRAME_BYTES);
  if (start.toString("latin1", TABLE.name, TABLE.size) !== TABLE_NAME) throw damage;
  if (blocks > MOST_FRAMES) throw damage;
  const rows = Buffer.from(await bytes.take(blocks * ROW_BYTES + CRC_BYTES));
  const crc = crc32(rows.subarray(0, -CRC_BYTES), crc32(start));
  if (crc !== rows.readUInt32LE(blocks * ROW_BYTES)) throw damage;
  const starts = [tableBytes(blocks)];
  for (let nr = 0; nr < blocks; nr++) {
    const length = rows.readUInt32LE(nr * ROW_BYTES);
    if (length === 0 || length > 2 * FRAME_BYTES) throw damage;
    starts.push(starts[nr] + length);
  }
  return {
    size,
    blockBytes: FRAME_BYTES,
    blocks,
    startOf: (nr) => starts[nr],
    decode(nr, frame, into) {
      const isFilled = fromRawFrame(frame, into) || zstdLibrary().decompress(frame, into);
      if (isFilled && crc32(into) === rows.readUInt32LE(nr * ROW_BYTES + 4)) return;
      throw new DamageError(`the frame for byte ${nr * FRAME_BYTES} does not unpack as it claims`);
    },
  };
}

export const zstdCodec = (spool: Spool): Codec => ({
  magic: ZSTD_MAGIC,
  prefixBytes: (decoded) =>
    tableBytes(MOST_FRAMES) + Math.ceil(decoded / FRAME_BYTES) * 2 * FRAME_BYTES,
  async encode(_key, source, resources) {
    const spooled = resources.use(new SpooledFrames(spool));
    return framedSource(source, await makeFrames(source, spooled), spooled);
  },
  readHead: (_key, bytes) => readTable(bytes),
});
