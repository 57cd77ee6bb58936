/** `scoutfs archive versions`, `restore` and `adopt`. */

import { suggestion } from "../../archive/base/policy/document.ts";
import { FsError } from "../../fs/io/errors.ts";
import { deletedPaths } from "../../archive/service/query/missing.ts";
import { adopt } from "../../archive/transfer/restore/adopt.ts";
import { droppedPaths, NOT_ALL_READ } from "../../archive/transfer/restore/dropped.ts";
import { restore } from "../../archive/transfer/restore/restore.ts";
import type {
  ArchivedVersion,
  RestoreShare,
  TellRestoreEvent,
} from "../../archive/transfer/history/results.ts";
import { checkShare } from "../../archive/transfer/restore/shares.ts";
import { versionsOf } from "../../archive/transfer/history/versions.ts";
import { settleDropped } from "../../archive/stored/state/dropped.ts";
import { openArchive } from "../../archive/stored/state/home.ts";
import { jsonText, printable } from "../../format/text.ts";
import { invalidValue, UsageError } from "../terminal/command.ts";
import { envOf, type HostEnv, openEnv } from "../../archive/host/env.ts";
import { type ListOption, spellingsOf, withListed } from "./path_list.ts";
import { shownPath, volumePath } from "../../archive/host/paths.ts";
import { amountText, counted, timeText } from "./progress.ts";
import type { DryRun, Report } from "./report.ts";
import { timeOption } from "./times.ts";

interface RestoreOptions extends DryRun, ListOption {
  readonly deleted?: boolean;
  readonly dropped?: boolean;
  readonly since?: string;
  readonly all?: boolean;
  readonly at?: string;
  readonly to?: string;
  readonly oldPermissions?: boolean;
  readonly from?: string;
  readonly thaw?: boolean;
  readonly first?: readonly string[];
  readonly share?: string;
}

const TIME_WIDTH = 31;

/** Returns a callback that prints the notes and problems among a restore's events. */
const warner = (report: Report, env: HostEnv): TellRestoreEvent => ({ kind, path, message }) => {
  const line = path === null ? message : `${shownPath(env, path)}: ${message}`;
  if (kind === "note") report.note(line);
  else if (kind !== "restored") report.problem(line);
};

const row = (times: (string | null)[], size: string, type: string): string =>
  `${times.map((time) => (time ?? "-").padEnd(TIME_WIDTH)).join("")}${size.padStart(12)}  ${type}`;

function versionRow(
  { time, until, mtime, size, type, restorable, changing }: ArchivedVersion,
): string {
  const note = !restorable ? ", never copied" : changing ? ", copied during changes" : "";
  return row([time, until, mtime].map(timeText), `${size}`, type + note);
}

export async function versions(report: Report, path: string): Promise<void> {
  await using env = await envOf(report);
  const found = await versionsOf(env, volumePath(env, path), warner(report, env));
  if (found.length === 0) return report.problem(`${path}: not in the archive`);
  report.result(null, row(["FROM (for restore --at)", "UNTIL", "MODIFIED"], "BYTES", "TYPE"));
  for (const version of found) {
    report.result({ at: new Date(version.time).toJSON(), ...version }, versionRow(version));
  }
}

function shareOf(text: string): RestoreShare {
  const match = /^(\d+)\/(\d+)$/.exec(text);
  if (match === null) throw new UsageError(`--share: '${printable(text)}' is not like 1/4`);
  const share = { nr: Number(match[1]), of: Number(match[2]) };
  try {
    checkShare(share);
  } catch (e) {
    throw e instanceof FsError ? new UsageError(`--${e.message}`) : e;
  }
  return share;
}

