/**
 * Raises the alert for a file that is too large for the data device, which puts the file and the
 * cure into the log and into `status`. The program itself only gets ENOSPC, and `df` may show free
 * space again a moment later. The keeper reports new files (agent/forecaster.ts), and each agent
 * reports the released files that its programs wait for (stage/waiter_service.ts).
 */

import type { Agent } from "../../agent.ts";
import { nameOf, type SurveyedFile } from "../../stored/copies/survey.ts";

const SUBJECT = "file size";
/** How long the alert stays after the last refusal. Nothing else marks the end of the problem. */
export const OVERSIZED_ALERT_MS = 10 * 60_000;
/** A longer path is shortened, since `status` cuts a long alert off and would lose the cure. */
const MOST_PATH_CHARS = 90;

const mib = (bytes: number): string => `${Math.ceil(bytes / 2 ** 20)} MiB`;

function raise(agent: Agent, file: SurveyedFile, total: number, why: string, or: string): void {
  const { monitor, staging, clock } = agent, chars = [...nameOf(file)];
  const path = (chars.length > MOST_PATH_CHARS ? "…" : "") + chars.slice(-MOST_PATH_CHARS).join("");
  const line = `${path} is too large for the data device of ${mib(total)}: ${why}. ` +
    `Grow the device with \`scoutfs resize-devices\`, or ${or}`;
  // Drop the alert for another file first, because only a new alert is logged.
  if (staging.oversized?.ino !== file.info.ino) monitor.drop(SUBJECT);
  monitor.raise(SUBJECT, line);
  staging.oversized = { ino: file.info.ino, at: clock.monotonic() };
}

/** Reports a file that has filled the device while it was being written. */
export const alertUnfinished = (agent: Agent, file: SurveyedFile, total: number): void =>
  raise(agent, file, total, "a file stays online while it is written", "write smaller files");

/** Reports a released file of which a program needs `bytes` online at once. */
export function alertUnstageable(agent: Agent, file: SurveyedFile, bytes: number, total: number) {
  const why = `a program needs ${mib(bytes)} of it online at once`;
  raise(agent, file, total, why, "use a copy on another filesystem");
}

/** Ends the alert once its time is over. Call it regularly. */
export function expireOversized({ monitor, staging, clock }: Agent): void {
  const { oversized } = staging;
  if (oversized === null || clock.monotonic() - oversized.at < OVERSIZED_ALERT_MS) return;
  monitor.drop(SUBJECT);
  staging.oversized = null;
}
