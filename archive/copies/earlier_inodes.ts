/**
 * Tells that a stamp is of an earlier inode. `fsck -y` can make an inode anew, with its old stamp and
 * with versions that count from 1 again; only its time of creation differs for certain.
 */

import type { InodeInfo } from "../../fs/live/volume.ts";
import { nullIfLost } from "../catalog/objects.ts";
import { Copies } from "./copies.ts";
import { PackReader } from "./pack_reader.ts";
import { contentsOf } from "../pack/editions.ts";
import type { ManifestEntry } from "../pack/manifest.ts";
import { millisecondsOf } from "../state/inodes.ts";
import { storedAt } from "../state/pack_records.ts";
import { currentStamp, type Stamp, trustedStamp } from "../state/stamp.ts";

/**
 * The stamp whose checksums the file's present data must have, trusted or not. Throws a TargetError
 * while only a target that cannot be read can tell: a wrong stamp would call new contents damaged.
 */
export async function recordedStamp(copies: Copies, info: InodeInfo): Promise<Stamp | null> {
  const stamp = currentStamp(info), { ino, crtime } = info;
  if (stamp === null || trustedStamp(info) !== null) return stamp;
  const [piece] = stamp.pieces, stored = (await copies.records.get(piece.pack))?.copies.values();
  if (stored?.some((copy) => storedAt(copy) < millisecondsOf(crtime))) return null;
  // The record may be lost too, or made anew, and a repaired copy is younger than its contents.
  const entries = await new PackReader(copies).entriesOf(piece.pack).catch(nullIfLost) ?? [];
  // Not by its place in the pack: after repacking, a stamp may name another file's equal contents.
  const own = entries.filter((e) => e.ino === ino && contentsOf(e.piece) === contentsOf(piece));
  const isEarlier = ({ crtime: other = crtime }: ManifestEntry) =>
    other.sec !== crtime.sec || other.nsec !== crtime.nsec;
  return own.length > 0 && own.every(isEarlier) ? null : stamp;
}
