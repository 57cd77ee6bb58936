/** The hosts on which writers are held back for lack of space, as `status` and `top` show them. */

import { nameOf, survey } from "../../stored/copies/survey.ts";
import type { Archive } from "../../stored/state/home.ts";
import { freshReports, readSpaceState } from "../../stored/state/space.ts";

const MAX_NAMED = 5;

export interface WriterStatus {
  readonly host: string;
  /** Writes that waited when the mount reported, and the longest of these waits. */
  readonly waiting: number;
  readonly waitedMs: number;
  /** Some of the files that are being written there, from the root. */
  readonly files: string[];
}

export async function heldWriters(archive: Archive): Promise<WriterStatus[]> {
  const all: WriterStatus[] = [];
  for (const report of freshReports(archive, await readSpaceState(archive))) {
    const { host, waiting, waitedMs } = report;
    const { files } = await survey(
      archive,
      report.files.slice(0, MAX_NAMED).map((ino) => ({ ino })),
    );
    all.push({ host, waiting, waitedMs, files: files.map(nameOf) });
  }
  return all.sort((a, b) => a.host.localeCompare(b.host));
}
