/**
 * Tells that a stamp is of an earlier inode. `fsck -y` can make an inode anew, with its old stamp and
 * with versions that count from 1 again; only its time of creation differs for certain.
 *
 * Invariant: the manifest is looked for on all targets, whatever the record says, and nothing is recorded.
 * A repair takes the stamp's contents from wherever they are, and would put them over the new ones.
 */

import type { InodeInfo } from "../../../fs/live/volume.ts";
import { isObstacle } from "../../base/errors.ts";
import { unreadable } from "../../base/first_readable.ts";
import { Copies } from "./copies.ts";
import { type CopyLocation, locationsOf, readListedManifest } from "./listing.ts";
import { contentsOf } from "../pack/editions.ts";
import type { ManifestEntry } from "../pack/manifest.ts";
import type { Archive } from "../state/home.ts";
import { millisecondsOf } from "../state/inodes.ts";
import { storedAt } from "../state/pack_records.ts";
import { currentStamp, type Stamp, trustedStamp } from "../state/stamp.ts";
import type { FsError } from "../../../fs/io/errors.ts";

/** Of each batch of work, the last manifest by inode: files that are copied together mostly share a pack. */
const lastRead = new WeakMap<Copies, { pack: string; byInode: Map<number, ManifestEntry[]> }>();

/** None if the manifest is lost. */
async function entriesOf({ targets, id: archive }: Archive, id: string) {
  const locations: CopyLocation[] = [], failures: FsError[] = [];
  const note = (e: unknown) => void failures.push(unreadable(e));
  for (const target of targets.values()) {
    await locationsOf([target], id).then((found) => locations.push(...found)).catch(note);
  }
  const read = await readListedManifest({ id, facts: null, locations }, archive).catch(note);
  if (read === undefined && failures.some(isObstacle)) throw failures.find(isObstacle);
  return read?.manifest.entries ?? [];
}

/**
 * The stamp whose checksums the file's present data must have, trusted or not. Throws a TargetError
 * while only a target that cannot be read can tell: a wrong stamp would call new contents damaged.
 */
export async function recordedStamp(copies: Copies, info: InodeInfo): Promise<Stamp | null> {
  const stamp = currentStamp(info), { ino, crtime } = info;
  if (stamp === null || trustedStamp(info) !== null) return stamp;
  const [piece] = stamp.pieces, { pack } = piece;
  const stored = (await copies.records.get(pack))?.copies.values();
  if (stored?.some((copy) => storedAt(copy) < millisecondsOf(crtime))) return null;
  // The record may be lost too, or made anew, and a repaired copy is younger than its contents.
  if (lastRead.get(copies)?.pack !== pack) {
    const entries = await entriesOf(copies.archive, pack);
    lastRead.set(copies, { pack, byInode: Map.groupBy(entries, (entry) => entry.ino) });
  }
  // Not by its place in the pack: after repacking, a stamp may name another file's equal contents.
  const ofInode = lastRead.get(copies)!.byInode.get(ino) ?? [];
  const own = ofInode.filter((entry) => contentsOf(entry.piece) === contentsOf(piece));
  const isEarlier = ({ crtime: other = crtime }: ManifestEntry) =>
    other.sec !== crtime.sec || other.nsec !== crtime.nsec;
  return own.length > 0 && own.every(isEarlier) ? null : stamp;
}
