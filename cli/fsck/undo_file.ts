/**
 * Chooses and creates the undo file of one repair (fs/repair/undo.ts).
 *
 * Invariant: a file that the administrator has not named is created only at the first write. So a
 * sound volume passes `fsck -y` at boot, even while the state directory is read-only.
 */

import { EINVAL, EIO, strerror } from "../../format/errno.ts";
import type { Device } from "../../fs/io/device.ts";
import { FsError } from "../../fs/io/errors.ts";
import { UndoDevice, UndoFile, type UndoFiles, undoIdentity } from "../../fs/repair/undo.ts";
import { stateDir } from "../../fs/sys/host_dirs.ts";
import { createFile, removeFile, runtimePath } from "../../fs/sys/paths.ts";
import { errnoOfFailure } from "../terminal/output.ts";

/** Creates and opens undo files, even if their names are not UTF-8. */
export const UNDO_FILES: UndoFiles = {
  create: (path) => createFile(path, { mustBeNew: true }),
  reach: runtimePath,
};

export class RepairUndo implements Disposable {
  /** Null until the file has been created. */
  file: UndoFile | null = null;

  /** `wanted` is the file's path, true for a file in the state directory, or false for none. */
  constructor(
    private readonly meta: Device,
    private readonly data: Device,
    private readonly wanted: string | boolean,
  ) {
    if (typeof wanted === "string") this.file = this.#create(wanted);
  }

  /** The file's path, or null if nothing has been saved. */
  get path(): string | null {
    return this.file !== null && this.file.bytesSaved > 0 ? this.file.path : null;
  }

  /** Makes each write save the old contents first, and fail if they cannot be saved. */
  wrap(dev: Device, index: 0 | 1): Device {
    if (this.wanted === false) return dev;
    return new UndoDevice(dev, () => this.file ??= this.#createInStateDir(), index);
  }

  [Symbol.dispose](): void {
    this.file?.close();
    if (this.file?.bytesSaved === 0) removeFile(this.file.path);
  }

  #create(path: string): UndoFile {
    return new UndoFile(path, undoIdentity(this.meta, this.data), UNDO_FILES);
  }

  #createInStateDir(): UndoFile {
    const dir = `${stateDir()}/undo`, time = new Date().toISOString().slice(0, 19);
    try {
      Deno.mkdirSync(runtimePath(dir), { recursive: true, mode: 0o700 });
      return this.#create(`${dir}/${time}Z.${Deno.pid}`);
    } catch (e) {
      const why = e instanceof FsError
        ? e.message
        : `${dir}: ${strerror(errnoOfFailure(e) ?? EIO)}`;
      // Not the failure's own errno: the repair would take ENOSPC for a full metadata device.
      throw new FsError(
        EINVAL,
        `no undo file can be saved (${why}): name one with --undo FILE, or add --no-undo`,
      );
    }
  }
}
