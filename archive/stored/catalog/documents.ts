/** Labels and the heads of points (docs/spec/archive-format.md). */

import { EFBIG } from "../../../format/errno.ts";
import { FsError } from "../../../fs/io/errors.ts";
import { SettingError } from "../../base/errors.ts";
import { ENCODED_LABEL } from "../../base/format.ts";
import type { Target } from "../../base/target.ts";
import { isCount, isId, isListOf, isText } from "../../base/json.ts";
import { MAX_OBJECT_BYTES, type Segment, Series } from "./objects.ts";

export interface Owner {
  readonly format: number;
  readonly archive: string;
  /** The fsid. */
  readonly volume: string;
  /** When the volume began or adopted the archive. An inode number means one inode within an era. */
  readonly era: number;
}

export interface Label extends Owner {
  /** The same on all labels of a target. */
  readonly target: string;
  /** Random: tells a volume from its snapshot, which has the same fsid. */
  readonly claim: string;
}

export interface PointHead extends Owner {
  readonly id: string;
  /** Changes up to this meta_seq are recorded. It orders the points of an era, then `serial`. */
  readonly seq: number;
  readonly serial: number;
  readonly time: number;
  /** The point on this target that it adds to. Null: it is a base, with all inodes. */
  readonly previous: { readonly nr: number; readonly id: string } | null;
  /** The volume has adopted the archive without restoring all of it. */
  readonly partial: boolean;
  readonly targets: readonly (readonly [name: string, id: string])[];
  readonly records: readonly Segment[];
  /** Whether `inodes` holds all that exist, or only those of `records`. */
  readonly census: boolean;
  readonly inodes: readonly Segment[];
  /**
   * Present if the point has all deletions since `previous`. Unless it has a census, so many segments at
   * the end of `inodes` hold the deleted inodes.
   */
  readonly deleted?: number | undefined;
  /**
   * Of a base that earlier points were merged into. `upTo`: it supersedes all numbers up to this one.
   * `retired`: it is no point itself, since other targets have all that it supersedes.
   */
  readonly merged?: { readonly upTo: number; readonly retired?: true | undefined } | undefined;
}

/** A head lists its segments, and with many more than these it could not be read. */
export const MOST_SEGMENTS = 1e6;

/** Call it before a point gets a further segment. */
export function requireRoomInHead(segments: number): void {
  if (segments < MOST_SEGMENTS) return;
  const why =
    `a restore point holds at most ${MOST_SEGMENTS} MiB of records, about 2 billion files`;
  throw new FsError(EFBIG, `${why}: move a part of the files to another volume`);
}

export const segmentKey = (point: string, nr: number): string =>
  `catalog/segments/${point.slice(0, 2)}/${point}.${nr}.zst`;

/** Of a segment or its spare. */
export const isSegmentKey = (key: string): boolean =>
  /^catalog\/segments\/[0-9a-f]{2}\/[0-9a-f]{16}\.\d+(\.\d+)?\.zst$/.test(key);

const isSegment = ({ key, length, sha256 }: Segment): boolean =>
  isText(key) && /^catalog\/segments\/[0-9a-f]{2}\/[0-9a-f]{16}\.\d+\.zst$/.test(key) &&
  isCount(length) && length <= MAX_OBJECT_BYTES && isText(sha256);

const isOwner = (o: Owner): boolean => isId(o.archive) && isId(o.volume) && isCount(o.era);

export const isHead = (h: PointHead): boolean =>
  isOwner(h) && isId(h.id) && isCount(h.seq) && isCount(h.serial) && isCount(h.time) &&
  (h.previous === null ||
    isCount(h.previous?.nr) && isId(h.previous.id)) &&
  typeof h.partial === "boolean" && typeof h.census === "boolean" &&
  isListOf(h.targets, (pair) => Array.isArray(pair) && isText(pair[0]) && isId(pair[1])) &&
  isListOf(h.records, isSegment) && isListOf(h.inodes, isSegment) &&
  (h.deleted === undefined || isCount(h.deleted) && (h.census || h.deleted <= h.inodes.length)) &&
  (h.merged === undefined || isCount(h.merged?.upTo));

export const LABELS = new Series<Label>(
  "labels/",
  (label) => isOwner(label) && isId(label.target) && isId(label.claim),
);
export const POINTS = new Series<PointHead>("catalog/points/", isHead);

export interface Labelling {
  /** Of the newest label; 0 if there is none. */
  readonly nr: number;
  /** The newest that can be read. */
  readonly label: Label | null;
  /** The newest cannot be read. */
  readonly isDamaged: boolean;
}

/** Returns the numbers of the labels. Throws if the target is read without the wrapper that it needs. */
export async function labelNumbers(target: Target): Promise<number[]> {
  const numbers = await LABELS.numbers(target);
  if (!numbers.includes(ENCODED_LABEL)) return numbers;
  const advice = "configure it so again; to convert a target, drain it onto a new one";
  const why = `it was begun with \`encrypt\` or \`compress\`: ${advice}`;
  throw new SettingError(target.name, why, "encoding");
}

export async function readLabelling(target: Target): Promise<Labelling> {
  const numbers = await labelNumbers(target), nr = numbers.at(-1) ?? 0;
  for (const candidate of numbers.toReversed()) {
    const label = await LABELS.find(target, candidate);
    if (label !== null) return { nr, label, isDamaged: candidate !== nr };
  }
  return { nr, label: null, isDamaged: nr > 0 };
}
