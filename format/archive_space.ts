/**
 * What the keeper and the mounts tell each other about a data device that fills up: JSON in
 * attributes of the archive's file `state` (docs/spec/archive-format.md). Sizes are bytes.
 */

import { LOCAL_PREFIX } from "./archive_names.ts";

/** The keeper's attribute. */
export const FORECAST_XATTR = `${LOCAL_PREFIX}space`;
/** A mount's attribute goes on with its rid. */
export const WRITERS_PREFIX = `${LOCAL_PREFIX}writers.`;
/** The same of its report on long waits for offline data, which has the fields of a `WriterReport`. */
export const WAITERS_PREFIX = `${LOCAL_PREFIX}waiters.`;

/** Of `slowBelow`, the last share is for small saves. */
export const SMALL_SHARE = 1 / 8;

/** A mount whose writers are held back writes its report at least this often. */
export const REPORT_EVERY_MS = 1000;

export interface SpaceForecast {
  /** Free space that only staging may use. */
  readonly reserve: number;
  /** Writers are slowed while they have less than this left beside the reserve. */
  readonly slowBelow: number;
  /** Writers wait only so long for the next beat. 0: they never wait. */
  readonly leaseMs: number;
  /** Grows for as long as any mount has a report. */
  readonly beat: number;
  readonly isComing: boolean;
  /** Grows with each search that found nothing to free. Each begins after the last was counted here. */
  readonly refusals: number;
  /** For how long writers have been held back while the agents made no progress. */
  readonly stalledMs: number;
  /** That time counts from the failure of a target. */
  readonly isOutage?: boolean;
  /** The room that the longest wait needs. Smaller bulk writes must not take it before it is there. */
  readonly needs?: number | undefined;
  /** Too little can be freed to keep any room for small saves, so all writes share it in their order. */
  readonly isLastRoom?: boolean | undefined;
  /** The inode whose writer is to fail first, since the others may get its space afterwards. */
  readonly refuseFirst?: number | undefined;
  readonly backlog?: Backlog | undefined;
}

/** The files whose copying can end a wait: those up to this data_seq, and later ones above that size. */
export interface Backlog {
  readonly seq: number;
  readonly leastBytes: number;
}

export interface WriterReport {
  readonly host: string;
  /** The mount's wall clock, in milliseconds since 1970. */
  readonly at: number;
  /** Writes that wait now, and the longest of these waits. */
  readonly waiting: number;
  readonly waitedMs: number;
  /** The room beside the reserve that the oldest bulk write waits for. */
  readonly needs?: number | undefined;
  /** Inodes that are still being written. */
  readonly files: readonly number[];
}

const isCount = (value: unknown): boolean => Number.isSafeInteger(value) && (value as number) >= 0;

function objectOf(text: string): Record<string, unknown> {
  try {
    return Object(JSON.parse(text));
  } catch (e) {
    if (e instanceof SyntaxError) return {};
    throw e;
  }
}

/** Null if it is malformed. */
export function parseForecast(text: string): SpaceForecast | null {
  const all = objectOf(text), { reserve, slowBelow, leaseMs, beat, refusals, stalledMs } = all;
  const isValid = [reserve, slowBelow, leaseMs, beat, refusals, stalledMs].every(isCount) &&
    typeof all.isComing === "boolean";
  return isValid ? all as unknown as SpaceForecast : null;
}

/** Null if it is malformed. */
export function parseWriterReport(text: string): WriterReport | null {
  const all = objectOf(text), { host, at, waiting, waitedMs, files, needs = 0 } = all;
  const isValid = typeof host === "string" && Array.isArray(files) &&
    [at, waiting, waitedMs, needs, ...files].every(isCount);
  return isValid ? all as unknown as WriterReport : null;
}
