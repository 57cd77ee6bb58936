/**
 * Handles the requests on open directories. READDIRPLUS saves the LOOKUPs that follow a listing. It
 * includes only inodes that are available at once: a listing neither takes a lock from another
 * mount nor reads a block for them.
 */

import { DIRENT_FIRST_POS, DT_DIR, ROOT_INO } from "../../format/constants.ts";
import { O_NOATIME } from "../../format/linux.ts";
import type { Op } from "../engine/op.ts";
import { UnlistedHome } from "../ops/archive_home.ts";
import { dtOf } from "../ops/entries.ts";
import { readInode } from "../ops/inode.ts";
import { inodeAtHand, readdir } from "../ops/readdir.ts";
import * as abi from "./abi.ts";
import { type HandlerTable, run, type ServeContext } from "./handler.ts";
import { isHiddenName } from "./hidden_tree.ts";
import type { KnownNames } from "./known_names.ts";
import { Listings } from "./listings.ts";
import { LEASE_MS } from "./name_leases.ts";
import { type FuseRequest, OUT_BYTES } from "./request.ts";
import type { Handler } from "./session.ts";
import { putKnownEntry } from "./shown_blocks.ts";

/** An entry in a reply to READDIRPLUS. */
interface Listed {
  readonly ino: number;
  /** The offset of the entry's fuse_entry_out in the reply. */
  readonly at: number;
  readonly nameLength: number;
  readonly isDirectory: boolean;
}

export function listingHandlers(context: ServeContext, known: KnownNames, table: HandlerTable) {
  const { refs } = context.fs;
  const listings = new Listings();
  table[abi.OPENDIR] = (req) => {
    const ino = req.ino, handle = listings.open();
    refs.open(ino);
    req.undo = () => refs.release(ino);
    return abi.putOpen(req.out.view, 0, handle, 0);
  };
  table[abi.RELEASEDIR] = (req) => {
    listings.close(req.u64(0));
    refs.release(req.ino);
    return 0;
  };
  table[abi.READDIR] = table[abi.READDIRPLUS] = readdirHandler(context, known, listings);
}

function readdirHandler(context: ServeContext, known: KnownNames, listings: Listings): Handler {
  const { fs, times, leases, listers } = context;
  const home = new UnlistedHome();
  return (req) => {
    const dir = req.ino, handle = req.u64(0), from = req.position(8);
    const room = Math.min(req.u32(16), OUT_BYTES), lead = abi.direntLead(req.opcode);
    const { view, bytes } = req.out;
    const openFlags = req.u32(32), isAccess = from === 0 && (openFlags & O_NOATIME) === 0;
    // To open a directory by its file handle, the kernel searches each parent for the child's name,
    // and must find it. Only the kernel opens without flags: a program gets at least O_LARGEFILE.
    const hidesHome = dir === ROOT_INO && openFlags !== 0;
    const wantsInodes = listers.lists(req.pid) && lead > 0;
    leases.returned(req.pid);
    return run(fs, req, (op) => {
      const { inode, lock } = readInode(op, fs, dir);
      const unlisted = hidesHome ? home.find(op, fs) : 0;
      const end = listings.end(handle, from, inode.nextReaddirPos);
      const leasing = wantsInodes && leases.available(req.pid, lock), listed: Listed[] = [];
      let at = 0, previous = -1;
      if (lead > 0) bytes.fill(0, 0, room);
      readdir(op, fs, dir, from, (ino, pos, type, names, off, nameLength) => {
        if (unlisted !== 0 && ino === unlisted) return true;
        // An entry's cookie is the position of the next existing entry (behaviours NS-4).
        if (previous >= 0) abi.setDirentNext(view, previous, pos);
        if (pos >= end && pos >= DIRENT_FIRST_POS) return false;
        if (at + lead + abi.align8(abi.DIRENT + nameLength) > room) return false;
        if (leasing && pos >= DIRENT_FIRST_POS) {
          listed.push({ ino, at, nameLength, isDirectory: type === DT_DIR });
        }
        previous = at += lead;
        at += abi.putDirent(view, bytes, at, ino, pos + 1, dtOf(type), names, off, nameLength);
        return true;
      });
      if (isAccess) times.visited(dir, inode, true);
      if (listed.length > 0) addInodes(context, known, op, req, listed);
      return at;
    });
  };
}

/**
 * Adds the inode's attributes to each listed entry whose name the kernel may cache
 * (name_leases.ts), if the inode is available at once. The kernel counts each such entry as one
 * lookup.
 */
function addInodes(
  context: ServeContext,
  known: KnownNames,
  op: Op,
  req: FuseRequest,
  listed: readonly Listed[],
): void {
  const { fs, leases } = context;
  const given = listed.filter(({ ino, at, nameLength }) => {
    if (isHiddenName(req.ino, req.out.bytes, at + abi.ENTRY_OUT + abi.DIRENT, nameLength)) {
      return false;
    }
    const lock = fs.locks.readableInode(ino);
    if (lock === null || !leases.available(req.pid, lock)) return false;
    const inode = inodeAtHand(op, fs, lock, ino);
    if (inode === null || !leases.suits(ino, inode)) return false;
    putKnownEntry(context, req.out.view, at, ino, inode, LEASE_MS);
    return true;
  });
  if (given.length === 0) return;
  op.apply();
  // Take a lease on the directory's lock too, so that the mount keeps that lock. While the thread
  // processes the reply, it may wait for another thread's LOOKUP of a listed name, and that LOOKUP
  // needs the directory's lock.
  leases.grant(req.pid, fs.locks.inode(req.ino));
  for (const { ino, at, nameLength, isDirectory } of given) {
    fs.refs.addLookup(ino);
    leases.grant(req.pid, fs.locks.inode(ino));
    const name = at + abi.ENTRY_OUT + abi.DIRENT;
    known.set(req.ino, req.out.bytes.subarray(name, name + nameLength), ino, isDirectory);
  }
  req.undo = () => given.forEach(({ ino }) => fs.refs.forget(ino, 1));
}
