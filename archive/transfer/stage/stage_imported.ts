/**
 * Reads the offline chunks of an imported file from its source, for staging.
 *
 * Invariants:
 * - If the import's list has a checksum for the file, the whole file is read and checked before any
 *   byte is staged.
 * - A staged file is copied before the rest of its import, because it takes space on the data
 *   device and can be released only once it has a copy.
 */

import type { InodeInfo, Range, VolumeFile } from "../../../fs/live/volume.ts";
import { ENOSPC } from "../../../format/errno.ts";
import { nullFor } from "../../../fs/io/errors.ts";
import { endOf, lengthOf, within } from "../../stored/pack/sparse_map.ts";
import type { Archive } from "../../stored/state/home.ts";
import { changeAll } from "../../stored/state/inodes.ts";
import { type Origin, originOf } from "../../stored/state/origin.ts";
import { IMPORTED, TO_COPY } from "../../stored/state/queues.ts";
import { blocksOf, without } from "../read/compare.ts";
import { checkListed, chunked, Origins, readListed } from "../read/origins.ts";
import { rotated } from "../read/tape_order.ts";

/**
 * Moves an imported file to the head of `TO_COPY`, so that it is copied first. Call this for every
 * file before making room to stage it. A file is moved only if it still has its origin, and is
 * queued in `IMPORTED` or `TO_COPY`.
 */
export async function copyFirst({ volume }: Archive, info: InodeInfo): Promise<void> {
  const first = TO_COPY.entry(0);
  const remove = [...IMPORTED.entriesOf(info), ...TO_COPY.entriesOf(info)]
    .filter((name) => name !== first[0]);
  if (remove.length === 0 || originOf(info) === null) return;
  const change = { ino: info.ino, set: [first], remove };
  await changeAll(volume, [change]).catch(nullFor(ENOSPC));
}

/** Returns `range`, extended at both ends to whole chunks. */
export function chunksAround(range: Range, size: number, chunkBytes: number): Range {
  const offset = range.offset - range.offset % chunkBytes;
  const end = Math.min(size, Math.ceil(endOf(range) / chunkBytes) * chunkBytes);
  return blocksOf({ offset, bytes: Math.max(0, end - offset) });
}

export interface ImportedStaging {
  readonly open: VolumeFile;
  readonly range: Range;
  /** The byte to begin with. */
  readonly wanted: number;
  onData(bytes: number): void;
  /** Called for each hole, before any data is put. */
  clear(hole: Range): Promise<void>;
  /** Stages a chunk. `data` is padded with zeros to whole blocks. */
  put(chunk: Range, data: Uint8Array): Promise<void>;
}

/**
 * Stages the offline chunks in `staging.range` from the import's source. Throws a `DamageError` if
 * the source's file has changed, or does not match its listed checksum.
 */
export async function stageImported(archive: Archive, origin: Origin, staging: ImportedStaging) {
  const { size, checksums } = origin, { chunkBytes } = archive.policy, { open, onData } = staging;
  const offline = await open.offlineRanges(chunksAround(staging.range, size, chunkBytes));
  if (offline.length === 0) return;
  await using origins = new Origins(archive);
  await using source = await origins.open(origin);
  const whole = checksums && size <= chunkBytes ? await readListed(source, origin) : null;
  if (checksums && whole === null) await checkListed(source, origin, () => onData(0));
  const data = await Array.fromAsync(source.dataRanges());
  const blocks = data.map(({ offset, length }) => blocksOf({ offset, bytes: length }));
  // Clear the holes of the whole file: staging reserves space ahead, and blocks that have space
  // cannot be punched.
  const all = blocksOf({ offset: 0, bytes: size });
  const uncleared = lengthOf(data) === size ? [] : await open.offlineRanges(all);
  for (const hole of without(uncleared, blocks)) await staging.clear(hole);
  const chunks = [...chunked(offline.flatMap((range) => within(data, range)), chunkBytes)];
  const first = Math.max(0, chunks.findIndex((chunk) => endOf(chunk) > staging.wanted));
  for (const chunk of rotated(chunks, first)) {
    const { offset, length } = chunk;
    const bytes = new Uint8Array(blocksOf({ offset, bytes: length }).length);
    if (whole === null) await source.read(bytes.subarray(0, length), offset);
    else bytes.set(whole.subarray(offset, offset + length));
    onData(length);
    await staging.put(chunk, bytes);
  }
}
