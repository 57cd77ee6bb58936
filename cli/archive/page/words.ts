/** Formats numbers, sizes and times for the HTML report. */

import { formatSize } from "../../terminal/sizes.ts";
import { localTime } from "../times.ts";

export const sizeText = (bytes: number): string => bytes === 0 ? "0 B" : formatSize(bytes);
export const countText = (count: number): string => count.toLocaleString("en-US");
export const filesText = (files: number): string =>
  `${countText(files)} ${files === 1 ? "file" : "files"}`;

/** Formats a share as a percentage. It shows 0% and 100% only if they are exact. */
export function shareText(part: number, whole: number): string {
  if (part === 0 || part === whole) return part === 0 ? "0%" : "100%";
  const percent = 100 * part / whole;
  return percent < 1 ? "under 1%" : percent > 99 ? "over 99%" : `${Math.round(percent)}%`;
}

export const minuteText = (time: number): string => localTime(time).slice(0, 16).replace("T", " ");
export const dayText = (time: number): string => localTime(time).slice(0, 10);
