/** The keeper's forecast and the mounts' reports of their writers (format/archive_space.ts). */

import {
  FORECAST_XATTR,
  parseForecast,
  parseWriterReport,
  type SpaceForecast,
  type WriterReport,
  WRITERS_PREFIX,
} from "../../../format/archive_space.ts";
import type { Archive } from "./home.ts";
import { changeOne, describeOne } from "./inodes.ts";

/** A mount that has crashed leaves its report, and only a keeper removes that. */
const STALE_MS = 60_000;

export interface SpaceState {
  readonly forecast: SpaceForecast | null;
  /** By the name of the attribute. */
  readonly reports: ReadonlyMap<string, WriterReport>;
}

export async function readSpaceState({ volume, home }: Archive): Promise<SpaceState> {
  const { xattrs } = await describeOne(volume, home.stateIno);
  const reports = new Map<string, WriterReport>(), forecast = xattrs.get(FORECAST_XATTR);
  for (const [name, value] of xattrs) {
    const report = name.startsWith(WRITERS_PREFIX) && parseWriterReport(value);
    if (report) reports.set(name, report);
  }
  return { forecast: forecast === undefined ? null : parseForecast(forecast), reports };
}

export const freshReports = ({ clock }: Archive, { reports }: SpaceState): WriterReport[] =>
  [...reports.values()].filter(({ at }) => Math.abs(clock.now() - at) < STALE_MS);

/** They only seem to rest, since their writers are held back. Copying or releasing them gains nothing. */
export async function filesBeingWritten(archive: Archive): Promise<Set<number>> {
  const reports = freshReports(archive, await readSpaceState(archive));
  return new Set(reports.flatMap(({ files }) => files));
}

export const writeForecast = ({ volume, home }: Archive, forecast: SpaceForecast): Promise<void> =>
  changeOne(volume, { ino: home.stateIno, set: [[FORECAST_XATTR, JSON.stringify(forecast)]] });

export const removeReports = ({ volume, home }: Archive, names: string[]): Promise<void> =>
  changeOne(volume, { ino: home.stateIno, remove: names });
