/**
 * ScoutFS volumes as a library: open devices or image files for reading, without a mount, and look
 * at everything in them; call a running mount; or use its archive (docs/developers/library.md).
 *
 * @example List the root directory and read a file
 * ```ts
 * import { openVolumeReader } from "./mod.ts";
 *
 * const volume = openVolumeReader("meta.img", "data.img");
 * for (const entry of volume.readdir(1)) {
 *   console.log(entry.ino, new TextDecoder().decode(entry.name));
 * }
 * const bytes = volume.read(volume.resolve("dir/file"), 0, 1024);
 * console.log(bytes.length);
 * volume.close();
 * ```
 *
 * Failures are `FsError`s with a Linux errno and one line that says what and where.
 *
 * @module
 */

import { VolumeReader } from "./fs/volume/reader.ts";
import { SystemRandom } from "./fs/sys/clock.ts";
import { useFastCrc32c } from "./fs/sys/crc.ts";
import { openDevice } from "./fs/sys/device.ts";
import { openVolume } from "./fs/volume/open.ts";

export { VolumeReader } from "./fs/volume/reader.ts";
export type { DirEntry, FileExtent, IndexEntry } from "./fs/volume/reader.ts";
export type { TreeItem } from "./fs/trees/btree.ts";
export type { Device } from "./fs/io/device.ts";
export { CorruptError, DeviceError, FsError, StaleError } from "./fs/io/errors.ts";
export { openVolume } from "./fs/volume/open.ts";
export { checkVolume, isSound } from "./fs/check/check.ts";
export type { CheckOptions, CheckStats, Problem, Report } from "./fs/check/check.ts";
export { Inode } from "./format/items.ts";
export { Key } from "./format/key.ts";

export { QuotaRuleVal } from "./format/items.ts";
export { bytesOfText, textOfBytes } from "./format/text.ts";
export type { AttributeChanges, Attributes, ExactTime } from "./fs/live/attributes.ts";
export type { OpenOptions } from "./fs/live/descriptor.ts";
export type { Extent } from "./fs/live/extents.ts";
export { openFile } from "./fs/live/file.ts";
export type {
  LiveFile,
  MoveRequest,
  StageRequest,
  StatMore,
  VersionedRange,
} from "./fs/live/file.ts";
export type { ReferringEntry, Total, XattrIndexEntry } from "./fs/live/finding.ts";
export { openMount } from "./fs/live/mount.ts";
export type { LiveMount, StatfsMore, Waiter, WaitFailure } from "./fs/live/mount.ts";
export { type MountedVolume, openMountedVolume } from "./fs/live/mounted_volume.ts";
export { stageCopy } from "./fs/live/stage_copy.ts";
export * from "./fs/live/volume.ts";
export * from "./archive/host/client/library.ts";

/**
 * Opens a volume for reading. The devices may be in use: the reader sees the state that was last
 * committed when it opened them. Throws FsError or DeviceError.
 */
export function openVolumeReader(metaPath: string, dataPath: string): VolumeReader {
  useFastCrc32c();
  const meta = openDevice(metaPath, { write: false });
  try {
    const data = openDevice(dataPath, { write: false });
    try {
      return new VolumeReader(openVolume(meta, data), new SystemRandom());
    } catch (e) {
      data.close();
      throw e;
    }
  } catch (e) {
    meta.close();
    throw e;
  }
}
