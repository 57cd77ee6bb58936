/**
 * Whether the source of each import is still needed.
 *
 * Invariant: a source can go only when the targets alone could give its tree back: all of it was
 * imported, a whole pass has found nothing new, each file has its copies, and a restore point has the
 * directories and links.
 */

import type { Amount } from "../../base/monitor.ts";
import { isWithin } from "../history/paths.ts";
import { restorable } from "../../stored/points/restorable.ts";
import type { Archive } from "../../stored/state/home.ts";
import { type ImportRecord, Imports } from "../../stored/state/imports.ts";

export interface ImportStatus {
  readonly source: string;
  /** From the volume's root. */
  readonly path: string;
  readonly uncopied: Amount;
  /** Why the source is still needed; null if it can go. */
  readonly neededFor: Need | null;
  /** How many things its last run could not import. */
  readonly problems: number;
  /** When a whole pass last found nothing new; null if the last one found something. */
  readonly checked: number | null;
}

export type Need =
  | "unfinished"
  | "uncopied"
  | "too_few_copies"
  | "restore_point"
  | "tape_save"
  | "problems"
  | "repeat"
  | "other_import";

/** What the status says of the archive as a whole. */
export interface Safety {
  /** No pack lacks a copy, and no target fails. */
  readonly hasAllCopies: boolean;
  readonly newestPoint: number | null;
}

function needOf(
  { ended, checked, problems }: ImportRecord,
  uncopied: Amount,
  safety: Safety,
  restorableAt: number | null,
): Need | null {
  if (ended === null) return "unfinished";
  if (uncopied.files > 0) return "uncopied";
  if (!safety.hasAllCopies) return "too_few_copies";
  if ((safety.newestPoint ?? 0) <= ended) return "restore_point";
  if ((restorableAt ?? 0) <= ended) return "tape_save";
  return problems > 0 ? "problems" : checked === undefined ? "repeat" : null;
}

const overlap = (a: string, b: string): boolean =>
  a === "/" || b === "/" || isWithin(a, b) || isWithin(b, a);

export async function importStatuses(archive: Archive, safety: Safety): Promise<ImportStatus[]> {
  const imports = new Imports(archive), all = [], { time } = await restorable(archive);
  for (const record of await imports.all()) {
    const uncopied = await imports.uncopied(record.nr);
    all.push({ record, uncopied, need: needOf(record, uncopied, safety, time) });
  }
  const needed = all.filter(({ need }) => need !== null).map(({ record }) => record.scope);
  // What an import found already there may still wait for another source, which can fail.
  const waiting = all.filter(({ uncopied }) => uncopied.files > 0).map(({ record }) => record.to);
  return all.map(({ record: { name, scope, to, problems, checked = null }, uncopied, need }) => {
    const isShared = needed.some((other) => overlap(scope, other)) ||
      waiting.some((other) => overlap(to, other));
    const neededFor = need ?? (isShared ? "other_import" : null);
    return { source: name, path: to, uncopied, neededFor, problems, checked };
  });
}
