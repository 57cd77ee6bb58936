/**
 * Collects the recent failures of all agents for `scoutfs archive log`, and checks whether each has
 * been resolved since. Nothing is written.
 */

import { FsError } from "../../../fs/io/errors.ts";
import { rethrowIfFatal } from "../../base/errors.ts";
import type { FileAction } from "../../base/monitor.ts";
import { Copies } from "../../stored/copies/copies.ts";
import { survey, type SurveyedFile } from "../../stored/copies/survey.ts";
import { type LoggedFailure, readFailureLogs } from "../../transfer/nodes/failure_log.ts";
import { runningAgents } from "../../stored/state/roster.ts";
import type { Archive } from "../../stored/state/home.ts";

/**
 * - `stands`: the failure persists.
 * - `gone`: the file or pack that failed has been removed.
 * - `unknown`: nobody has checked again, or it cannot be checked now.
 */
export type FailureOutcome = "resolved" | "stands" | "gone" | "unknown";

export interface RecentFailure extends Omit<LoggedFailure, "concern" | "end"> {
  readonly host: string;
  /** `other` is a log line whose outcome is not tracked. */
  readonly kind: "alert" | FileAction | "bad copy" | "other";
  /** Null for the kind `other`. */
  readonly outcome: FailureOutcome | null;
  /** When the alert was resolved. Null for the other kinds. */
  readonly resolvedAt: number | null;
  /** The current path of the file that failed, relative to the volume's root. */
  readonly path: string | null;
}

export interface RecentFailures {
  /** The oldest first. */
  readonly failures: RecentFailure[];
  /** The hosts that had more failures in the period than their logs can keep. */
  readonly overflowing: string[];
}

type FailureState = Pick<RecentFailure, "kind" | "outcome"> & Partial<RecentFailure>;

async function isDone(copies: Copies, file: SurveyedFile, action: FileAction): Promise<boolean> {
  if (action === "copy") return !await copies.needsPacking(file);
  return (action === "stage" ? file.info.offlineBlocks : file.info.onlineBlocks) === 0;
}

async function outcomeOfCopy(
  copies: Copies,
  pack: string,
  target: string,
): Promise<FailureOutcome> {
  const record = await copies.records.get(pack).catch(rethrowIfFatal);
  if (record instanceof FsError || !copies.ids.has(target)) return "unknown";
  if (record === null || !copies.belongs(target, record)) return "gone";
  return copies.isVerified(target, record) ? "resolved" : "stands";
}

/**
 * Determines the outcome of each failure of one host. `pids` are the agents that run on that host.
 */
async function statesOf(archive: Archive, failures: readonly LoggedFailure[], pids: number[]) {
  const ofFiles = failures.flatMap(({ concern }) => concern && "ino" in concern ? concern : []);
  const { files, unreadable } = await survey(archive, ofFiles), copies = await Copies.of(archive);
  const stateOf = async ({ concern, end, pid }: LoggedFailure): Promise<FailureState> => {
    if (concern === undefined) return { kind: "other", outcome: null };
    if ("alert" in concern) {
      if (end?.isResolved) return { kind: "alert", outcome: "resolved", resolvedAt: end.at };
      return { kind: "alert", outcome: !end && pids.includes(pid) ? "stands" : "unknown" };
    }
    if ("pack" in concern) {
      return {
        kind: "bad copy",
        outcome: await outcomeOfCopy(copies, concern.pack, concern.target),
      };
    }
    const { action: kind, ino } = concern, file = files.find(({ info }) => info.ino === ino);
    if (unreadable.some((one) => one.ino === ino)) return { kind, outcome: "unknown" };
    if (file === undefined || file.info.links.length === 0) return { kind, outcome: "gone" };
    const outcome = await isDone(copies, file, kind) ? "resolved" : "stands";
    return { kind, outcome, path: file.paths.at(0) ?? null };
  };
  const states: FailureState[] = [];
  for (const failure of failures) states.push(await stateOf(failure));
  return states;
}

/**
 * Returns the failures that happened at or after `since`, and the alerts that were still raised
 * then.
 */
export async function recentFailures(archive: Archive, since: number): Promise<RecentFailures> {
  const agents = await runningAgents(archive), recent: RecentFailure[] = [];
  const overflowing: string[] = [];
  for await (const { host, failures, isCompleteSince } of readFailureLogs(archive)) {
    const pids = agents.filter((agent) => agent.host === host).map(({ pid }) => pid);
    const states = await statesOf(archive, failures, pids);
    failures.forEach(({ concern: _, end, ...fields }, i) => {
      const state = states[i],
        stands = state.kind === "alert" && state.outcome === "stands";
      if (!stands && (end?.at ?? fields.last) < since) return;
      recent.push({ host, ...fields, resolvedAt: null, path: null, ...state });
    });
    if (isCompleteSince !== null && isCompleteSince >= since) overflowing.push(host);
  }
  return { failures: recent.sort((a, b) => a.first - b.first), overflowing };
}
