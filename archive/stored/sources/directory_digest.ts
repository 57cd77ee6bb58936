/**
 * A digest of what `statx` tells of a directory and of its entries, but for the directories in it. While
 * it stays the same, none of them has changed: new contents, attributes and ACLs all move the ctime.
 *
 * Invariant: there is no digest where a change could leave the ctime as it is.
 */

import { S_IFDIR, S_IFMT } from "../../../format/linux.ts";
import { bytesOfText } from "../../../format/text.ts";
import type { Descriptor } from "../../../fs/live/descriptor.ts";
import type { Stat } from "../../../fs/live/stat.ts";
import { RuntimeDigest } from "../../base/hasher.ts";

/** The types of statfs(2) that keep a ctime. FUSE, FAT and SMB may make one up from the mtime. */
const KEEP_CTIME = new Set(Object.values({
  bcachefs: 0xca451a4e,
  btrfs: 0x9123683e,
  ceph: 0x00c36400,
  ext: 0xef53,
  f2fs: 0xf2f52010,
  gfs2: 0x01161970,
  gpfs: 0x47504653,
  lustre: 0x0bd00bd0,
  nfs: 0x6969,
  overlay: 0x794c7630,
  tmpfs: 0x01021994,
  xfs: 0x58465342,
  zfs: 0x2fc12fc1,
}));
/** A second change within so long can get the same ctime: a tick of the kernel, or whole seconds. */
const TICK_MS = 20, COARSE_TICK_MS = 2000;
const HELD_CHARS = 1 << 16;

export async function keepsCtime(inode: Descriptor): Promise<boolean> {
  const statfs = new Uint32Array(30);
  await inode.call("fstatfs", inode.fd, new Uint8Array(statfs.buffer));
  return KEEP_CTIME.has(statfs[0]);
}

export class DirectoryDigest {
  readonly #hash = new RuntimeDigest();
  #text = "";
  #isKnown = true;

  /** `began`: a time before `own` and all entries were read. */
  constructor(own: Stat, private readonly began: number) {
    this.#add("", own);
  }

  add(name: string, stat: Stat): void {
    if ((stat.mode & S_IFMT) === S_IFDIR) return;
    // A file that is mounted there may be of any filesystem.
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
