/**
 * The steps by which an inode without links is deleted (items-and-operations §6.3, §6.4), each an
 * operation of its own.
 *
 * What makes it safe: with the inode's WRITE lock held, nlink 0, no use here, and no bit in an open
 * map fetched under this same grant of the lock, nobody can reach the inode. Every step checks all
 * of that again. The orphan item goes in the same hold as the inode item, so whatever interrupts a
 * deletion, a later attempt finds the inode again and resumes.
 */

import { INODE_GROUP_SIZE, TYPE_SYMLINK, TYPE_XATTR } from "../../format/constants.ts";
import { inodeKey, lastInodeKey, orphanKey, symlinkKey, xattrKey } from "../../format/item_keys.ts";
import type { Key } from "../../format/key.ts";
import { CMD_OPEN_INO_MAP, LOCK_WRITE, LOCK_WRITE_ONLY, OpenInoMap } from "../../format/wire.ts";
import type { ClusterLock } from "../engine/cluster_lock.ts";
import type { Fs } from "../engine/fs.ts";
import type { Op } from "../engine/op.ts";
import { deleteIndexItems, findInode, type InodeHandle, lockIndexItems } from "../ops/inode.ts";
import { deleteExtents } from "../ops/truncate.ts";
import { readHead } from "../ops/xattr_items.ts";
import { gatherTagRemoval } from "../ops/xattr.ts";

/** Items that an inode without data and attributes changes: two of indexes, its orphan item, its own. */
const BARE_ITEMS = 4;
/** Open maps kept; each is good only for one grant of its group's lock. */
const MAP_LIMIT = 64;
/** Upper bound of the items that one step changes. */
const STEP_ITEMS = 12;
/** No item of an inode has a greater type. */
const LAST_TYPE = 255;

interface GroupMap {
  readonly writeSeq: number;
  readonly map: OpenInoMap;
}

export class DeletionSteps {
  readonly #maps = new Map<number, GroupMap>();

  constructor(private readonly fs: Fs) {}

  /** One step of an inode's deletion; whether nothing is left to be done. */
  step(op: Op, ino: number): boolean {
    const h = this.#deletable(op, ino);
    if (h === null) return true;
    if ((h.isReg && deleteExtents(op, this.fs, h)) || this.#deleteXattr(op, h)) return false;
    this.#deleteInode(op, h);
    return true;
  }

  /** The inode if it may be deleted; null when it is gone, has links or is in use anywhere. */
  #deletable(op: Op, ino: number): InodeHandle | null {
    const { fs } = this;
    const h = findInode(op, fs, ino, LOCK_WRITE);
    // Used here: it comes back when it is not any more.
    if (h === null || h.inode.nlink > 0 || fs.refs.setUnlinked(ino, true)) return null;
    return this.#openElsewhere(op, h.lock, ino) ? null : h;
  }

  /**
   * Deletes those that have no items but their own, in one hold, and returns the others that are to
   * be deleted.
   */
  deleteBare(op: Op, inos: readonly number[]): number[] {
    const { fs } = this;
    const bare: InodeHandle[] = [], others: number[] = [];
    for (const ino of inos) {
      const h = this.#deletable(op, ino);
      if (h === null) continue;
      const behind = inodeKey(ino).inc();
      if (fs.items.next(op, h.lock, behind, lastInodeKey(ino, LAST_TYPE)) !== null) {
        others.push(ino);
        continue;
      }
      lockIndexItems(op, fs, h);
      bare.push(h);
    }
    if (bare.length === 0) return others;
    op.lock(fs.locks.orphan(), LOCK_WRITE_ONLY);
    op.hold({ allocating: false, items: bare.length * BARE_ITEMS });
    op.apply();
    for (const h of bare) this.#removeInode(op, h);
    return others;
  }

  /** Is the inode in use by another mount? Asks at most once per grant of the group's lock. */
  #openElsewhere(op: Op, lock: ClusterLock, ino: number): boolean {
    const group = Math.floor(ino / INODE_GROUP_SIZE);
    const known = this.#maps.get(group);
    if (known === undefined || known.writeSeq !== lock.writeSeq) {
      op.waitPinned(this.#fetchMap(group, lock.writeSeq));
    }
    return known.map.test(ino % INODE_GROUP_SIZE);
  }

  async #fetchMap(group: number, writeSeq: number): Promise<void> {
    const map = await this.requestMap(group);
    if (this.#maps.size >= MAP_LIMIT) this.#maps.clear();
    this.#maps.set(group, { writeSeq, map });
  }

  /** The inodes of a group that other mounts use. */
  async requestMap(group: number): Promise<OpenInoMap> {
    const request = OpenInoMap.alloc();
    request.args.groupNr = group;
    const bytes = await this.fs.link.request(CMD_OPEN_INO_MAP, request.args.bytes);
    return OpenInoMap.at(bytes);
  }

  /** Deletes the first xattr item with what its tags did, in one hold; false when there is none. */
  #deleteXattr(op: Op, h: InodeHandle): boolean {
    const { fs } = this;
    const item = fs.items.next(
      op,
      h.lock,
      xattrKey(h.ino, 0, 0, 0),
      lastInodeKey(h.ino, TYPE_XATTR),
    );
    if (item === null) return false;
    const undo = item.key.fourth === 0 ? gatherTagRemoval(op, fs, h, readHead(item)) : null;
    op.hold({ allocating: false, items: STEP_ITEMS });
    op.apply();
    fs.items.delete(op, h.lock, item.key);
    if (undo !== null) undo();
    return true;
  }

  /** The last hold: index items, symlink target, orphan item and inode item. */
  #deleteInode(op: Op, h: InodeHandle): void {
    const { fs } = this;
    const { ino, lock } = h;
    op.lock(fs.locks.orphan(), LOCK_WRITE_ONLY);
    lockIndexItems(op, fs, h);
    const parts: Key[] = [];
    const last = lastInodeKey(ino, TYPE_SYMLINK);
    for (let key = symlinkKey(ino, 0);;) {
      const part = fs.items.next(op, lock, key, last);
      if (part === null) break;
      parts.push(part.key);
      key = part.key.inc();
    }
    op.hold({ allocating: false, items: STEP_ITEMS });
    op.apply();
    for (const key of parts) fs.items.delete(op, lock, key);
    this.#removeInode(op, h);
  }

  /** Apply: the inode's own item, and those that say where it is. */
  #removeInode(op: Op, h: InodeHandle): void {
    const { fs } = this;
    const { ino, lock } = h;
    deleteIndexItems(op, fs, h);
    fs.items.deleteForce(op, fs.locks.orphan(), orphanKey(ino), lock);
    fs.items.delete(op, lock, inodeKey(ino), h.item);
    fs.trans.addInodes(op, -1);
    fs.counters.add("inode_deleted");
  }
}
