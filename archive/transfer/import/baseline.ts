/**
 * The *baseline* of an imported inode records the state of its source file at the last import
 * (docs/spec/archive-format.md). A repeated import compares both the source and the volume with the
 * baseline, as a three-way merge does, to see which side has changed.
 *
 * Invariant: a baseline is valid only for the import that wrote it, and only for the paths that it
 * lists. So a name that a user has created, linked or moved is not mistaken for one of the import's
 * own names, which it may replace or delete.
 */

import * as v from "valibot";
import { S_IFMT } from "../../../format/linux.ts";
import { bytesOfText } from "../../../format/text.ts";
import type { InodeInfo } from "../../../fs/live/volume.ts";
import type { SourceEntry } from "../../base/import_source.ts";
import { ANY_OBJECT, parseJson } from "../../base/json.ts";
import { type InodeRecord, storedTime } from "../../stored/catalog/record.ts";
import { sha256Of } from "../../stored/pack/manifest.ts";
import { isDirectory, isFile } from "../../stored/state/inodes.ts";
import { BASELINE, type OriginChecksums } from "../../stored/state/origin.ts";

/** The most names that a baseline records. Under any further name, the file has no baseline. */
const MOST_NAMES = 2000;
const ACL = /^system\.posix_acl_(access|default)$/, ATTRIBUTE = /^(user|trusted|security)\./;

export const isImportable = (xattr: string): boolean => ACL.test(xattr) || ATTRIBUTE.test(xattr);

/**
 * The parts of an inode that are compared and updated separately. Owner, mode and ACL together form
 * the aspect `access`, because mixing old and new values could grant more access than either.
 */
interface Aspects {
  readonly contents: string;
  /**
   * The owner, mode and ACLs. Null in a baseline if an update is unfinished, or if the volume has
   * refused an attribute.
   */
  readonly access: string | null;
  /** A hash of the other extended attributes. Null in a baseline in the same cases as `access`. */
  readonly attributes: string | null;
}

export interface ImportBaseline extends Aspects {
  readonly import: number;
  /** Hashes of the inode's paths in the source. */
  readonly names: readonly string[];
  /** The inode's data_version. It can be absent for an inode without data. */
  readonly version?: string | undefined;
  /** Hashes of `SourceEntry.revision`. */
  readonly revision?: readonly string[] | undefined;
  readonly isMountPoint?: true | undefined;
  /**
   * True if the inode existed before the import. Its contents then count as changed in the volume.
   */
  readonly isAdopted?: true | undefined;
  /** True if `isAdopted` is set, and the source's file was found to have the same contents. */
  readonly isCompared?: true | undefined;
  /**
   * The result of `listedHashOf` for the checksums that the contents have matched, or must match
   * when they are first read from the source. `FAILED` if a later list could not confirm them.
   */
  readonly listed?: string | undefined;
}

/** On which side an aspect has changed. */
type Side = "none" | "source" | "volume" | "both";
export type Changes = Readonly<Record<keyof Aspects, Side>>;

type BaselineFields = Pick<InodeRecord, "mode" | "uid" | "gid" | "size" | "mtime" | "xattrs"> & {
  readonly rdev?: number | undefined;
  readonly target?: string | null | undefined;
};

export const hashOf = (text: string, digits = 12): string =>
  sha256Of(bytesOfText(text)).slice(0, digits);
export const FAILED = "failed";

export const listedHashOf = (checksums: OriginChecksums | undefined): string | undefined =>
  checksums && hashOf(Object.values(checksums).sort().join());

/**
 * The hash of an empty first part of `SourceEntry.revision`. In such a revision, every change of
 * the second part means new contents.
 */
const EXACT = hashOf("");

function hashOfXattrs({ xattrs }: BaselineFields, names: RegExp): string {
  const own = xattrs.filter(([name]) => names.test(name));
  return own.length === 0 ? "" : hashOf(JSON.stringify(own.sort(([a], [b]) => a < b ? -1 : 1)));
}

function aspectsOf(fields: BaselineFields): Aspects {
  const { mode, uid, gid, size, mtime, target, rdev = 0 } = fields;
  const data = isFile(fields) ? size : target ? hashOf(target) : rdev;
  return {
    contents: isDirectory(fields) ? "" : `${(mode & S_IFMT) >> 12} ${data} ${mtime}`,
    access: `${uid} ${gid} ${mode & ~S_IFMT} ${hashOfXattrs(fields, ACL)}`,
    attributes: hashOfXattrs(fields, ATTRIBUTE),
  };
}

/** Whether the inode has the record's owner, mode and ACLs. */
export const hasAccessOf = (info: InodeInfo, record: InodeRecord): boolean =>
  aspectsIn(info).access === aspectsOf(record).access;

const aspectsIn = (info: InodeInfo): Aspects =>
  aspectsOf({ ...info, mtime: storedTime(info.mtime), xattrs: [...info.xattrs] });

/**
 * Returns the baseline for an inode that is created from the entry now. The caller adds `version`.
 */
