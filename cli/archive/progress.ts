/** Formats amounts, times and the progress line for the archive's commands. */

import { timeText as timeTextIn } from "../../archive/base/policy/times.ts";
import { localOffset } from "../../fs/sys/time_zone.ts";
import type { Amount, Monitor } from "../../archive/base/monitor.ts";
import { formatSize } from "../terminal/sizes.ts";

export const counted = (count: number, one: string, many = `${one}s`): string =>
  `${count} ${count === 1 ? one : many}`;

export const amountText = ({ files, bytes }: Amount, noun = "file"): string =>
  `${counted(files, noun)} (${formatSize(bytes)})`;

/**
 * Formats a local time with its offset and milliseconds, so that `restore --at` finds exactly the
 * same restore point when it is given this text.
 */
export const timeText = (ms: number | null): string | null =>
  ms === null ? null : timeTextIn(ms, localOffset);

export function durationText(ms: number): string {
  const seconds = Math.max(0, ms / 1000);
  const units = [[31_557_600, "years"], [86_400, "days"], [3600, "h"], [60, "min"]] as const;
  const [size, unit] = units.find(([size]) => seconds >= 2 * size) ?? [1, "s"];
  return `${Math.round(seconds / size)} ${unit}`;
}

export function progressText(verb: string, done: Amount, all: Amount | null, ms: number): string {
  const noun = verb === "verified" ? "pack" : "file";
  const head = `${verb} ${amountText(done, noun)}`,
    rate = `${formatSize(done.bytes * 1000 / ms)}/s`;
  if (all === null) return `${head}, ${rate}`;
  // Releasing and restoring move no data, so their progress is measured in files.
  const measure = verb === "released" || verb === "restored" ? "files" : "bytes";
  const share = Math.min(1, done[measure] / all[measure]) || 0;
  const left = share > 0 ? `, ${durationText(ms / share - ms)} left` : "";
  return `${head}, ${Math.floor(100 * share)}%, ${rate}${left}`;
}

/**
 * Returns the progress line. If the monitor has phases in progress, the line shows the phase that
 * began last. Otherwise it shows how much of the work `verb` was done in the `ms` since the start.
 */
export function progressLine(
  { phases, done, expected }: Monitor,
  verb: keyof Monitor["done"] | undefined,
  ms: number,
): string | null {
  const phase = [...phases].at(-1);
  if (phase !== undefined) return `${phase.name}: ${counted(phase.count, phase.unit)}`;
  if (verb === undefined) return null;
  // `release --wait` copies files before it releases any, so show the copying until then.
  const step = done[verb].bytes === 0 && done.copied.bytes > 0 ? "copied" : verb;
  return progressText(step, done[step], expected, ms);
}
