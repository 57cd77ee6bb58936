/** Staging from a copy that is read in order: a file, pipe or device. */

import { SM_SIZE } from "../../format/constants.ts";
import { EIO, errnoText } from "../../format/errno.ts";
import { printable } from "../../format/text.ts";
import { errnoOf, FsError } from "../io/errors.ts";
import { mapMemory } from "../sys/memory.ts";
import { type Descriptor, IoctlError } from "./descriptor.ts";
import type { LiveFile, VersionedRange } from "./file.ts";

/** Bytes of one ioctl. */
const PIECE = 1 << 20;

/** A piece that the mount refused, in the reference's words. */
export class StageError extends FsError {
  constructor(errno: number, bytes: number) {
    super(errno, `stage returned -1, not ${bytes}: error ${errnoText(errno)}`);
  }
}

/** `to` must be open for writing. What was staged before a failure stays. */
export async function stageCopy(
  from: Descriptor,
  to: LiveFile,
  range: VersionedRange,
  onProgress?: (bytes: number) => void,
): Promise<void> {
  const { dataVersion } = range, offset = BigInt(range.offset), length = BigInt(range.length);
  if (length > PIECE) await checkEnd(to, offset + length);
  const buffer = mapMemory(PIECE);
  for (let done = 0n; done < length;) {
    const data = buffer.subarray(0, Math.min(PIECE, Number(length - done)));
    await readAll(from, data);
    await to.stage({ dataVersion, offset: offset + done, data }).catch((e) => {
      throw e instanceof IoctlError ? new StageError(e.errno, data.length) : e;
    });
    done += BigInt(data.length);
    onProgress?.(Number(done));
  }
}

/** Reads exactly `buffer`; pipes give what they have. */
async function readAll(from: Descriptor, buffer: Uint8Array): Promise<void> {
  for (let rest = buffer; rest.length > 0;) {
    const n = await from.call("read", from.fd, rest, rest.length).catch((e) => {
      throw new FsError(EIO, `archive read returned -1: ${errnoText(errnoOf(e))}`);
    });
    if (n === 0) throw new FsError(EIO, "archive read returned 0: end of file");
    rest = rest.subarray(n);
  }
}

/**
 * A copy that does not fit is that of another file. The mount would refuse only its last piece, when
 * the others have become the contents.
 */
async function checkEnd(file: LiveFile, end: bigint): Promise<void> {
  const size = BigInt((await file.stat()).size);
  if (end === size || (end < size && end % BigInt(SM_SIZE) === 0n)) return;
  const has = `'${printable(file.path)}' has ${size} bytes`;
  throw new FsError(EIO, `nothing staged: the data would end at byte ${end}, ${has}`);
}
