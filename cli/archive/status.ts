/** `scoutfs archive status`, for root. */

import {
  type ArchiveStatus,
  archiveStatus,
  type FileStatus,
} from "../../archive/service/status/status.ts";
import { type ArchiveVerdict, LEVELS, verdictOf } from "../../archive/service/status/verdict.ts";
import type { NotChecked } from "../../archive/base/import_source.ts";
import { LEFT_UPLOADS } from "../../archive/base/target.ts";
import type { ImportStatus, Need } from "../../archive/transfer/import/status.ts";
import type { MediumStatus } from "../../archive/stored/copies/health.ts";
import type { VerifyRound } from "../../archive/stored/copies/verify_pace.ts";
import type { LockStatus } from "../../archive/upkeep/reclaim/locks.ts";
import { openArchive } from "../../archive/stored/state/home.ts";
import { jsonText } from "../../format/text.ts";
import { formatSize } from "../terminal/sizes.ts";
import { agentRows } from "./agents.ts";
import { envForLooking } from "../../archive/host/config_in_force.ts";
import type { HostEnv } from "../../archive/host/env.ts";
import { fileLines, safetyRows } from "./file_lines.ts";
import { type ShownHolders, shownHolders, unknownHolders } from "./holders.ts";
import { shownPath } from "../../archive/host/paths.ts";
import { pinJson, pinText } from "./pin_text.ts";
import { amountText, counted, durationText, timeText } from "./progress.ts";
import { failureText, rehearsalJson, rehearsalText } from "./rehearsals.ts";
import { statusesOf } from "../../archive/host/client/root_file_status.ts";
import { SILENT, SILENT_REASON, unlessLate, unlessSilent } from "./silence.ts";
import { localTime } from "./times.ts";
import type { Report } from "./report.ts";
import { writersJson, writersText } from "./writers.ts";

const ago = (time: number): string => `${durationText(Date.now() - time)} ago`;

const spaceText = ({ total, free }: ArchiveStatus["space"]): string =>
  `${free === 0 ? 100 : Math.round(100 * (1 - free / total))}% of ${formatSize(total)} used`;

const STATES = { current: "ok", "went back": "has lost packs", unknown: "not checked yet" };

function mediumRow({ barcode, packs, bytes, badPacks, ...read }: MediumStatus): string[] {
  const bad = badPacks > 0 ? `, ${badPacks} bad` : "";
  const times = `last read ${ago(read.lastRead)}, the longest unread ${ago(read.allReadSince)}`;
  return [
    `  ${barcode ?? "copies"}`,
    `${amountText({ files: packs, bytes }, "pack")}${bad}, ${times}`,
  ];
}

function lockRows({ until, tampered }: LockStatus): string[][] {
  const left = (until ?? 0) - Date.now();
  const text = until === null
    ? "not set yet on all objects: the agent does that, or `init` at once"
    : left > 0
    ? `until ${timeText(until)} or later, ${durationText(left)} from now`
    : `lapsed ${ago(until)}`;
  const rows = [["  locks", text]];
  if (tampered === null) return rows;
  return [...rows, [
    "  tampered",
    `${tampered.key} at ${timeText(tampered.at)}; its original is used`,
  ]];
}

function verifyingText({ bytes, ms, bytesPerSecond, everyMs, isTooSlow }: VerifyRound): string {
  if (ms === null) return "off: verify.rate is 0";
  const rate = (perSecond: number) => `${formatSize(perSecond)}/s`;
  const round = `a round of ${formatSize(bytes)} takes ${durationText(ms)} at ${
    rate(bytesPerSecond)
  }`;
  if (!isTooSlow) return round;
  const needed = rate(Math.ceil(1000 * bytes / everyMs));
  return `${round}: too slow for verify.every (${durationText(everyMs)}), which needs ${needed}`;
}

const NOT_CHECKED: Record<NotChecked, string> = {
  excluded: "what was excluded",
  no_checksum: "damage, since its compression has no checksum",
  code_page: "whether its names are in code page 437",
  attributes: "attributes that were left out",
  overwritten: "the earlier contents of files that were changed before their copy",
  replaced: "members that later ones of the same name have replaced",
  automount: "names that an automounter does not list",
  bag: "the manifests of a bag",
  pipe: "earlier streams, and what the maker of this one left out",
  older_version: "the number of files, which an older version did not count",
  most_packs: "whether the targets still have each pack: `scoutfs archive verify` checks that",
};

