/**
 * What the keeper and the mounts tell each other about a data device that fills up: JSON in two kinds
 * of attribute of the archive's file `state` (docs/spec/archive-format.md). Sizes are bytes.
 */

import { LOCAL_PREFIX } from "./archive_names.ts";

/** The keeper's attribute. */
export const FORECAST_XATTR = `${LOCAL_PREFIX}space`;
/** A mount's attribute goes on with its rid. */
export const WRITERS_PREFIX = `${LOCAL_PREFIX}writers.`;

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
}

export interface WriterReport {
  readonly host: string;
  /** The mount's wall clock, in milliseconds since 1970. */
  readonly at: number;
  /** Writes that wait now, and the longest of these waits. */
  readonly waiting: number;
  readonly waitedMs: number;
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
  const all = objectOf(text), { host, at, waiting, waitedMs, files } = all;
  const isValid = typeof host === "string" && Array.isArray(files) &&
    [at, waiting, waitedMs, ...files].every(isCount);
  return isValid ? all as unknown as WriterReport : null;
}
