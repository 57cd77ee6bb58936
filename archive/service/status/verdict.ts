/**
 * Reduces the archive's status to one verdict, ok, warning or critical, with the reasons for it.
 * The command `status`, the HTML report and the agent all use this verdict.
 *
 * Invariant: "ok" means that, according to everything that the archive has recorded, every offline
 * file can be read and no change has waited too long for its copy. A check that could not be made
 * also prevents "ok".
 *
 * To add a reason, add a row to `REASONS`. The row's id labels its metric,
 * `scoutfs_archive_problem{reason="ID"}`, and its alert in packaging/alerts.yml.
 */

import { findFlaw } from "../../base/policy/flaws.ts";
import { writersRoom } from "../../transfer/space/watermarks.ts";
import { DROPPED_ADVICE, droppedText } from "../../stored/state/dropped.ts";
import type { ArchiveStatus } from "./status.ts";

/** A level's index is the exit status for it, by the convention of monitoring plugins. */
export const LEVELS = ["ok", "warning", "critical"] as const;
export type VerdictLevel = typeof LEVELS[number];

export interface Reason {
  readonly id: string;
  readonly level: Exclude<VerdictLevel, "ok">;
  /**
   * Describes the problem for the last line of `status`. Returns false if there is no such problem.
   */
  readonly text: (status: ArchiveStatus) => string | false;
}

export interface ArchiveVerdict {
  readonly level: VerdictLevel;
  /** The most severe first. */
  readonly reasons: readonly (Omit<Reason, "text"> & { readonly text: string })[];
}

// packaging/alerts.yml repeats `LONG_WAIT_MS`, `BACKLOG_SLACK_MS` and `CATALOG_SLACK_MS`.
const MINUTE_MS = 60_000;
const LONG_WAIT_MS = 10 * MINUTE_MS;
/**
 * A write that waits longer than this for space causes a warning. SMB clients give up after a
 * minute.
 */
const LONG_PAUSE_MS = MINUTE_MS;
const BACKLOG_SLACK_MS = 60 * MINUTE_MS;
const CATALOG_SLACK_MS = 30 * MINUTE_MS;
const LOW_SHARE = 0.1;

const count = (n: number, what: string): string => `${n} ${what}${n === 1 ? "" : "s"}`;
const minutes = (ms: number): string => count(Math.floor(ms / MINUTE_MS), "minute");
const hasKeeper = ({ agents }: ArchiveStatus) => agents.some(({ role }) => role === "keeper");
const isTooOld = ({ time, settings }: ArchiveStatus, point: number | null): boolean =>
  point !== null && time - point > 2 * settings.catalogEveryMs + CATALOG_SLACK_MS;
const joined = (lines: readonly string[]): string | false => lines.length > 0 && lines.join("; ");

