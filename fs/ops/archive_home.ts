/**
 * Gives the archive's directory special treatment, so that no user, quota or recursive command
 * stops the agent (docs/filesystem/access.md). The reference treats it as any other directory.
 */

import { HOME_NAME, SCRATCH_PREFIX, STATE_NAME } from "../../format/archive_names.ts";
import { ROOT_INO } from "../../format/constants.ts";
import { EPERM } from "../../format/errno.ts";
import { direntHash } from "../../format/hash.ts";
import { bytesOfText, textOfBytes } from "../../format/text.ts";
import { LOCK_READ } from "../../format/wire.ts";
import { ROOT_CALLER } from "../engine/caller.ts";
import type { Fs } from "../engine/fs.ts";
import type { Op } from "../engine/op.ts";
import { CorruptError, errnoError } from "../io/errors.ts";
import { findEntry } from "./entries.ts";
import { findInode, type InodeHandle } from "./inode.ts";
import { nextBackref } from "./paths.ts";

/**
 * How many ancestors of a new file are searched for the archive's directory. The archive's own
 * files lie in directories such as `.archive/packs/XX`.
 */
const MAX_DEPTH = 3;

const isHome = (dir: number, name: Uint8Array): boolean =>
  dir === ROOT_INO && textOfBytes(name) === HOME_NAME;

const [HOME, STATE] = [HOME_NAME, STATE_NAME].map(bytesOfText);

function find(op: Op, fs: Fs, dir: number, name: Uint8Array): number {
  const lock = fs.locks.inode(dir);
  op.lock(lock, LOCK_READ);
  return findEntry(op, fs, lock, dir, name, direntHash(name))?.ino ?? 0;
}

/**
 * Returns the inode of the archive's `state` file, or 0 if the volume has no archive. It goes by
 * the names, which a user could create, so trust only what no user can set on that inode.
 */
export function findState(op: Op, fs: Fs): number {
  const home = find(op, fs, ROOT_INO, HOME);
  return home === 0 ? 0 : find(op, fs, home, STATE);
}

/**
 * Tells a listing of the root which entry to leave out, so that `rm -r`, `chown -R` and
 * `rsync --delete` do not find the archive's directory. Somebody's own `.archive` stays visible.
 */
export class UnlistedHome {
  /** Remembered, so that later listings take no lock from the agent's node. */
  #recognized = 0;

  /** Returns the inode of the archive's directory, or 0. Call it while gathering. */
  find(op: Op, fs: Fs): number {
    try {
      const home = find(op, fs, ROOT_INO, HOME);
      if (home === this.#recognized) return home;
      const state = findState(op, fs);
      if (state === 0 || !findInode(op, fs, state, LOCK_READ)?.inode.hasRetention) return 0;
      return this.#recognized = home;
    } catch (e) {
      if (e instanceof CorruptError) return 0; // A damaged archive must not make the root unreadable.
      throw e;
    }
  }
}

/**
 * Whether the caller is root, and `dir` is the archive's directory or lies at most two levels below
 * it. Creating an inode there is exempt from quotas. Call it while gathering.
 */
export function isForArchive(op: Op, fs: Fs, dir: number): boolean {
  if ((op.caller ?? ROOT_CALLER).uid !== 0) return false;
  for (let depth = 0; depth < MAX_DEPTH && dir !== ROOT_INO; depth++) {
    const link = nextBackref(op, fs, dir, 0, 0);
    if (link === null) return false;
    if (isHome(link.dir, link.entry.name)) return true;
    dir = link.dir;
  }
  return false;
}

const SCRATCH = bytesOfText(SCRATCH_PREFIX);

/**
 * Whether the agent is creating a scratch file to stage into, which may use the space reserved for
 * staging. `name` is null for O_TMPFILE. Call it while gathering.
 */
export function isScratch(op: Op, fs: Fs, dir: number, name: Uint8Array | null): boolean {
  const isNamedSo = name === null || SCRATCH.every((byte, i) => name[i] === byte);
  return isNamedSo && isForArchive(op, fs, dir);
}

/** Throws EPERM if a user other than root tries to rename the archive's directory. */
export function refuseMovingHome(op: Op, dir: number, name: Uint8Array, h: InodeHandle): void {
  const isUser = (op.caller ?? ROOT_CALLER).uid !== 0;
  if (isUser && h.isDir && h.inode.uid === 0 && isHome(dir, name)) throw errnoError(EPERM);
}
