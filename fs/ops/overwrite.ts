/**
 * Prepares a change that overwrites a file's stored bytes. Data is written in place, and can reach
 * the device before the transaction that raises the file's data_version. After a crash, the file
 * would then have new bytes under its old version. If the archive has a copy of that version, it
 * would not copy the new bytes, and a later release would put the old ones back.
 *
 * Invariant: writing and punching overwrite no byte while the file's last committed version has a
 * copy. The cost is one commit for the first overwrite after each copy.
 *
 * Truncating zeroes the rest of the new last block without this step. If a crash undoes the
 * truncate, those zeros are damage, and the copy has the file's true contents.
 */

import { IMPORTED_VERSION, ORIGIN_XATTR, stampXattr } from "../../format/archive_names.ts";
import { SM_SIZE } from "../../format/constants.ts";
import { xattrNameHash } from "../../format/hash.ts";
import { bytesOfText } from "../../format/text.ts";
import type { Fs } from "../engine/fs.ts";
import type { HoldOptions, Op } from "../engine/op.ts";
import { touch } from "./file.ts";
import { gatherUpdate, type InodeHandle, writeInode } from "./inode.ts";
import { findXattr } from "./xattr_items.ts";

/**
 * Whether a write at `pos` can change stored bytes. A write at the file's end can, if an
 * uncommitted truncate has cut the last block short: the bytes behind the cut still belong to the
 * committed file.
 */
export function isOverwrite(fs: Fs, { ino, inode: { size } }: InodeHandle, pos: number): boolean {
  if (pos < size) return true;
  return size % SM_SIZE !== 0 && size < (fs.committedVersions.of(fs.trans.seq, ino)?.size ?? 0);
}

/**
 * Makes sure that the file's committed version has no copy, by raising the version and committing
 * if necessary. Call this while gathering, and only if the whole file is online: offline blocks
 * cannot be staged for a version without a copy. It suspends the operation if a commit has to come
 * first. "version raised" means that it has applied the operation, which the caller must end and
 * then run again. `hold` is the hold that the caller's change needs, so that a change without space
 * fails before the version is raised.
 *
 * After "ready", the apply phase may call `fs.committedVersions.forget`. The file's later
 * overwrites in this transaction then need not search its attributes for a copy.
 */
export function prepareOverwrite(
  op: Op,
  fs: Fs,
  h: InodeHandle,
  hold: HoldOptions,
): "ready" | "version raised" {
  const { trans } = fs, committed = fs.committedVersions.of(trans.seq, h.ino)?.version;
  // A write during a commit may be deferred to the next transaction, so it is always checked.
  if (h.dataSeq === trans.seq && committed === undefined && !trans.isFrozen) return "ready";
  const current = h.inode.dataVersionBig;
  if (hasCopy(op, fs, h, current)) {
    raiseVersion(op, fs, h, hold);
    return "version raised";
  }
  if (committed !== undefined && committed !== current && hasCopy(op, fs, h, committed)) {
    // If the commit is already under way, this waits until the next transaction is open.
    op.transSeq();
    op.wait(trans.sync());
  }
  return "ready";
}

/**
 * Whether the archive would take this version's contents from a pack or from an import's source.
 */
function hasCopy(op: Op, fs: Fs, { ino, lock }: InodeHandle, version: bigint): boolean {
  const has = (text: string) => {
    const name = bytesOfText(text);
    return findXattr(op, fs, lock, ino, name, xattrNameHash(name)) !== null;
  };
  return has(stampXattr(version)) || (version === IMPORTED_VERSION && has(ORIGIN_XATTR));
}

function raiseVersion(op: Op, fs: Fs, h: InodeHandle, hold: HoldOptions): void {
  const seq = gatherUpdate(op, fs, [{ h, dataSeq: true }], hold);

  op.apply();
  fs.committedVersions.note(seq, h.ino, h.inode);
  const changed = h.edit();
  touch(fs, changed);
  changed.dataSeq = seq;
  changed.bumpDataVersion();
  changed.bumpVersion();
  writeInode(op, fs, h, seq);
}
