/**
 * Defines two documents that are stored on targets (docs/spec/archive-format.md). A *label* says
 * which volume owns the target. The *head* of a restore point lists the point's segments, which
 * hold its inode records. A *base* is a point that records all inodes. Every other point records
 * only the changes since its `previous` point.
 */

import * as v from "valibot";
import { EFBIG } from "../../../format/errno.ts";
import { FsError } from "../../../fs/io/errors.ts";
import { SettingError } from "../../base/errors.ts";
import { ENCODED_LABEL } from "../../base/format.ts";
import type { Target } from "../../base/target.ts";
import { COUNT, ID } from "../../base/json.ts";
import { MAX_OBJECT_BYTES, type Segment, Series } from "./objects.ts";

export interface Owner {
  readonly format: number;
  readonly archive: string;
  /** The volume's fsid. */
  readonly volume: string;
  /** When the volume began or adopted the archive. Inode numbers are unique only within an era. */
  readonly era: number;
}

export interface Label extends Owner {
  /** The target's id, which is the same in all of the target's labels. */
  readonly target: string;
  /**
   * A random id, which the owning volume also stores. It distinguishes that volume from an earlier
   * snapshot, which has the same fsid.
   */
  readonly claim: string;
}

export interface PointHead extends Owner {
  readonly id: string;
  /**
   * The point records the changes up to this meta_seq. The points of an era are ordered by `seq`,
   * then by `serial`.
   */
  readonly seq: number;
  readonly serial: number;
  readonly time: number;
  /** The point on this target that this point builds on. Null for a base. */
  readonly previous: { readonly nr: number; readonly id: string } | null;
  /** True if the volume has adopted the archive without restoring all of it. */
  readonly partial: boolean;
  readonly targets: readonly (readonly [name: string, id: string])[];
  readonly records: readonly Segment[];
  /**
   * True if `inodes` lists all existing inodes (a full scan). Otherwise `inodes` lists the inodes
   * in `records`, followed by any deleted ones.
   */
  readonly census: boolean;
  readonly inodes: readonly Segment[];
  /**
   * The number of segments at the end of `inodes` that list deleted inodes. Absent if the point may
   * not record all deletions since `previous`. The number is ignored in a point with a full scan.
   */
  readonly deleted?: number | undefined;
  /**
   * Present in a base into which earlier points were merged. The base supersedes all heads with
   * numbers up to `upTo`. If `retired` is set, the base is empty and is not a restore point. It
   * only ends this target's points, whose history the other targets hold.
   */
  readonly merged?: { readonly upTo: number; readonly retired?: true | undefined } | undefined;
}

/** The limit on a point's segments. A head that listed many more would be too large to read. */
export const MOST_SEGMENTS = 1e6;

/** Throws EFBIG if a point with this many segments cannot take another one. */
export function requireRoomInHead(segments: number): void {
  if (segments < MOST_SEGMENTS) return;
  const why =
    `a restore point holds at most ${MOST_SEGMENTS} MiB of records, about 2 billion files`;
  throw new FsError(EFBIG, `${why}: move a part of the files to another volume`);
}

export const segmentKey = (point: string, nr: number): string =>
  `catalog/segments/${point.slice(0, 2)}/${point}.${nr}.zst`;

/** Whether the key names a segment, or a spare that replaces a damaged segment. */
export const isSegmentKey = (key: string): boolean =>
  /^catalog\/segments\/[0-9a-f]{2}\/[0-9a-f]{16}\.\d+(\.\d+)?\.zst$/.test(key);

const SEGMENT = v.object({
  key: v.pipe(v.string(), v.regex(/^catalog\/segments\/[0-9a-f]{2}\/[0-9a-f]{16}\.\d+\.zst$/)),
  length: v.pipe(COUNT, v.maxValue(MAX_OBJECT_BYTES)),
  sha256: v.string(),
});
const OWNER = { archive: ID, volume: ID, era: COUNT };

export const POINT_HEAD = v.pipe(
  v.object({
    ...OWNER,
    id: ID,
    seq: COUNT,
    serial: COUNT,
    time: COUNT,
    previous: v.nullable(v.object({ nr: COUNT, id: ID })),
    partial: v.boolean(),
    targets: v.array(v.tuple([v.string(), ID])),
    records: v.array(SEGMENT),
    census: v.boolean(),
    inodes: v.array(SEGMENT),
    deleted: v.optional(COUNT),
    merged: v.optional(v.object({ upTo: COUNT })),
  }),
  v.check(({ census, deleted = 0, inodes }) => census || deleted <= inodes.length),
);

export const LABELS = new Series<Label>("labels/", v.object({ ...OWNER, target: ID, claim: ID }));
export const POINTS = new Series<PointHead>("catalog/points/", POINT_HEAD);

export interface Labelling {
  /** The number of the newest label, or 0 if the target has none. */
  readonly nr: number;
  /** The newest label that can be read. */
  readonly label: Label | null;
  /** True if the target's newest label cannot be read. */
  readonly isDamaged: boolean;
}

/**
 * Returns the numbers of the target's labels. Throws if the target's objects are encrypted or
 * compressed, but the configuration has neither setting for it.
 */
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