function needText({ proof, neededFor, uncopied, withoutRule, problems }: ImportStatus): string {
  if (proof !== null) {
    const open = proof.notChecked.map((what) => NOT_CHECKED[what] ?? what).join("; ");
    return `the source can go, as it was at ${localTime(proof.asOf)}${
      open && ` (not checked: ${open})`
    }`;
  }
  const noRule = `no rule copies ${counted(withoutRule, "imported file")}`;
  const why: Record<Need, string> = {
    unfinished: "the import goes on, or was interrupted and must be repeated",
    uncopied: `${amountText(uncopied)} to be copied${withoutRule > 0 ? `, but ${noRule}` : ""}`,
    problems: `its import had ${counted(problems, "problem")}: repeat it to see them`,
    repeat: "stop its writers, and repeat the import until that finds nothing new",
    too_few_copies: "a target fails, or a copy is missing",
    holds_target: "it contains a target of this archive, or a target's key: move that elsewhere",
    restore_point: "no restore point has its tree yet, or a target has lost that point",
    tape_save:
      "its tree is not on tape yet: the agent writes it there, as does `scoutfs archive tape save`",
    other_import: "another import needs it",
    uncompared:
      "files that were already there had no copy to compare it with: repeat the import when they have one",
    removed:
      "imported files were removed, and may have no copy: repeat the import to get them back",
    overwritten: "imported files were changed before their copy: repeat the import to see them",
    no_rule: `${noRule}: change the rules, or accept that with \`scoutfs archive import --forget\``,
    empty: "no file was found in it: is it the right one, and mounted?",
  };
  return `keep the source: ${why[neededFor!]}`;
}

function rowsOf(env: HostEnv, status: ArchiveStatus, holders: ShownHolders): string[][] {
  const { backlog, waiters, newestPoint, endangered, offline } = status;
  const oldest = backlog.oldest === null ? "" : `, the oldest changed ${ago(backlog.oldest)}`;
  return [
    ["archive", `${status.archive} of ${env.config.mount}`],
    ...agentRows(status.agents),
    ["data device", spaceText(status.space)],
    ...holders.rows,
    ...status.writers.flatMap((one) => [
      ["  writers", writersText(one)],
      ...one.files.map((path) => ["", shownPath(env, path)]),
    ]),
    ["metadata device", spaceText(status.metaSpace)],
    ...status.targets.flatMap(({ name, problem, host, state, leavesUploads }) => [
      [
        `target ${name}`,
        problem ? "failing" : host ? `see on ${host}` : STATES[state ?? "current"],
      ],
      ...leavesUploads ? [["  uploads", LEFT_UPLOADS]] : [],
      ...status.media.filter(({ target }) => target === name).map(mediumRow),
      ...status.locks.filter(({ target }) => target === name).flatMap(lockRows),
      ...status.rehearsals.filter(({ target }) => target === name).flatMap((rehearsal) => [
        ["  rehearsal", `${ago(rehearsal.at)}: ${rehearsalText(rehearsal)}`],
        ...rehearsal.failures.map((failure) => ["", failureText(env, failure)]),
      ]),
    ]),
    ["verifying", verifyingText(status.verifyRound)],
    ["backlog", `${backlog.isPartial ? "at least " : ""}${amountText(backlog)}${oldest}`],
    ...status.imports.map((one) => ["import", `${one.source}: ${needText(one)}`]),
    ["lacking a copy", counted(status.incompletePacks, "pack")],
    ...status.unreadPacks === 0 ? [] : [
      [
        "unread",
        `${
          counted(status.unreadPacks, "pack")
        } since the restore: the agent reads them after \`adopt\``,
      ],
    ],
    [
      "too few copies",
      `${endangered.isPartial ? "at least " : ""}${counted(endangered.files, "file")}`,
    ],
    ...endangered.named.map((
      f,
    ) => ["", `${shownPath(env, f.path)}: ${f.good} of ${f.wanted} good`]),
    [
      "no good copy",
      `${offline.isPartial ? "at least " : ""}${counted(offline.withoutCopy, "offline file")}`,
    ],
    ...offline.named.map((path) => ["", shownPath(env, path)]),
    ["damaged", counted(status.damaged.files, "online file")],
    ...status.damaged.named.map((path) => ["", shownPath(env, path)]),
    ...status.dropped.files === 0
      ? []
      : [["dropped by fsck", counted(status.dropped.files, "file")]],
    ...status.dropped.named.map((path) => ["", shownPath(env, path)]),
    ...status.lostWrites.named.map((
      path,
      i,
    ) => [i === 0 ? "lost writes" : "", shownPath(env, path)]),
    ["stage requests", counted(status.stageRequests, "file")],
    ["waited for", counted(waiters.length, "file")],
    ...waiters.map((path) => ["", shownPath(env, path)]),
    [
      "catalog",
      newestPoint === null
        ? "no restore point yet"
        : `${timeText(newestPoint)}, ${ago(newestPoint)}`,
    ],
  ];
}

