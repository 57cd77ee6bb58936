/**
 * Defines the attributes of imported files (docs/spec/archive-format.md). An import usually creates
 * files offline. Such a file has an *origin*, which says where its contents are in the import's
 * source. Staging and copying read the contents from there until the archive has a copy.
 *
 * Invariants:
 * - An origin is set only when its inode is created, with the source file's owner and mode. It is
 *   never changed, and only root can set such attributes. So no user can choose what is read.
 * - An origin applies only to the version that the inode was created with, and only while that
 *   version has no stamp.
 */

import * as v from "valibot";
import { IMPORTED_VERSION, LOCAL_PREFIX, ORIGIN_XATTR } from "../../../format/archive_names.ts";
import type { InodeInfo } from "../../../fs/live/volume.ts";
import type { SourceLocation } from "../../base/import_source.ts";
import { ANY_OBJECT, COUNT, parseJson } from "../../base/json.ts";
import { IMPORTED } from "./queues.ts";
import { stampForStaging } from "./stamp.ts";

/** Checksums in hexadecimal, by the name of the algorithm, such as `md5`. */
export type OriginChecksums = Readonly<Record<string, string>>;

export interface Origin extends SourceLocation {
  /** The number of the file's import (imports.ts). */
  readonly import: number;
  /** The file's checksums from the lists that were supplied at import time. */
  readonly checksums?: OriginChecksums | undefined;
}

/**
 * Identifies the volume's totals that count each import's uncopied files. A total's name consists
 * of three numbers, and this is the first.
 */
export const IMPORT_TOTALS = 1095910218n;
const TAG = `scoutfs.hide.srch.totl.archive.${IMPORT_TOTALS}.`;

/**
 * Returns the name of the attribute by which the volume finds and totals the files that still need
 * an import's source.
 */
export const importTag = (nr: number): string => `${TAG}${nr}.0`;

/** Like `IMPORT_TOTALS`, for the totals that count the files which each import has created. */
export const MADE_TOTALS = 1095910221n;

/**
 * Returns the name of the attribute that counts a file as created by an import. Unlike `importTag`,
 * it stays after the file is copied, so that a removed file can be distinguished from a copied
 * file.
 */
export const madeTag = (nr: number): string => `scoutfs.hide.totl.archive.${MADE_TOTALS}.${nr}.0`;

/** Like `IMPORT_TOTALS`, for the imported files whose rule asks for no copy. */
export const NO_RULE_TOTALS = 1095910222n,
  /** Like `IMPORT_TOTALS`, for the imported files that were overwritten before any copy. */
  OVERWRITTEN_TOTALS = 1095910223n;
const NO_RULE_TAG = `scoutfs.hide.totl.archive.${NO_RULE_TOTALS}.`;

export const overwrittenTag = (nr: number): string =>
  `scoutfs.hide.totl.archive.${OVERWRITTEN_TOTALS}.${nr}.0`;

/**
 * The attribute that records the state that a file had in the source when it was imported
 * (import/baseline.ts).
 */
export const BASELINE = `${LOCAL_PREFIX}imported`;

/**
 * Returns the number of the import that created the file, if the file has imported data and no copy
 * yet. Otherwise returns null.
 */
export function importOf({ xattrs }: InodeInfo): number | null {
  const tag = xattrs.keys().find((name) => name.startsWith(TAG) || name.startsWith(NO_RULE_TAG));
  return tag === undefined ? null : +tag.split(".").at(-2)!;
}

/**
 * Returns the name of the attribute that counts an imported file which no rule copies. Returns null
 * if the file was not imported or has a copy.
 */
export function noRuleTagOf(info: InodeInfo): string | null {
  const nr = importOf(info);
  return nr === null ? null : `${NO_RULE_TAG}${nr}.0`;
}

/**
 * Returns the attribute to set with an imported file's first stamp, if the file has been written
 * since the import. The attribute notes that the imported contents were never copied.
 */
export function overwrittenAttributes(info: InodeInfo): (readonly [string, string])[] {
  const nr = importOf(info);
  if (nr === null) return [];
  const baseline = parseJson<{ version?: string }>(info.xattrs.get(BASELINE) ?? "null", ANY_OBJECT);
  const isAsImported = (baseline?.version ?? `${IMPORTED_VERSION}`) === `${info.dataVersion}`;
  return isAsImported ? [] : [[overwrittenTag(nr), `${info.ino}`]];
}

export const originAttributes = (origin: Origin): (readonly [string, string])[] => [
  [ORIGIN_XATTR, JSON.stringify(origin)],
  [importTag(origin.import), `${origin.size}`],
  [madeTag(origin.import), `${origin.size}`],
  IMPORTED.entry(origin.import),
];

/** Selects the attributes that are removed when a file stops needing its source. */
export const originNames = (names: readonly string[]): string[] =>
  names.filter((name) =>
    name === ORIGIN_XATTR || name.startsWith(TAG) || name.startsWith(NO_RULE_TAG)
  );

const ORIGIN_RECORD = v.object({
  import: COUNT,
  path: v.string(),
  identity: v.string(),
  size: COUNT,
  at: v.nullish(COUNT),
  member: v.nullish(COUNT),
  checksums: v.nullish(v.record(v.string(), v.string())),
});

/**
 * Returns the file's origin, or null unless the file has offline data that only its source holds.
 */
export function originOf(info: InodeInfo): Origin | null {
  const text = info.xattrs.get(ORIGIN_XATTR);
  if (text === undefined || info.offlineBlocks === 0) return null;
  if (info.dataVersion !== IMPORTED_VERSION || stampForStaging(info) !== null) return null;
  const origin = parseJson<Origin>(text, ORIGIN_RECORD);
  return origin?.size === info.size ? origin : null;
}

/** Whether the file is queued to be copied from its import's source (copy/imported.ts). */
export const awaitsItsImport = (info: InodeInfo): boolean =>
  IMPORTED.has(info) && originOf(info) !== null;

/** Whether the file has offline data, but neither a stamp nor an origin to stage the data from. */
export const lacksStamp = (info: InodeInfo): boolean =>
  info.offlineBlocks > 0 && stampForStaging(info) === null && originOf(info) === null;
