/** The wrong clocks that the tests of this folder try. */

import { DAY_MS } from "../../../archive/base/policy/units.ts";
import type { Site } from "../model/site.ts";

export const MINUTE_MS = 60_000, HOUR_MS = 60 * MINUTE_MS, YEAR_MS = 365 * DAY_MS;

export const STEPS = [
  ["two hours ahead", 2 * HOUR_MS],
  ["two hours behind", -2 * HOUR_MS],
  ["a year ahead", YEAR_MS],
  ["a year behind", -YEAR_MS],
] as const;

/** Does `work` while the clock is wrong by `step`, and then corrects the clock. */
export async function whileWrong<T>(site: Site, step: number, work: () => Promise<T>): Promise<T> {
  site.stepClock(step);
  const result = await work();
  site.stepClock(-step);
  return result;
}
