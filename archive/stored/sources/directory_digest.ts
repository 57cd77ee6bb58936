/**
 * Computes a digest of the `statx` results of a source directory and of its entries, except its
 * subdirectories. A repeated import uses the digest to skip unchanged directories. If the digest is
 * the same, none of these entries has changed, because any change of contents, attributes or ACLs
 * updates the ctime.
 *
 * Invariant: no digest is returned if a change could leave the ctime unchanged.
 */

import { S_IFDIR, S_IFMT } from "../../../format/linux.ts";
import { bytesOfText } from "../../../format/text.ts";

import type { Stat } from "../../../fs/live/stat.ts";
import { RuntimeDigest } from "../../base/hasher.ts";

/**
 * Two changes within this time can get the same ctime. `TICK_MS` allows for one tick of the
 * kernel's clock. `COARSE_TICK_MS` applies to a filesystem that stores only whole seconds.
 */
const TICK_MS = 20, COARSE_TICK_MS = 2000;
const HELD_CHARS = 1 << 16;

export class DirectoryDigest {
  readonly #hash = new RuntimeDigest();
  #text = "";
  #isKnown = true;

  /**
   * `own` describes the directory itself. `began` is a time before `own` and the entries were read.
   */
  constructor(own: Stat, private readonly began: number) {
    this.#add("", own);
  }

  add(name: string, stat: Stat): void {
    if ((stat.mode & S_IFMT) === S_IFDIR) return;
    // A bind-mounted file can come from any filesystem, so its ctime cannot be trusted.
    if (stat.isMountRoot) this.#isKnown = false;
    else this.#add(name, stat);
  }

  #add(name: string, stat: Stat): void {
    const { exactIno, mode, uid, gid, links, size, mtime, ctime, isMountRoot } = stat;
    const tick = ctime.nsec === 0 ? COARSE_TICK_MS : TICK_MS;
    if (ctime.sec * 1000 + ctime.nsec / 1e6 + tick > this.began) this.#isKnown = false;
    this.#text += `${name}/${exactIno} ${mode} ${uid} ${gid} ${links} ${size} ${isMountRoot} ` +
      `${mtime.sec}.${mtime.nsec} ${ctime.sec}.${ctime.nsec}/`;
    if (this.#text.length > HELD_CHARS) this.#flush();
  }

  #flush(): void {
    this.#hash.update(bytesOfText(this.#text));
    this.#text = "";
  }

  finish(): string | null {
    this.#flush();
    return this.#isKnown ? this.#hash.finish() : null;
  }
}
