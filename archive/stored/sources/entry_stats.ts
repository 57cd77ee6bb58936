/**
 * Calls `statx` on all entries of a directory, with reused buffers.
 * `Descriptor.stat` allocates new buffers for each call, which costs several times as much as the
 * call itself.
 *
 * Invariant: calls of `each` on one `EntryStats` must not overlap, because they share the buffers.
 */

import { setImmediate } from "node:timers/promises";
import { textOfBytes } from "../../../format/text.ts";
import type { Descriptor } from "../../../fs/live/descriptor.ts";
import { DIRENT_LENGTH, DIRENT_NAME, isName } from "../../../fs/live/names.ts";
import {
  decodeStatx,
  type Stat,
  STATX_BYTES,
  STATX_FIELDS,
  STATX_FLAGS,
} from "../../../fs/live/stat.ts";

/**
 * After this many entries, yield to the event loop, so that signals and the progress display are
 * handled.
 */
const ENTRIES_PER_PAUSE = 1024;

export class EntryStats {
  readonly #entries = new Uint8Array(32768);
  readonly #view = new DataView(this.#entries.buffer);
  readonly #statx = new Uint8Array(STATX_BYTES);
  #count = 0;

  /** Throws at the first entry that cannot be read. */
  async each(
    dir: Descriptor,
    isLeftOut: (name: string) => boolean,
    onEntry: (name: string, stat: Stat) => void,
  ): Promise<void> {
    const entries = this.#entries, statx = this.#statx;
    for (let end; (end = await dir.call("getdents64", dir.fd, entries, entries.length)) > 0;) {
      for (let at = 0; at < end; at += this.#view.getUint16(at + DIRENT_LENGTH, true)) {
        const bytes = entries.subarray(at + DIRENT_NAME, entries.indexOf(0, at + DIRENT_NAME));
        const name = textOfBytes(bytes);
        if (!isName(name) || isLeftOut(name)) continue;
        await dir.call("statx", dir.fd, name, STATX_FLAGS, STATX_FIELDS, statx);
        onEntry(name, decodeStatx(statx));
        if (++this.#count % ENTRIES_PER_PAUSE === 0) await setImmediate();
      }
    }
  }
}
