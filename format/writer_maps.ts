/**
 * Writer maps: bitmaps of the files that are open for writing (cluster §32.11). They form a tree. A bit
 * of level 0 stands for an inode, and a bit of a higher level for a whole map of the level below. They
 * travel as the open maps of groups in which no inode lies, so every server passes them on.
 */

export const MAP_BITS = 1024, MAP_BYTES = MAP_BITS / 8;
/** Map 0 of this level covers all inode numbers. */
export const TOP_LEVEL = 5;
const GROUPS_PER_LEVEL = 2 ** 48;

export interface WriterMapId {
  readonly level: number;
  readonly nr: number;
}

/** The number of the map of `level` that covers an inode. */
export const mapNrOf = (level: number, ino: number): number =>
  Math.floor(ino / MAP_BITS ** (level + 1));

/** The bit for an inode in that map. */
export const bitOf = (level: number, ino: number): number =>
  Math.floor(ino / MAP_BITS ** level) % MAP_BITS;

/** The group number by which a map is asked for. */
export const groupOfMap = ({ level, nr }: WriterMapId): number =>
  (level + 1) * GROUPS_PER_LEVEL + nr;

/** Null if the group number names no writer map. */
export function mapOfGroup(group: number): WriterMapId | null {
  const level = Math.floor(group / GROUPS_PER_LEVEL) - 1;
  return level < 0 || level > TOP_LEVEL ? null : { level, nr: group % GROUPS_PER_LEVEL };
}
