/**
 * Compares an item of a restore with the inode that already has the item's name in the volume.
 *
 * Only this module can decide that a file is "already there", by returning a `Same` without a flaw.
 * That result means all of the following:
 * - The contents have the same checksums. Online data is read for this. Offline data is compared
 *   through the checksums in the file's stamp, since staging verifies the data against them.
 * - Some target lists each pack in an offline file's own stamp. The packs are not read.
 * - Type, owner and mode are the same.
 * - After the comparison, the name still leads to that inode, and its contents have not changed.
 */

import type { InodeInfo, Link } from "../../../fs/live/volume.ts";
import type { ArchiveEnv } from "../../base/env.ts";
import { type InodeRecord, storedTime } from "../../stored/catalog/record.ts";
import { compareOnline, PARTLY_OFFLINE } from "../read/compare.ts";
import { dataKeyOf } from "../../stored/pack/editions.ts";
import type { Piece } from "../../stored/pack/manifest.ts";
import { REPAIR_ADVICE } from "../../stored/state/damage.ts";
import { describePresent, isFile } from "../../stored/state/inodes.ts";
import { lacksStamp, originOf } from "../../stored/state/origin.ts";
import { stampForStaging, trustedStamp } from "../../stored/state/stamp.ts";
import type { Inventory, Item } from "../history/inventory.ts";
import { KnownPacks } from "../history/known_packs.ts";
import { readRanges } from "../read/piece.ts";
import { differenceOf } from "../inode_builder/taken_names.ts";

type Flaw = { readonly kind: "damage" | "note"; readonly message: string };

class Same {
  readonly is = "same";
  readonly #flaw: Flaw | null;

  constructor(flaw: Flaw | null) {
    this.#flaw = flaw;
  }

  /** Why the file's offline data may be unreadable, or null. */
  get flaw(): Flaw | null {
    return this.#flaw;
  }
}

type Unproven =
  /**
   * The file seems to be the same, since its size, version and mtime match. `isUnread` means that
   * the comparison needed a part of a pack, and could not read it.
   */
  | { readonly is: "uncompared"; readonly why: string; readonly isUnread: boolean }
  | {
    readonly is: "different";
    readonly in: "contents" | "fields" | "soundness";
    readonly why: string;
    readonly isDamaged?: true;
  };

export type SourceMatch = Same | Unproven;

const different = (what: string, part: "contents" | "fields"): Unproven => (
  { is: "different", in: part, why: `exists with ${what}, and was left as it is` }
);
const OTHER_CONTENTS = different("other contents", "contents");

function seemsToBe(info: InodeInfo, { size, version, mtime: [sec, nsec] }: InodeRecord): boolean {
  return info.size === size && `${info.dataVersion}` === version && info.mtime.sec === sec &&
    info.mtime.nsec === nsec;
}

/**
 * Whether the archived item is a copy of this very inode, although the inode is an imported file
 * that still reads its data from the import's source.
 */
export const isCopiedImport = (info: InodeInfo, { record, pieces, wanted }: Item): boolean =>
  originOf(info) !== null && pieces !== null && wanted === undefined && info.ino === record.ino &&
  seemsToBe(info, record) && `${storedTime(info.crtime)}` === `${record.crtime}`;

const cutOf = ({ offset, bytes, map }: Piece): string => `${offset} ${bytes} ${map?.sha256}`;

/** Returns null if the contents are the same. */
async function compareContents(
  env: ArchiveEnv,
  packs: KnownPacks,
  info: InodeInfo,
  { record, pieces }: Item,
): Promise<Unproven | null> {
  const uncompared = (why: string, isUnread = false): Unproven =>
    seemsToBe(info, record) ? { is: "uncompared", why, isUnread } : OTHER_CONTENTS;
  if (info.size !== record.size) return OTHER_CONTENTS;
  if (info.size === 0) return null;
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
    return {
      is: "different",
      in: "soundness",
      why: `exists, but is damaged: ${REPAIR_ADVICE}`,
      isDamaged: true,
    };
  }
  if (damaged.size > 0) return OTHER_CONTENTS;
  if (offline.some((piece) => !own.has(cutOf(piece)))) {
    return uncompared("it is offline, and was copied in other pieces");
  }
  return doubt === null ? null : uncompared(doubt, doubt !== PARTLY_OFFLINE);
}

/** Returns why the pieces may be unreadable according to the listings and records, or null. */
export function damageOf(packs: KnownPacks, pieces: readonly Piece[]): string | null {
  const lost = packs.isListComplete && pieces.find((p) => packs.get(p.pack).locations.length === 0);
  if (lost) return `it cannot be read: no target has pack ${lost.pack}`;
  const bad = pieces.find(({ pack }) => packs.isBad(pack));
  if (bad === undefined) return null;
  const what = `it may be unreadable: pack ${bad.pack} has no good copy`;
  return `${what}; \`scoutfs archive verify\` searches the other packs`;
}

/**
 * Checks that the packs of an offline file are available, and returns the problem or null. It uses
 * the file's stamp in the volume, which can name other packs than the catalog's record does.
 */
async function flawOf(inventory: Inventory, info: InodeInfo): Promise<Flaw | null> {
  if (info.offlineBlocks === 0) return null;
  const { packs } = inventory, pieces: Piece[] = [];
  for (const piece of stampForStaging(info)?.pieces ?? []) {
    pieces.push(await inventory.inLatestEdition(piece));
  }
  const damage = damageOf(packs, pieces);
  if (damage !== null) return { kind: "damage", message: damage };
  if (pieces.every(({ pack }) => packs.get(pack).locations.length > 0)) return null;
  return {
    kind: "note",
    message: "exists, but is offline, and no target that was read has its data",
  };
}

async function isStillAt({ volume }: ArchiveEnv, link: Link, info: InodeInfo): Promise<boolean> {
  const [now] = await describePresent(volume, [info.ino]);
  return now?.dataVersion === info.dataVersion &&
    now.links.some(({ parent, name }) => parent === link.parent && name === link.name);
}

export async function compareExisting(
  env: ArchiveEnv,
  inventory: Inventory,
  link: Link,
  info: InodeInfo,
  item: Item,
): Promise<SourceMatch> {
  if (lacksStamp(info)) {
    const advice = "run `scoutfs archive verify` on it, or move it aside and restore it";
    return {
      is: "different",
      in: "soundness",
      why: `exists, but is offline and cannot be read: ${advice}`,
    };
  }
  // If the item has only older contents, the existing file may still have the latest ones, which
  // were never copied. In that case, compare the file with the latest record.
  const { wanted } = item, isLast = wanted !== undefined && seemsToBe(info, wanted);
  const compared = isLast ? { record: wanted, pieces: null } : item;
  const contents = isFile(info) && isFile(compared.record)
    ? await compareContents(env, inventory.packs, info, compared)
    : null;
  const flaw = contents === null ? await flawOf(inventory, info) : null;
  // Check that the file is unchanged before reporting any result. A write during the comparison
  // would otherwise look like damage.
  if (!await isStillAt(env, link, info)) {
    return { is: "different", in: "contents", why: "was changed while it was being compared" };
  }
  if (contents?.is === "different") return contents;
  const { record } = compared, difference = differenceOf(info, record);
  if (difference === null) return contents ?? new Same(flaw);
  const hasSameContents = isFile(info) === isFile(record) &&
    info.target === (record.target ?? null);
  return different(difference, hasSameContents ? "fields" : "contents");
}