export const REASONS: readonly Reason[] = [
  {
    id: "offline_without_copy",
    level: "critical",
    text: ({ offline: { withoutCopy } }) =>
      withoutCopy > 0 && `no good copy is known of ${count(withoutCopy, "offline file")}`,
  },
  {
    id: "file_damaged",
    level: "critical",
    text: ({ damaged: { files } }) =>
      files > 0 && `the data device has damaged ${count(files, "file")}`,
  },
  {
    id: "volume_damaged",
    level: "critical",
    text: ({ isVolumeDamaged }) =>
      isVolumeDamaged === true && "the volume is damaged: run `scoutfs status`",
  },
  {
    id: "files_dropped",
    level: "critical",
    text: ({ dropped: { files, isPartial } }) =>
      files > 0
        ? `${droppedText(files)}: ${DROPPED_ADVICE}`
        : isPartial && "fsck may have dropped archived files: run `scoutfs archive verify`",
  },
  {
    id: "target_went_back",
    level: "critical",
    text: ({ targets }) =>
      joined(
        targets.flatMap(({ name, state }) =>
          state === "went back"
            ? `target ${name} has lost packs, and the agent has yet to find out which`
            : []
        ),
      ),
  },
  {
    id: "metadata_full",
    level: "critical",
    text: ({ metaSpace }) =>
      metaSpace.free === 0 && "the metadata device is full, so nothing can be copied",
  },
  {
    id: "readers_ignored",
    level: "critical",
    text: ({ areWaitersIgnored, unserved }) =>
      joined([...areWaitersIgnored ? ["this node"] : [], ...unserved.map(({ host }) => host)]
        .map((node) => `programs wait on ${node}, and no agent serves them`)),
  },
  {
    id: "no_keeper",
    level: "critical",
    text: (s) =>
      s.agents.length > 0 && !hasKeeper(s) &&
      "no agent is the keeper, so nothing is copied or released",
  },
  {
    id: "catalog_old",
    level: "critical",
    text: (s) =>
      hasKeeper(s) && isTooOld(s, s.newestPoint) &&
      `the newest restore point is ${minutes(s.time - s.newestPoint!)} old`,
  },
  {
    id: "target_tampered",
    level: "critical",
    text: ({ locks }) =>
      joined(
        locks.flatMap(({ target, tampered }) =>
          tampered ? `somebody has deleted or overwritten locked objects on target ${target}` : []
        ),
      ),
  },
  {
    id: "no_agent",
    level: "warning",
    text(s) {
      if (!s.lacksOwnAgent || s.hasMuteAgent) return false;
      const what = `no agent runs${s.agents.length > 0 ? " on this host" : ""}`;
      if (s.offline.isUsed) return `${what}, so offline files cannot be read`;
      return isTooOld(s, s.unrecordedSince) &&
        `${what}, and the changes of ${
          minutes(s.time - s.unrecordedSince!)
        } are in no restore point`;
    },
  },
  {
    id: "agent_unknown",
    level: "warning",
    text: ({ agents, hasMuteAgent }) =>
      joined([
        ...hasMuteAgent ? ["an agent cannot write to the volume: see its log"] : [],
        ...agents.filter(({ alerts }) => alerts === null).map(({ host }) =>
          `the agent on ${host} is too old to tell its alerts`
        ),
      ]),
  },
  {
    id: "agent_alert",
    level: "warning",
    text: ({ agents }) =>
      joined(
        agents.filter(({ alerts }) => alerts?.length).map(({ host, alerts }) =>
          `the agent on ${host} has ${count(alerts!.length, "alert")}`
        ),
      ),
  },
  {
    id: "reader_waits",
    level: "warning",
    text: ({ agents, time }) =>
      joined(agents.flatMap(({ host, waitingSince }) => {
        const waited = time - (waitingSince ?? time);
        return waited > LONG_WAIT_MS ? `a program on ${host} has waited ${minutes(waited)}` : [];
      })),
  },
  {
    id: "writer_waits",
    level: "warning",
    text: ({ writers }) =>
      joined(
        writers.flatMap(({ host, waitedMs }) =>
          waitedMs > LONG_PAUSE_MS
            ? `a program on ${host} has waited ${minutes(waitedMs)} for space`
            : []
        ),
      ),
  },
  {
    id: "writes_lost",
    level: "warning",
    text: ({ lostWrites: { named, isPartial } }) =>
      (named.length > 0 || isPartial) && "data that programs wrote is lost: run `scoutfs status`",
  },
  {
    id: "target_failing",
    level: "warning",
    text: ({ targets }) =>
      joined(targets.flatMap(({ name, problem }) => problem ? `target ${name} fails` : [])),
  },
  {
    id: "behind",
    level: "warning",
    text({ backlog, time, settings }) {
      const age = time - (backlog.oldest ?? time);
      return age > 2 * settings.settleMs + BACKLOG_SLACK_MS &&
        `a change has had no copy for up to ${minutes(age)}`;
    },
  },
  {
    id: "copy_failing",
    level: "warning",
    text: ({ failures }) =>
      failures.length > 0 && `${count(failures.length, "file")} cannot be copied`,
  },
  {
    id: "too_few_copies",
    level: "warning",
    text: ({ endangered: { files } }) =>
      files > 0 && `a copy of ${count(files, "file")} is bad or missing`,
  },
  {
    id: "copies_held",
    level: "warning",
    text: ({ rules: { held } }) =>
      held.files > 0 &&
      `the rules ask for more copies of ${count(held.files, "file")} (${
        Math.ceil(held.bytes / 2 ** 20)
      } MiB) that would have to be read from tape, cold storage or a bucket: ` +
        "run `scoutfs archive rescan` to allow that",
  },
  {
    id: "rules_flawed",
    level: "warning",
    text: (status) => findFlaw(status, "rules")?.message ?? false,
  },
  {
    id: "setting_unresolved",
    level: "warning",
    text: ({ flaws }) =>
      joined(flaws.flatMap(({ kind, message }) => kind === "rules" ? [] : message)),
  },
  {
    id: "verifying_behind",
    level: "warning",
    text: ({ verifyRound: { isTooSlow, overdue } }) =>
      isTooSlow
        ? "verifying cannot read all copies within verify.every: raise verify.rate or verify.every"
        : overdue.length > 0 &&
          `copies on ${overdue.join(", ")} have gone unread for twice verify.every: ` +
            "run `scoutfs archive verify`",
  },
  {
    id: "catalog_damaged",
    level: "warning",
    text: ({ catalogProblems }) => catalogProblems.length > 0 && "a restore point cannot be read",
  },
  {
    id: "rehearsal_failed",
    level: "warning",
    text: ({ rehearsals }) =>
      joined(
        rehearsals.flatMap(({ target, result }) =>
          result === "failed" ? `target ${target} has failed its last rehearsal` : []
        ),
      ),
  },
  {
    id: "locks_lapsing",
    level: "warning",
    text: ({ locks, time }) =>
      joined(locks.flatMap(({ target, lockMs, until }) => {
        if (until !== null && until - time >= lockMs / 2) return [];
        const state = until === null
          ? "are yet to be set"
          : until > time
          ? "are about to lapse"
          : "have lapsed";
        return `the locks on target ${target} ${state}`;
      })),
  },
  {
    id: "restore_due",
    level: "warning",
    text: ({ isRestoreDue }) =>
      isRestoreDue &&
      "the archive may have files that this volume lacks: run `scoutfs archive restore --all`",
  },
  {
    id: "metadata_low",
    level: "warning",
    text: ({ metaSpace: { total, free } }) =>
      free > 0 && free < LOW_SHARE * total && "the metadata device is almost full",
  },
  {
    id: "data_full",
    level: "warning",
    text: ({ space: { total, free }, settings }) =>
      (free === 0 ||
        free < Math.min(writersRoom(settings.releaseAbove, total), LOW_SHARE * total)) &&
      `the data device is ${Math.floor(100 * (1 - free / total))}% full`,
  },
  {
    id: "clock",
    level: "warning",
    text: ({ clockProblem }) => clockProblem !== null && "the clock has jumped",
  },
  {
    id: "unchecked",
    level: "warning",
    text: (
      { offline, targets, rules, arePinsApplied, unreadPacks, unreadableInodes, isVolumeDamaged },
    ) =>
      joined([
        ...offline.isPartial || targets.some(({ state }) => state === "unknown")
          ? ["the keeper has yet to check that all offline files have a copy"]
          : [],
        ...isVolumeDamaged === null
          ? ["the data device does not tell whether the volume is damaged"]
          : [],
        ...unreadableInodes > 0
          ? [`${count(unreadableInodes, "inode")} cannot be read: run \`scoutfs status\``]
          : [],
        ...rules.areApplied ? [] : ["the keeper has yet to apply these rules to all files"],
        ...arePinsApplied ? [] : ["the keeper has yet to apply a changed pin to its files"],
        ...unreadPacks > 0 ? [`the keeper has yet to read ${count(unreadPacks, "pack")} back`] : [],
      ]),
  },
];

export function verdictOf(status: ArchiveStatus): ArchiveVerdict {
  const reasons = REASONS.flatMap((reason) => {
    const text = reason.text(status);
    return text === false ? [] : [{ ...reason, text }];
  }).sort((a, b) => LEVELS.indexOf(b.level) - LEVELS.indexOf(a.level));
  return { level: reasons.at(0)?.level ?? "ok", reasons };
}
