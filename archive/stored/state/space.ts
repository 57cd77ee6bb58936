/**
 * Reads and writes the attributes through which the keeper and the mounts negotiate free space: the
 * keeper's forecast, and the mounts' reports of waiting programs (format/archive_space.ts).
 */

import {
  FORECAST_XATTR,
  parseForecast,
  parseWriterReport,
  type SpaceForecast,
  WAITERS_PREFIX,
  type WriterReport,
  WRITERS_PREFIX,
} from "../../../format/archive_space.ts";
import type { Archive } from "./home.ts";
import { changeOne, describeOne } from "./inodes.ts";

/** The age at which a mount's report is ignored. A crashed mount cannot remove its own report. */
const STALE_MS = 60_000;

export interface SpaceState {
  readonly forecast: SpaceForecast | null;
  /** The mounts' reports of writers that wait for space, by the name of the attribute. */
  readonly reports: ReadonlyMap<string, WriterReport>;
  /** The mounts' reports of long waits for offline data, by the name of the attribute. */
  readonly waiters: ReadonlyMap<string, WriterReport>;
}

export async function readSpaceState({ volume, home }: Archive): Promise<SpaceState> {
  const { xattrs } = await describeOne(volume, home.stateIno);
  const forecast = xattrs.get(FORECAST_XATTR);
  const reportsOf = (prefix: string) =>
    new Map([...xattrs].flatMap(([name, value]) => {
      const report = name.startsWith(prefix) && parseWriterReport(value);
      return report ? [[name, report] as const] : [];
    }));
  return {
    forecast: forecast === undefined ? null : parseForecast(forecast),
    reports: reportsOf(WRITERS_PREFIX),
    waiters: reportsOf(WAITERS_PREFIX),
  };
}

export const isFresh = ({ clock }: Archive, { at }: WriterReport): boolean =>
  Math.abs(clock.now() - at) < STALE_MS;

export const freshReports = (archive: Archive, { reports }: SpaceState): WriterReport[] =>
  [...reports.values()].filter((report) => isFresh(archive, report));

/**
 * Returns the files that mounts report as still being written while space is short. Such a file can
 * seem idle while its writer waits, but copying or releasing it gains nothing.
 */
export async function filesBeingWritten(archive: Archive): Promise<Set<number>> {
  const reports = freshReports(archive, await readSpaceState(archive));
  return new Set(reports.flatMap(({ files }) => files));
}

export const writeForecast = ({ volume, home }: Archive, forecast: SpaceForecast): Promise<void> =>
  changeOne(volume, { ino: home.stateIno, set: [[FORECAST_XATTR, JSON.stringify(forecast)]] });

export const removeReports = ({ volume, home }: Archive, names: string[]): Promise<void> =>
  changeOne(volume, { ino: home.stateIno, remove: names });
