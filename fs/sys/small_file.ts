/**
 * Reads the small files that users name: configurations, keys, certificates and passwords. A slip
 * can name a disk image or a device instead. Lists of paths can be long, so archive/base/lists.ts
 * streams them, and limits each line. The readers of secret keys examine the file before they read
 * it, and have lower limits.
 *
 * Invariant: little more than the limit is read, whatever size the file reports.
 */

import { Buffer } from "node:buffer";
import { EFBIG } from "../../format/errno.ts";
import { FsError } from "../io/errors.ts";
import { runtimePath } from "./paths.ts";

/** Twenty times the size of a bundle of all public certificate authorities. */
const MOST_BYTES = 4 << 20;
const CHUNK_BYTES = 64 << 10;

export class OversizedError extends FsError {
  /** The message without the file's name. */
  readonly reason: string;

  constructor(name: string, mostBytes: number) {
    const reason = `it is larger than ${mostBytes >> 20} MiB, the limit for such a file`;
    super(EFBIG, `${name}: ${reason}`);
    this.reason = reason;
  }
}

/** Throws `OversizedError`, or the runtime's error. */
export function readSmallFile(path: string): Uint8Array {
  using file = Deno.openSync(runtimePath(path));
  const chunks: Uint8Array[] = [];
  for (let size = 0; size <= MOST_BYTES;) {
    const chunk = new Uint8Array(CHUNK_BYTES), count = file.readSync(chunk);
    if (count === null) return Buffer.concat(chunks);
    chunks.push(chunk.subarray(0, count));
    size += count;
  }
  throw new OversizedError(path, MOST_BYTES);
}

/** Like `readSmallFile`, without blocking the process. */
export const loadSmallFile = async (path: string): Promise<Uint8Array> =>
  await loadSmallStream(path, (await Deno.open(runtimePath(path))).readable);

/** `name` stands for the stream in the error. */
export async function loadSmallStream(
  name: string,
  stream: AsyncIterable<Uint8Array>,
  mostBytes = MOST_BYTES,
): Promise<Uint8Array> {
  const chunks: Uint8Array[] = [];
  let size = 0;
  for await (const chunk of stream) {
    if ((size += chunk.length) > mostBytes) throw new OversizedError(name, mostBytes);
    chunks.push(chunk);
  }
  return Buffer.concat(chunks);
}
