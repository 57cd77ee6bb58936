/**
 * Compares what a restore would make with the inode that has its name.
 *
 * Invariant: contents are the same only by their checksums. Online data is read for that; offline data
 * is what the file's own stamp says, since staging checks it.
 */

import type { InodeInfo } from "../../../fs/live/volume.ts";
import type { ArchiveEnv } from "../../base/env.ts";
import { type InodeRecord, storedTime } from "../../stored/catalog/record.ts";
import { compareOnline } from "../read/compare.ts";
import { dataKeyOf } from "../../stored/pack/editions.ts";
import type { Piece } from "../../stored/pack/manifest.ts";
import { REPAIR_ADVICE } from "../../stored/state/damage.ts";
import { isFile } from "../../stored/state/inodes.ts";
import { lacksStamp, originOf } from "../../stored/state/origin.ts";
import { stampForStaging, trustedStamp } from "../../stored/state/stamp.ts";
import type { Item } from "../history/inventory.ts";
import { KnownPacks } from "../history/known_packs.ts";
import { readRanges } from "../read/piece.ts";
import { differenceOf } from "../build/taken_names.ts";

export type Likeness =
  | { readonly is: "same" }
  /** It seems to be the same by its size, version and time. */
  | { readonly is: "uncompared"; readonly why: string }
  | { readonly is: "different"; readonly why: string; readonly isDamaged?: true };

const SAME: Likeness = { is: "same" };
const different = (what: string): Likeness => (
  { is: "different", why: `exists with ${what}, and was left as it is` }
);
const OTHER_CONTENTS = different("other contents");

function seemsToBe(info: InodeInfo, { size, version, mtime: [sec, nsec] }: InodeRecord): boolean {
  return info.size === size && `${info.dataVersion}` === version && info.mtime.sec === sec &&
    info.mtime.nsec === nsec;
}

/** Whether the item is the copy of this very file, which still waits for its source. */
export const isCopiedImport = (info: InodeInfo, { record, pieces, wanted }: Item): boolean =>
  originOf(info) !== null && pieces !== null && wanted === undefined && info.ino === record.ino &&
  seemsToBe(info, record) && `${storedTime(info.crtime)}` === `${record.crtime}`;

const cutOf = ({ offset, bytes, map }: Piece): string => `${offset} ${bytes} ${map?.sha256}`;

async function compareContents(
  env: ArchiveEnv,
  packs: KnownPacks,
  info: InodeInfo,
  { record, pieces }: Item,
): Promise<Likeness> {
  const uncompared = (why: string): Likeness =>
    seemsToBe(info, record) ? { is: "uncompared", why } : OTHER_CONTENTS;
  if (info.size !== record.size) return OTHER_CONTENTS;
  if (info.size === 0) return SAME;
  if (pieces === null) return uncompared("it has no copy");
  const stamp = info.offlineBlocks > 0 ? stampForStaging(info) : trustedStamp(info);
  const own = new Map(stamp?.pieces.map((piece) => [cutOf(piece), dataKeyOf(piece)]));
  const isOther = (piece: Piece) =>
    (own.get(cutOf(piece)) ?? dataKeyOf(piece)) !== dataKeyOf(piece);
  if (pieces.some(isOther)) return OTHER_CONTENTS;
  const readMap = (piece: Piece) =>
    packs.read(piece.pack, (copy) => readRanges({ ...copy, piece }));
  const { damaged, offline, doubt } = await compareOnline(env, info, pieces, readMap);
  if (damaged.keys().some((piece) => own.has(cutOf(piece)))) {
    return { is: "different", why: `exists, but is damaged: ${REPAIR_ADVICE}`, isDamaged: true };
  }
  if (damaged.size > 0) return OTHER_CONTENTS;
  if (offline.some((piece) => !own.has(cutOf(piece)))) {
    return uncompared("it is offline, and was copied in other pieces");
  }
  return doubt === null ? SAME : uncompared(doubt);
}

export async function compareExisting(
  env: ArchiveEnv,
  packs: KnownPacks,
  info: InodeInfo,
  item: Item,
): Promise<Likeness> {
  if (lacksStamp(info)) {
    const advice = "run `scoutfs archive verify` on it, or move it aside and restore it";
    return { is: "different", why: `exists, but is offline and cannot be read: ${advice}` };
  }
  // The file may still have the last contents, which have no copy.
  const { wanted } = item, isLast = wanted !== undefined && seemsToBe(info, wanted);
  const compared = isLast ? { record: wanted, pieces: null } : item;
  const contents = isFile(info) && isFile(compared.record)
    ? await compareContents(env, packs, info, compared)
    : SAME;
  const difference = differenceOf(info, compared.record);
  return contents.is === "different" || difference === null ? contents : different(difference);
}