export async function restorePaths(
  report: Report,
  given: readonly string[],
  options: RestoreOptions,
): Promise<void> {
  const { all, from, thaw, dryRun } = options,
    at = options.at === undefined ? undefined : timeOption("at", options.at);
  const share = options.share === undefined ? undefined : shareOf(options.share);
  const since = options.since === undefined ? 0 : timeOption("since", options.since);
  const absent: string[] = [], listed = await withListed(given, options, absent);
  if (listed.length === 0 && !all && !options.dropped) {
    return report.note("the list is empty: nothing is restored");
  }
  // Call the mount synchronously. Restoring a directory takes dozens of short calls, and handing a
  // call to a thread costs more than the call itself.
  await using env = await openEnv(report.options.config, report.monitor, { blocking: true });
  if (from !== undefined && !env.targets.has(from)) {
    throw invalidValue(`unknown target '${from}'; ${suggestion(from, [...env.targets.keys()])}`);
  }
  const dropped = options.dropped ? await droppedPaths(await openArchive(env), { dryRun }) : null;
  if (dropped?.paths.length === 0) {
    return report.note("no file that fsck has dropped is outstanding");
  }
  const named = dropped?.paths ?? listed.map((path) => volumePath(env, path)),
    warn = warner(report, env);
  const lastStates = options.deleted
    ? await deletedPaths(await openArchive(env), named, since)
    : dropped?.lastStates;
  // `lastStates` has only the files that restore points show as deleted. Keep the named paths too,
  // because they cover the files that were deleted after the newest restore point.
  const paths = lastStates ? [...new Set([...named, ...lastStates.keys()])] : named;
  const to = options.to === undefined
    ? undefined
    : volumePath(env, options.to, { orFromRoot: false });
  const first = options.first?.map((path) => volumePath(env, path));
  if (at !== undefined) report.result(null, `going back to ${timeText(at)}`);
  if (!dryRun) report.showProgress("restored");
  const spellings = spellingsOf(absent, (path) => volumePath(env, path));
  // What fsck has moved into `lost+found` was not closed by anybody's wish.
  const oldPermissions = options.oldPermissions || options.dropped;
  const what = { paths, spellings, lastStates, all, at, first, share };
  const request = { ...what, to, oldPermissions, from, thaw, dryRun };
  const result = await restore(env, request, (event) => {
    if (event.kind === "restored" && !dryRun) return;
    const path = event.path === null ? null : shownPath(env, event.path);
    const lines = event.kind === "restored" ? [`would restore ${path}`] : [];
    report.result({ ...event, ...path && jsonText("path", path) }, ...lines);
    warn(event);
  });
  const { restored: files, bytes, present, uncompared, problems, pointTime } = result;
  const parts = [
    `${dryRun ? "would restore" : "restored"} ${amountText({ files, bytes }, "path")}`,
  ];
  if (pointTime !== null) parts[0] += ` as of ${timeText(pointTime)}`;
  if (present > 0) parts.push(`${present} already there`);
  if (uncompared > 0) parts.push(`${uncompared} there but not compared`);
  if (result.changedSince > 0) parts.push(`${result.changedSince} left as users have changed them`);
  if (result.excluded > 0) parts.push(`${result.excluded} left out that no rule copies`);
  if (result.unreadTargets.length > 0) {
    parts.push(`without reading ${result.unreadTargets.join(" and ")}`);
  }
  if (problems > 0) parts.push(counted(problems, "problem"));
  report.result({ kind: "summary", at: at ?? null, ...result }, parts.join(", "));
  if (dropped?.seen === null) {
    report.problem(
      `${NOT_ALL_READ}, so fsck may have dropped more: nothing is reclaimed until this command has read all targets`,
    );
  } else if (dropped !== null && !dryRun) {
    if (problems === 0) await settleDropped(await openArchive(env), dropped.seen);
    else {
      report.note("move aside each file that exists under such a name, and repeat this command");
      report.note(
        "nothing is reclaimed until the rest is restored too, or given up with `scoutfs archive reclaim --give-up-dropped`",
      );
    }
  }
  if (all && !to && !dryRun && files + present > 0) {
    await (await import("./own_files.ts")).stageOwnFiles(report, env);
  }
  if (result.needsAdopt && !result.awaitsShares && !dryRun) {
    report.note(
      "this volume can only read the targets: if it replaces the old one, run `scoutfs archive adopt`",
    );
  }
}

export async function adoptTargets(
  report: Report,
  options: DryRun & { readonly force?: boolean },
): Promise<void> {
  await using env = await envOf(report);
  const adoption = await adopt(env, options);
  report.result(adoption);
  for (const { outcome, message } of adoption.targets) {
    if (outcome === "failed") report.problem(message);
    else report.result(null, message);
  }
  if (!adoption.needsRestore) return;
  report.note(
    "warning: the archive may have files that this volume lacks, and nothing is reclaimed until " +
      "`scoutfs archive restore --all` has brought them back",
  );
}
