/**
 * Compresses and decompresses single zstd frames. The host's libzstd is preferred, because it takes
 * a third less time than the runtime's zstd, and reuses its memory between frames. Hosts without
 * libzstd use the runtime's zstd. Each implementation can read the other's frames.
 */

import { constants, zstdCompressSync, zstdDecompressSync } from "node:zlib";
import { assert } from "../../../../fs/io/errors.ts";

const LEVEL = 1;
/**
 * Allows windows of up to 8 MiB, which the `zstd` program declares when it does not know the
 * input's size.
 */
const MOST_WINDOW_LOG = 23;
/**
 * Smaller data is compressed in this thread, since another thread would cost more than it saves.
 */
const LEAST_THREAD_BYTES = 64 << 10;

export interface ZstdLibrary {
  /**
   * Compresses `data`, which must not change until the promise has settled. With the host's
   * libzstd, large data is compressed in another thread, so several calls can run at once.
   */
  compress(data: Uint8Array): Promise<Uint8Array>;
  /** Fills `into`. Returns false if the frame is refused, or if its contents have another size. */
  decompress(frame: Uint8Array, into: Uint8Array): boolean;
}

/** The runtime's zstd is much slower if its output does not fit into one chunk. */
const chunkSizeFor = (size: number): number => size + 1024;

export const runtimeZstd: ZstdLibrary = {
  compress: (data) =>
    Promise.resolve(zstdCompressSync(data, {
      chunkSize: chunkSizeFor(data.length),
      params: { [constants.ZSTD_c_compressionLevel]: LEVEL },
    })),
  decompress(frame, into) {
    try {
      const data = zstdDecompressSync(frame, {
        chunkSize: chunkSizeFor(into.length),
        maxOutputLength: Math.max(1, into.length),
        params: { [constants.ZSTD_d_windowLogMax]: MOST_WINDOW_LOG },
      });
      into.set(data);
      return data.length === into.length;
    } catch {
      return false;
    }
  },
};

const COMPRESS = {
  parameters: ["pointer", "buffer", "usize", "buffer", "usize", "i32"],
  result: "isize",
} as const;

/**
 * The functions of libzstd. The sizes that they return are declared as signed, so that libzstd's
 * error codes appear as negative numbers.
 */
const CALLS = {
  ZSTD_createCCtx: { parameters: [], result: "pointer" },
  ZSTD_createDCtx: { parameters: [], result: "pointer" },
  ZSTD_compressBound: { parameters: ["usize"], result: "isize" },
  ZSTD_compressCCtx: COMPRESS,
  compressInThread: { ...COMPRESS, name: "ZSTD_compressCCtx", nonblocking: true },
  ZSTD_decompressDCtx: {
    parameters: ["pointer", "buffer", "usize", "buffer", "usize"],
    result: "isize",
  },
} as const;

/** The memory for one compression at a time: libzstd's context, and room for the frame. */
interface Encoder {
  readonly context: Deno.PointerValue;
  room: Uint8Array;
}

const withLength = (bytes: Uint8Array) => [bytes, BigInt(bytes.length)] as const;

/**
 * Returns whether a frame declares a larger window than we allow (RFC 8878, 3.1.1.1). libzstd must
 * refuse the same frames as the runtime, or `verify` could pass an object that another host cannot
 * read.
 */
function hasLargeWindow(frame: Uint8Array): boolean {
  const isOneSegment = (frame[4] & 0x20) !== 0;
  return !isOneSegment && frame[5] > (MOST_WINDOW_LOG - 10) << 3;
}

/** Returns null if the host has no libzstd. */
export function loadHostZstd(): ZstdLibrary | null {
  let c: Deno.DynamicLibrary<typeof CALLS>["symbols"];
  try {
    c = Deno.dlopen("libzstd.so.1", CALLS).symbols;
  } catch {
    return null;
  }
  const decoder = c.ZSTD_createDCtx(), idle: Encoder[] = [], busy = new Map<Encoder, Uint8Array>();
  return {
    async compress(data) {
      const encoder = idle.pop() ?? { context: c.ZSTD_createCCtx(), room: new Uint8Array(0) };
      const most = Number(c.ZSTD_compressBound(BigInt(data.length)));
      if (encoder.room.length < most) encoder.room = new Uint8Array(most);
      const { context, room } = encoder;
      const call = data.length < LEAST_THREAD_BYTES ? c.ZSTD_compressCCtx : c.compressInThread;
      // Keep `data` referenced, or the garbage collector could free it while the thread reads it.
      busy.set(encoder, data);
      const length = await call(context, ...withLength(room), ...withLength(data), LEVEL);
      busy.delete(encoder);
      idle.push(encoder);
      assert(length > 0, "a call of libzstd has failed");
      return room.slice(0, Number(length));
    },
    decompress(frame, into) {
      if (hasLargeWindow(frame)) return false;
      const length = c.ZSTD_decompressDCtx(decoder, ...withLength(into), ...withLength(frame));
      return Number(length) === into.length;
    },
  };
}

let fastest: ZstdLibrary | undefined;

export const zstdLibrary = (): ZstdLibrary => fastest ??= loadHostZstd() ?? runtimeZstd;
