/**
 * The directory that an export writes into, and the staging directory in which its files are built.
 *
 * Invariant: the staging directory is private, and was created by this process.
 */

import { basename, dirname } from "node:path";
import { EBUSY } from "../../../format/errno.ts";
import { FsError } from "../../../fs/io/errors.ts";
import type { Stat } from "../../../fs/live/stat.ts";
import { exists, realPath } from "../../../fs/sys/paths.ts";
import { rethrowIfFatal } from "../../base/errors.ts";
import { ACCESS_ACL, DEFAULT_ACL } from "../../stored/catalog/record.ts";
import { isWithin, namesOf } from "../history/paths.ts";
import { DirectoryHandle } from "./handles.ts";

/**
 * The mode of a directory that an export has created but not finished. The sticky bit distinguishes
 * it from other directories.
 */
export const UNFINISHED_MODE = 0o1700;
export const STAGING = ".scoutfs-export";

/** Removes the ACLs that a new directory has inherited, so that its files do not inherit them. */
export function dropAcls(dir: DirectoryHandle): void {
  dir.removeXattr(DEFAULT_ACL);
  dir.removeXattr(ACCESS_ACL);
}

export class Destination implements Disposable {
  readonly root: DirectoryHandle;
  /**
   * The root's status from before the staging directory was created, which changed the root's
   * times.
   */
  readonly found: Stat;
  /** Whether this export has created the root. */
  readonly isNew: boolean;
  readonly staging: DirectoryHandle;
  #last: { path: string; handle: DirectoryHandle } | null = null;

  /** `mode` is used if the directory has to be created. */
  constructor(readonly path: string, mode: number) {
    using opening = new DisposableStack();
    this.isNew = !exists(path);
    try {
      this.root = opening.use(DirectoryHandle.at(path, mode));
      const busy = new FsError(EBUSY, "another export is writing there");
      if (!this.root.tryLock()) throw busy;
      this.found = this.root.stat()!;
      this.removeStaging();
      if (!this.root.makeDirectory(STAGING, 0o700)) throw busy;
      this.staging = opening.use(this.root.directory(STAGING));
      dropAcls(this.staging);
    } catch (e) {
      throw this.named(rethrowIfFatal(e));
    }
    opening.move();
  }

  named({ errno, message }: FsError): FsError {
    return new FsError(errno, `${this.path}: ${message}`);
  }

  /** Opens the directory at a path below the root. The handle is valid until the next call. */
  directoryAt(path: string): DirectoryHandle {
    const last = this.#last;
    if (path === "") return this.root;
    if (last?.path === path) return last.handle;
    const start = last && isWithin(path, last.path) ? last : { path: "", handle: this.root };
    let { handle } = start;
    for (const name of namesOf(path).slice(namesOf(start.path).length)) {
      using _passed = handle === start.handle ? null : handle;
      handle = handle.directory(name);
    }
    last?.handle[Symbol.dispose]();
    this.#last = { path, handle };
    return handle;
  }

  /**
   * Removes the staging directory, including the numbered files that an interrupted export has
   * left.
   */
  removeStaging(): void {
    if (this.root.stat(STAGING) === null) return;
    using staging = this.root.directory(STAGING);
    for (const name of staging.names()) if (/^\d+$/.test(name)) staging.remove(name);
    this.root.remove(STAGING, { isDirectory: true });
  }

  /** Removes the root if this export has created it. Call it only before anything is written. */
  abandon(): void {
    this.removeStaging();
    if (!this.isNew) return;
    const path = realPath(this.path);
    using parent = DirectoryHandle.at(dirname(path), 0o777);
    parent.remove(basename(path), { isDirectory: true });
  }

  [Symbol.dispose](): void {
    try {
      this.removeStaging();
    } catch (e) {
      // Ignore the failure. The export has already reported why the filesystem fails, and the next
      // export removes the staging directory.
      rethrowIfFatal(e);
    }
    for (const handle of [this.#last?.handle, this.staging, this.root]) handle?.[Symbol.dispose]();
  }
}
