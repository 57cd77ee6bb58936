/** The recorded copies by the medium that they lie on: a cartridge, or a whole target. */

import type { Copies } from "../data/copies.ts";
import { survivable } from "../base/errors.ts";
import type { Archive } from "../state/home.ts";
import { type Copy, type PackRecord, storedAt } from "../state/pack_records.ts";

export interface Medium {
  readonly target: string;
  /** Null: the target has no cartridges, or cannot tell. */
  readonly barcode: string | null;
  /** As they were written. */
  readonly copies: { readonly record: PackRecord; readonly copy: Copy }[];
}

export async function mediaOf(
  { targets }: Archive,
  copies: Copies,
  records: readonly PackRecord[],
): Promise<Medium[]> {
  const all: Medium[] = [];
  for (const [name, { media }] of targets) {
    const found = new Map<string | null, Medium>();
    for (const record of records) {
      const copy = copies.on(name, record);
      if (copy === undefined) continue;
      const barcode = await media?.mediumOf(copy.key).catch((e) => void survivable(e)) ?? null;
      if (!found.has(barcode)) found.set(barcode, { target: name, barcode, copies: [] });
      found.get(barcode)!.copies.push({ record, copy });
    }
    all.push(...[...found.values()].sort((a, b) => `${a.barcode}`.localeCompare(`${b.barcode}`)));
  }
  for (const { copies } of all) copies.sort((a, b) => storedAt(a.copy) - storedAt(b.copy));
  return all;
}
