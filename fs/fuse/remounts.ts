/**
 * What `mount -o remount` changes. The kernel does not tell a FUSE filesystem, and enforces neither
 * `ro` for ioctls nor any rule for access times: both are read from the table of mounts.
 */

import { isReadOnly } from "../engine/generic_options.ts";
import type { MountEntry, MountWatch } from "../sys/mount_table.ts";

export class Remounts {
  readonly #watch: MountWatch;
  #seen: MountEntry | undefined;
  #options: readonly string[];

  /** `options` are the generic ones that it was mounted with. */
  constructor(watch: MountWatch, options: readonly string[]) {
    this.#watch = watch;
    this.#options = options;
  }

  /** The generic options now, in the same array while nothing changes; the last ones once detached. */
  options(): readonly string[] {
    const [entry] = this.#watch.entries();
    if (entry === undefined || entry === this.#seen) return this.#options;
    this.#seen = entry;
    // The table has no word for strictatime: it is what holds without another.
    return this.#options = ["strictatime", ...entry.options, entry.readOnly ? "ro" : "rw"];
  }

  /** Where the root is mounted; undefined once it is detached. */
  get target(): string | undefined {
    return this.#watch.entries().find(({ root }) => root === "/")?.target;
  }

  get readOnly(): boolean {
    return isReadOnly(this.options());
  }
}