export const baselineOf = (
  nr: number,
  { path, revision, isMountPoint }: Pick<SourceEntry, "path" | "revision" | "isMountPoint">,
  record: InodeRecord,
): ImportBaseline => ({
  import: nr,
  names: [hashOf(path)],
  ...aspectsOf(record),
  revision: revision?.map((part) => part === "" ? EXACT : hashOf(part)),
  isMountPoint: isMountPoint || undefined,
});

export const baselineAttribute = (baseline: ImportBaseline) =>
  [BASELINE, JSON.stringify(baseline)] as const;

export const isStoredOn = ({ xattrs }: InodeInfo, baseline: ImportBaseline): boolean =>
  xattrs.get(BASELINE) === baselineAttribute(baseline)[1];

/** Returns the inode's baseline if it belongs to the import `nr`, whatever the inode's name. */
export const storedBaseline = ({ xattrs }: InodeInfo, nr: number): ImportBaseline | null =>
  parseJson(
    xattrs.get(BASELINE) ?? "null",
    v.object({ import: v.literal(nr), names: v.instance(Array) }),
  );

/**
 * Returns the inode's baseline if it belongs to the import `nr` and lists this path of the source.
 */
export function baselineAt(info: InodeInfo, nr: number, path: string): ImportBaseline | null {
  const baseline = storedBaseline(info, nr);
  return baseline?.names.includes(hashOf(path)) ? baseline : null;
}

export const withName = (baseline: ImportBaseline, path: string): ImportBaseline => (
  { ...baseline, names: [...new Set([...baseline.names, hashOf(path)])].slice(0, MOST_NAMES) }
);

/**
 * Returns the new baseline for an inode that stays in place. It is the source's baseline, with the
 * old baseline's `names`, `version`, `isAdopted` and `isCompared`.
 */
export const renewed = (
  { names, version, isAdopted, isCompared }: ImportBaseline,
  source: ImportBaseline,
): ImportBaseline => (
  { ...source, names, version, isAdopted, isCompared }
);

/**
 * Whether an import created the inode for this path of its source, and nobody has written to it
 * since.
 */
export function isAsImported(info: InodeInfo, path: string): boolean {
  const nr = parseJson<ImportBaseline>(info.xattrs.get(BASELINE) ?? "null", ANY_OBJECT)?.import;
  const base = nr === undefined ? null : baselineAt(info, nr, path);
  return base !== null && changesOf(base, info, base).contents === "none";
}

/**
 * Whether the source's file has a new `revision`, but the same size and mtime. Only comparing the
 * contents can then show whether the file was rewritten. Returns false for an `EXACT` revision,
 * which needs no comparison.
 */
export const mayBeRewritten = (
  { revision, contents }: ImportBaseline,
  source: ImportBaseline,
): boolean =>
  source.revision !== undefined && source.revision[0] !== EXACT && contents === source.contents &&
  `${revision}` !== `${source.revision}`;

/**
 * Determines which side has changed each aspect. `source` is the current result of `baselineOf`.
 * `isRewritten` is the result of comparing the contents, if they were compared.
 */
export function changesOf(
  base: ImportBaseline,
  info: InodeInfo,
  source: ImportBaseline,
  isRewritten?: boolean,
): Changes {
  const volume = aspectsIn(info);
  const isWritten = base.isAdopted ||
    (base.version ?? `${info.dataVersion}`) !== `${info.dataVersion}`;
  const [of, at] = base.revision ?? [];
  // If the contents were not compared, assume that a new revision means new contents, unless
  // another change of the source's file explains the revision.
  isRewritten ??= at !== undefined && source.revision?.[1] !== at &&
    (source.revision?.[0] === EXACT ||
      source.revision?.[0] === of && source.access === base.access &&
        source.attributes === base.attributes);
  const sideOf = (aspect: keyof Aspects, inVolume = false, inSource = false): Side => {
    const hasVolume = inVolume || (base[aspect] ?? volume[aspect]) !== volume[aspect];
    const hasSource = inSource || base[aspect] !== source[aspect];
    if (!inVolume && !inSource && volume[aspect] === source[aspect]) return "none";
    return !hasVolume ? "source" : hasSource ? "both" : "volume";
  };
  return {
    contents: sideOf("contents", isWritten, isRewritten),
    access: sideOf("access"),
    attributes: sideOf("attributes"),
  };
}

export const hasSide = (changes: Changes, side: Side): boolean =>
  Object.values(changes).includes(side);

/**
 * Returns the source's record, but with the inode's own `access` or `attributes` if only the volume
 * has changed that aspect.
 */
export function merged(record: InodeRecord, info: InodeInfo, changes: Changes): InodeRecord {
  const xattrsOf = (side: Side, names: RegExp) =>
    [...side === "volume" ? info.xattrs : record.xattrs].filter(([name]) => names.test(name));
  const { uid, gid, mode } = changes.access === "volume" ? info : record;
  const xattrs = [...xattrsOf(changes.attributes, ATTRIBUTE), ...xattrsOf(changes.access, ACL)];
  return { ...record, uid, gid, mode: record.mode & S_IFMT | mode & ~S_IFMT, xattrs };
}