function printArchive(
  report: Report,
  env: HostEnv,
  status: ArchiveStatus,
  holders: ShownHolders,
  { level, reasons }: ArchiveVerdict,
): void {
  const named = (path: string) => jsonText("path", shownPath(env, path));
  const failures = status.failures.map((failure) => ({ ...failure, ...named(failure.path) }));
  const lines = rowsOf(env, status, holders).map(([name, value]) => `${name.padEnd(15)} ${value}`);
  const endangered = {
    ...status.endangered,
    named: status.endangered.named.map((file) => ({ ...file, ...named(file.path) })),
  };
  const offline = { ...status.offline, named: status.offline.named.map(named) };
  const damaged = { ...status.damaged, named: status.damaged.named.map(named) };
  const waiters = status.waiters.map(named);
  const problems = reasons.map(({ text }) => text);
  report.result(
    {
      ...status,
      holders: report.options.json ? holders.json() : null,
      failures,
      endangered,
      offline,
      damaged,
      lostWrites: { ...status.lostWrites, named: status.lostWrites.named.map(named) },
      dropped: { ...status.dropped, named: status.dropped.named.map(named) },
      waiters,
      unserved: status.unserved.map((one) => ({ ...one, files: one.files.map(named) })),
      writers: writersJson(env, status.writers),
      rehearsals: status.rehearsals.map((one) => rehearsalJson(env, one)),
      imports: status.imports.map(({ proof, ...one }) => ({
        ...one,
        ...named(one.path),
        ...jsonText("source", one.source),
        canGo: proof !== null,
        notChecked: proof?.notChecked ?? [],
      })),
      health: level,
      problems,
      reasons,
    },
    ...lines,
  );
  if (status.clockProblem !== null) report.note(`warning: ${status.clockProblem}`);
  for (const { problem } of status.targets) if (problem !== null) report.problem(problem);
  for (const problem of status.catalogProblems) report.problem(problem);
  for (const { path, reason } of status.failures) {
    report.problem(`cannot copy ${shownPath(env, path)}: ${reason}`);
  }
  report.result(null, `${level}: ${problems.join("; ") || "all is well"}`);
  Deno.exitCode = LEVELS.indexOf(level);
}

function printFile(report: Report, env: HostEnv, file: FileStatus): void {
  const { pin } = file;
  const lines = fileLines(file, {
    rule: file.rules.join(", ") || "none",
    ...safetyRows(file),
    source: file.source ?? null,
    pin: pin ? pinText(env, pin) : null,
    request: file.requests?.join(" ") ?? null,
    failure: file.failure?.reason ?? null,
  });
  const json = { ...file, ...jsonText("path", file.path), ...pin && { pin: pinJson(env, pin) } };
  report.result(json, ...lines);
}

function giveUp(report: Report): never {
  report.problem("the volume or one of its nodes does not answer: run `scoutfs status`");
  Deno.exit();
}

async function showArchive(report: Report, showsSpace: boolean): Promise<void> {
  const found = await unlessLate(envForLooking(report));
  await using env = found === SILENT ? giveUp(report) : found;
  const opened = openArchive(env);
  const reading = opened.then((archive) => archiveStatus(archive, Deno.hostname()));
  const status = await unlessSilent(env.volume, reading);
  if (status === SILENT) giveUp(report);
  const verdict = verdictOf(status);
  const holders = await unlessSilent(env.volume, shownHolders(await opened, status, showsSpace));
  if (holders !== SILENT) return printArchive(report, env, status, holders, verdict);
  printArchive(report, env, status, unknownHolders("a node does not answer"), {
    level: verdict.level === "ok" ? SILENT_REASON.level : verdict.level,
    reasons: [...verdict.reasons, SILENT_REASON],
  });
  Deno.exit();
}

export async function status(
  report: Report,
  paths: readonly string[],
  { space = false } = {},
): Promise<void> {
  if (paths.length === 0) return await showArchive(report, space);
  await using env = await envForLooking(report);
  const archive = await openArchive(env);
  for await (const file of statusesOf(report, env, archive, paths)) printFile(report, env, file);
}
