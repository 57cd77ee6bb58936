/**
 * Detects a source file that was rewritten with its old size and mtime. The ctime cannot show that,
 * because a new name, owner or attribute changes it too. So the source's data is compared with the
 * checksums in the imported file's stamp.
 */

import type { InodeInfo, Range } from "../../../fs/live/volume.ts";
import { RuntimeDigest } from "../../base/hasher.ts";
import type { SourceFile } from "../../base/import_source.ts";
import { sha256Of } from "../../stored/pack/manifest.ts";
import { clipped, encodeMap, endOf } from "../../stored/pack/sparse_map.ts";
import type { Archive } from "../../stored/state/home.ts";
import { trustedStamp } from "../../stored/state/stamp.ts";

const READ_BYTES = 4 << 20;

/**
 * Returns true only if the source's file provably has the inode's contents. Throws if it cannot be
 * read. `onData` receives the data in order.
 */
export async function hasContentsOf(
  { signal }: Archive,
  info: InodeInfo,
  open: () => SourceFile | Promise<SourceFile>,
  onData?: (data: Uint8Array, offset: number) => void,
): Promise<boolean> {
  const stamp = trustedStamp(info);
  if (stamp === null) return false;
  await using file = await open();
  const buffer = new Uint8Array(Math.min(READ_BYTES, info.size));
  let data: Range[] | undefined;
  for (const { offset, bytes, map, sha256 } of stamp.pieces) {
    const ranges = map === undefined
      ? [{ offset: 0, length: bytes }]
      : clipped(data ??= await Array.fromAsync(file.dataRanges()), { offset, length: bytes });
    if (map !== undefined && sha256Of(encodeMap(ranges, bytes)) !== map.sha256) return false;
    const digest = new RuntimeDigest();
    for (const range of ranges) {
      for (let at = range.offset; at < endOf(range); at += READ_BYTES) {
        signal.throwIfAborted();
        const chunk = buffer.subarray(0, endOf(range) - at);
        await file.read(chunk, offset + at);
        digest.update(chunk);
        onData?.(chunk, offset + at);
      }
    }
    if (digest.finish() !== sha256) return false;
  }
  return true;
}
