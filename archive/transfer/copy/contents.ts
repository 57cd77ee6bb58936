/**
 * Supplies a file's bytes for copying: from the volume, or from the source of the file's import.
 */

import type { FsError } from "../../../fs/io/errors.ts";
import type { Range, VolumeFile } from "../../../fs/live/volume.ts";
import { rethrowIfFatal, SourceAwayError } from "../../base/errors.ts";
import type { SourceFile } from "../../base/import_source.ts";
import { inFlight } from "../../base/in_flight.ts";
import type { CutReader, ReadableFile } from "../read/cuts.ts";
import { checkListed, ListedChecksums, Origins, readListed } from "../read/origins.ts";
import { failureOf } from "../../stored/copies/retries.ts";
import type { SurveyedFile } from "../../stored/copies/survey.ts";
import { lengthOf } from "../../stored/pack/sparse_map.ts";
import type { Cut } from "../../stored/pack/writer.ts";
import type { Archive } from "../../stored/state/home.ts";
import { type Origin, originOf } from "../../stored/state/origin.ts";

const SOURCE_READS_AT_ONCE = 16;

export interface FileContents {
  dataRanges(): AsyncIterable<Range>;
  read(cut: Cut): AsyncIterable<Uint8Array>;
  /**
   * True if the caller must read all pieces of the file, each once and in order. Reading the last
   * piece fails if the whole file has a wrong checksum.
   */
  readonly mustBeReadWhole: boolean;
  /** True if only one call of `read` may be in progress at a time. */
  readonly isSequential: boolean;
}

/** Reads from the volume. `version` is the required data version; null accepts any. */
export const volumeContents = (
  open: VolumeFile,
  version: bigint | null,
  reader: CutReader,
): FileContents => ({
  dataRanges: () => open.dataRanges(),
  read: (cut) => reader.read(open, version, cut),
  mustBeReadWhole: false,
  isSequential: false,
});

export async function importedContents(
  { signal }: Archive,
  { info }: SurveyedFile,
  origin: Origin,
  source: SourceFile,
  reader: CutReader,
): Promise<FileContents> {
  const isListed = origin.checksums !== undefined, checksums = new ListedChecksums(origin);
  // If an earlier copy of the file has failed, verify its checksum before storing anything.
  // Otherwise each retry of a file with a wrong checksum would store all but its last piece again.
  if (isListed && failureOf(info) !== null) {
    await checkListed(source, origin, () => signal.throwIfAborted());
  }
  const readable: ReadableFile = {
    async read(into, offset) {
      await source.read(into, offset);
      checksums.update(into, offset);
      return into.length;
    },
    // Always report the imported version: the data in the source stays the same, whatever happens
    // to the inode meanwhile.
    version: () => Promise.resolve(info.dataVersion),
    offlineRanges: () => Promise.resolve([]),
  };
  return {
    dataRanges: () => source.dataRanges(),
    async *read(cut) {
      yield* reader.read(readable, info.dataVersion, cut);
      if (cut.offset + cut.bytes === origin.size) checksums.finish();
    },
    mustBeReadWhole: isListed,
    isSequential: true,
  };
}

/**
 * Reads small imported files. Returns each file's bytes or error. Leaves out files with holes, and
 * skips the remaining files of a source that has turned out to be unreachable.
 */
export async function readSmallImported(archive: Archive, files: readonly SurveyedFile[]) {
  const found = new Map<SurveyedFile, Uint8Array | FsError>(), away = new Set<number>();
  await using origins = new Origins(archive);
  await inFlight(SOURCE_READS_AT_ONCE, files, async (file) => {
    const origin = originOf(file.info)!;
    if (away.has(origin.import)) return;
    try {
      await using source = await origins.open(origin);
      const isDense = lengthOf(await Array.fromAsync(source.dataRanges())) === origin.size;
      if (isDense) found.set(file, await readListed(source, origin));
    } catch (e) {
      if (e instanceof SourceAwayError && !e.isPartial) away.add(origin.import);
      found.set(file, rethrowIfFatal(e));
    }
  });
  return found;
}
