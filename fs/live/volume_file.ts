/**
 * Implements `VolumeFile` and `ScratchFile`, through which the archive agent reads, stages and
 * releases file data on a real mount. Ordinary releases, and the staging of small files, use
 * `Volume.change` instead (batch_calls.ts).
 */

import { SM_SIZE } from "../../format/constants.ts";
import { EINVAL, EIO, ENXIO, EOPNOTSUPP, ESTALE } from "../../format/errno.ts";
import {
  O_CREAT,
  O_DIRECT,
  O_NOATIME,
  O_TMPFILE,
  O_WRONLY,
  SEEK_DATA,
  SEEK_HOLE,
} from "../../format/linux.ts";
import { assert, FsError, nullFor } from "../io/errors.ts";
import { O_EXCL } from "../sys/c_values.ts";
import type { InodeOpener } from "./by_number.ts";
import { type Descriptor } from "./descriptor.ts";
import { LiveFile } from "./file.ts";
import type { Range, ScratchFile, VolumeFile } from "./volume.ts";
import { SCRATCH_PREFIX } from "../../format/archive_names.ts";

/** SYNC_FILE_RANGE_WAIT_BEFORE, _WRITE and _WAIT_AFTER. */
const WRITE_AND_WAIT = 7;

const wholeBlocks = (bytes: number): number => Math.ceil(bytes / SM_SIZE) * SM_SIZE;

/** Yields the ranges of a file that are not holes. Works on any filesystem. */
export async function* dataRangesOf(file: Descriptor): AsyncGenerator<Range> {
  const seek = (from: number, whence: number) =>
    file.call("lseek", file.fd, from, whence).catch(nullFor(ENXIO));
  for (let from = 0, empty = -1;;) {
    const offset = await seek(from, SEEK_DATA);
    const end = offset === null ? null : await seek(offset, SEEK_HOLE);
    if (offset === null || end === null) return;
    if (end > offset) yield { offset, length: end - offset };
    // The range is empty. The file may have changed between the two seeks, so retry once at this
    // offset.
    else if (offset !== empty) empty = offset;
    else throw new FsError(EIO, `${file.path} has both data and a hole at byte ${offset}`);
    from = wholeBlocks(end);
  }
}

export class MountedFile implements VolumeFile {
  /**
   * A descriptor for writing. It is opened only when needed, because opening for writing breaks
   * other programs' file leases, and can fail where reading works.
   */
  #writer: Promise<LiveFile> | null = null;

  private constructor(readonly reader: LiveFile, private readonly readsPages: boolean) {}

  static async open(inodes: InodeOpener, ino: number): Promise<MountedFile> {
    const isAlias = inodes.way === "agent";
    // In `.scoutfs/agent`, O_DIRECT needs no alignment, and tells the mount not to cache the data.
    return new MountedFile(await inodes.open(ino, O_NOATIME | (isAlias ? O_DIRECT : 0)), !isAlias);
  }

  #writable(): Promise<LiveFile> {
    return this.#writer ??= this.reader.reopen(O_WRONLY).catch((e) => {
      this.#writer = null;
      throw e;
    });
  }

  read(into: Uint8Array, offset: number): Promise<number> {
    return this.reader.read(into, offset);
  }

  async version(): Promise<bigint> {
    const { reader } = this;
    // A read through the page cache sees changes that were made through a memory mapping. Those
    // changes raise the data_version only when their pages are written back, so write them back
    // first.
    if (this.readsPages) await reader.call("sync_file_range", reader.fd, 0, 0, WRITE_AND_WAIT);
    return (await reader.statMore()).dataVersion;
  }

  dataRanges(): AsyncGenerator<Range> {
    return dataRangesOf(this.reader);
  }

  /** Returns one range for each offline extent. */
  async offlineRanges(within: Range): Promise<Range[]> {
    const end = wholeBlocks(within.offset + within.length), found: Range[] = [];
    for await (const extents of this.reader.extents(within.offset, end)) {
      for (const e of extents) {
        const offset = Math.max(within.offset, Number(e.logical));
        const length = Math.min(end, Number(e.logical + e.length)) - offset;
        if (e.offline && length > 0) found.push({ offset, length });
      }
    }
    return found;
  }

  async stage(dataVersion: bigint, offset: number, data: Uint8Array): Promise<void> {
    await (await this.#writable()).stage({ dataVersion, offset, data });
  }

  async stageFrom(
    stage: bigint,
    range: Range,
    from: ScratchFile,
    fromOffset: number,
  ): Promise<void> {
    assert(from instanceof LiveFile, "a scratch file of another kind of volume");
    const { reader } = this, shift = fromOffset - range.offset;
    const refusal = (errno: number, why: string) =>
      new FsError(errno, `cannot stage at byte ${range.offset} of ${reader.path}: ${why}`);
    const { size, dataVersion } = await reader.attributes(["size", "dataVersion"]);
    if (dataVersion !== stage) throw refusal(ESTALE, "its contents have changed");
    // Move each extent separately, because a move cannot cross an extent boundary in the
    // destination.
    const parts = await this.offlineRanges(range), length = wholeBlocks(range.length);
    if (parts.reduce((sum, part) => sum + part.length, 0) !== length) {
      throw refusal(EINVAL, "not all of the range is offline");
    }
    // If the last block of the scratch file reaches beyond the end of the staged file, truncate the
    // scratch file. Moving those extra bytes would make the staged file longer.
    if (range.offset + length > size && (await from.stat()).size > Number(size) + shift) {
      await from.call("ftruncate", from.fd, Number(size) + shift);
    }
    for (const { offset, length } of parts) {
      await reader.moveBlocks({
        from,
        fromOffset: offset + shift,
        length,
        toOffset: offset,
        stage,
      });
    }
    // A move silently skips holes in the source, so check that nothing is still offline.
    if ((await this.offlineRanges(range)).length > 0) throw refusal(EINVAL, "data is missing");
  }

  async release(dataVersion: bigint, range: Range): Promise<void> {
    await (await this.#writable()).release({ dataVersion, ...range });
  }

  async punch(dataVersion: bigint, range: Range): Promise<void> {
    await (await this.#writable()).punchOffline({ dataVersion, ...range });
  }

  async [Symbol.asyncDispose](): Promise<void> {
    await this.reader.close();
    await (await this.#writer)?.close();
  }
}

export async function openScratchFile(dir: LiveFile): Promise<ScratchFile> {
  const path = `scratch file in ${dir.path}`;
  const unnamed = await dir.openAt(".", O_TMPFILE | O_WRONLY, path).catch(nullFor(EOPNOTSUPP));
  if (unnamed !== null) return new LiveFile(unnamed);
  // FUSE supports O_TMPFILE only since Linux 6.1. Without it, create a named file and unlink it.
  const name = SCRATCH_PREFIX + crypto.randomUUID();
  const file = new LiveFile(await dir.openAt(name, O_CREAT | O_EXCL | O_WRONLY, path));
  try {
    await dir.call("unlinkat", dir.fd, name, 0);
  } catch (e) {
    await file.close();
    throw e;
  }
  return file;
}
