/**
 * What every file must contain, kept apart from all that the archive records.
 *
 * Inode numbers and data versions come a second time in these lives. So each write gets a modification
 * time of its own, by which its contents are known on any volume, also after a restore.
 */

import assert from "node:assert/strict";
import { Buffer } from "node:buffer";
import { sha256Of } from "../../../../archive/stored/pack/manifest.ts";
import { isFile, millisecondsOf } from "../../../../archive/stored/state/inodes.ts";
import {
  currentStamp,
  newestStamp,
  type Stamp,
  trustedStamp,
} from "../../../../archive/stored/state/stamp.ts";
import { BLOCK, type ModelDisk, type Node, OFFLINE } from "../../model/disk.ts";
import { infoOf } from "../../model/volume.ts";

/** The contents of a file from one write to the next. It is never empty, and has no holes. */
export interface Version {
  /** The same for all versions of a file. */
  readonly file: symbol;
  readonly time: number;
  readonly bytes: Uint8Array;
  readonly previous: Version | null;
  /** It was saved under another name, and renamed over the previous one. */
  readonly isNewInode: boolean;
  /** Whether a stamp of it was ever committed. */
  wasCopied: boolean;
}

export const filesOf = (disk: ModelDisk): [path: string, Node][] =>
  [...disk.tree()].filter(([, node]) => isFile(node));

const isStampOf = ({ bytes }: Version, stamp: Stamp | null): boolean =>
  stamp?.size === bytes.length &&
  stamp.pieces.every((p) => p.sha256 === sha256Of(bytes.subarray(p.offset, p.offset + p.length)));

const stateOf = ({ mtime, dataVersion }: Node): string => `${millisecondsOf(mtime)} ${dataVersion}`;

export class Versions {
  readonly #byTime = new Map<number, Version>();
  /** Earlier contents for which a restore has made up a time, since it could not learn their own. */
  readonly #reverted = new Map<string, Version>();
  /** The same by that time alone, for when a further restore has to go back from them. */
  readonly #revertedAt = new Map<number, Version>();
  /** Their inodes, until the administrator has checked that the restore told of them. */
  readonly untold = new Set<number>();
  /** For each inode that fsck has made anew, what it had before. */
  readonly remadeFrom = new Map<Version, Version>();
  /** Blocks that the data device has damaged. */
  readonly rotten = new WeakSet<Uint8Array>();

  /** After a write to a file that is online. */
  add(disk: ModelDisk, ino: number, previous: Version | null, isNewInode = false): Version {
    const time = millisecondsOf(disk.get(ino).mtime), file = previous?.file ?? Symbol();
    const version = { file, time, bytes: disk.read(ino), previous, isNewInode, wasCopied: false };
    this.assign(disk.get(ino), version);
    return version;
  }

  /** Before a file with that modification time is imported. */
  addImported(mtime: Node["mtime"], bytes: Uint8Array): Version {
    const time = millisecondsOf(mtime), file = Symbol();
    const version = { file, time, bytes, previous: null, isNewInode: true, wasCopied: false };
    this.assign({ mtime }, version);
    return version;
  }

  /** The inode has a new modification time, and these contents. */
  assign({ mtime }: Pick<Node, "mtime">, version: Version): void {
    assert.ok(!this.#byTime.has(millisecondsOf(mtime)), "two versions have one time");
    this.#byTime.set(millisecondsOf(mtime), version);
  }

  of(node: Node): Version {
    return this.#reverted.get(stateOf(node)) ?? this.#byTime.get(millisecondsOf(node.mtime)) ??
      assert.fail(`inode ${node.ino} has a time at which nothing was written`);
  }

  /** The file's first version, also from before its inode was made anew. */
  firstOf(version: Version): Version {
    const earlier = version.previous ?? this.remadeFrom.get(version);
    return earlier === undefined ? version : this.firstOf(earlier);
  }

  /** The version, and what its inode had before fsck made it anew, if the bytes stayed. */
  withSameBytes(version: Version): Version[] {
    const before = this.remadeFrom.get(version);
    const isSame = before !== undefined && Buffer.compare(before.bytes, version.bytes) === 0;
    return [version, ...isSame ? this.withSameBytes(before) : []];
  }

  /** Looks at a file that a restore has made, which is offline. */
  noteRestored(node: Node): void {
    const stamp = currentStamp(node), time = millisecondsOf(node.mtime), later = time + 2000;
    const own = this.#reverted.get(stateOf(node)) ?? this.#byTime.get(time);
    if (own !== undefined && isStampOf(own, stamp)) return;
    for (const last of [this.#byTime.get(later), this.#revertedAt.get(later)]) {
      for (let old = last; old; old = old.previous ?? this.remadeFrom.get(old)) {
        if (!isStampOf(old, stamp)) continue;
        this.#reverted.set(stateOf(node), old);
        this.#revertedAt.set(time, old);
        return void this.untold.add(node.ino);
      }
    }
  }

  /** The numbers of the online blocks that are not as they were written. */
  wrongBlocks(node: Node): number[] {
    const { bytes } = this.of(node);
    return [...node.blocks].flatMap(([nr, block]) => {
      const right = bytes.subarray(nr * BLOCK, (nr + 1) * BLOCK);
      return block === OFFLINE || Buffer.compare(block.subarray(0, right.length), right) === 0
        ? []
        : [nr];
    });
  }

  /** Whether the volume alone has all of the file. */
  isWholeOnline(node: Node): boolean {
    return !node.blocks.values().some((block) => block === OFFLINE) &&
      this.wrongBlocks(node).length === 0;
  }

  /** For each commit: no wrong byte was staged or restored, and no version has another checksum. */
  check(node: Node): void {
    const version = this.of(node), { bytes } = version, what = `inode ${node.ino}`;
    const blocks = Math.ceil(bytes.length / BLOCK);
    assert.ok([bytes.length, blocks * BLOCK].includes(node.size), `${what} has a wrong size`);
    assert.equal(node.blocks.size, blocks, `${what} has holes`);
    for (const nr of this.wrongBlocks(node)) {
      assert.ok(this.rotten.has(node.blocks.get(nr)!), `${what} has wrong bytes in block ${nr}`);
    }
    for (const { offset, length, sha256 } of trustedStamp(infoOf(node))?.pieces ?? []) {
      const right = sha256Of(bytes.subarray(offset, offset + length));
      assert.equal(sha256, right, `${what} has a stamp with another checksum`);
      version.wasCopied = true;
    }
    // A file that was written again while its pack was stored still gets the earlier version's stamp.
    const stamp = newestStamp(node.xattrs);
    for (let old = version.previous; old !== null && !old.wasCopied; old = old.previous) {
      old.wasCopied = isStampOf(old, stamp);
    }
  }
}
