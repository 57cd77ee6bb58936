/**
 * Stores daily samples of the volume's size for the report, in the `Home` values `growth.tree` and
 * `growth.storage`.
 *
 * Invariant: each sample holds what was measured on its day. To keep a series short, samples are
 * dropped, never averaged.
 */

import { EDQUOT, ENOSPC } from "../../../format/errno.ts";
import { nullFor } from "../../../fs/io/errors.ts";
import { DAY_MS } from "../../base/policy/units.ts";
import type { Archive } from "./home.ts";
import type { HomeValues } from "./home_values.ts";

/** The most samples in a series. A longer series would slow every read of all `Home` values. */
export const MOST_SAMPLES = 64;

type Key = "growth.tree" | "growth.storage";
type GrowthSample = readonly [day: number, ...figures: unknown[]];

/**
 * Drops one sample if the series is too long, so that old samples grow sparser than new ones. It
 * picks the sample with the smallest ratio of the resulting gap to the sample's age. The first and
 * the last sample always stay.
 */
function thinned<S extends GrowthSample>(series: readonly S[]): readonly S[] {
  if (series.length <= MOST_SAMPLES) return series;
  const [last] = series.at(-1)!;
  const gaps = series.slice(1, -1).map(([day], i) =>
    (series[i + 2][0] - series[i][0]) / (last - day)
  );
  return series.toSpliced(1 + gaps.indexOf(Math.min(...gaps)), 1);
}

/** Adds today's sample, unless it exists. `measure` returns null if it has no figures. */
export async function recordSample<K extends Key>(
  { home, clock }: Archive,
  key: K,
  measure: (day: number) => Promise<HomeValues[K][number] | null>,
): Promise<void> {
  const today = Math.floor(clock.now() / DAY_MS);
  const series: readonly GrowthSample[] = await home.get(key) ?? [];
  const sample = series.some(([day]) => day === today) ? null : await measure(today);
  if (sample === null) return;
  const longer = thinned([...series, sample].sort(([a], [b]) => a - b)) as HomeValues[K];
  // Ignore a full metadata device, which has an alert of its own.
  await home.set(key, longer).catch(nullFor(ENOSPC, EDQUOT));
}
