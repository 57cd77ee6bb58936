/**
 * `scoutfs archive requests`, `wait` and `cancel`. Also the form of `stage` that submits a request
 * for an agent to serve; files.ts has the form that stages in its own process.
 */

import { parseDuration } from "../../archive/base/policy/units.ts";
import {
  type AskedPath,
  isOver,
  isUnchecked,
  type RequestedFile,
  type RequestStatus,
} from "../../archive/service/requests/api.ts";
import { doubtOf, lapseOf, readinessOf } from "../../archive/service/requests/readiness.ts";
import { isDirectory, isFile } from "../../archive/stored/state/inodes.ts";
import { O_PATH } from "../../format/linux.ts";
import { jsonText } from "../../format/text.ts";
import { FsError } from "../../fs/io/errors.ts";
import { openFile } from "../../fs/live/file.ts";
import { pause } from "../../fs/sys/pause.ts";
import { UsageError } from "../terminal/command.ts";
import {
  type ArchiveConnection,
  askedOrMissing,
  connect,
  isAgentAway,
  mountFor,
  watch,
} from "../../archive/host/client/connection.ts";
import { undoneAtSignal } from "./interruption.ts";
import { type FileOptions, Outcomes } from "./outcomes.ts";
import { type ListOption, withListed } from "./path_list.ts";
import { patient } from "../../archive/host/client/patient_requests.ts";
import { needsRecursive } from "../../archive/host/paths.ts";
import type { Report } from "./report.ts";
import { requestJson, requestLines, requestTable } from "./request_lines.ts";
import { urlOf } from "./server_url.ts";

const HINT_AFTER_MS = 5000, AGENT_POLL_MS = 500;

/**
 * Returns the current state of a requested file. A file that the request has staged may have been
 * released or removed since, and is then "missing". It is "unheld" if it can be released again.
 */
function presentState(file: RequestedFile) {
  const lapse = lapseOf(file);
  if (lapse === null) return file;
  return { state: file.missing ? "missing" as const : "unheld" as const, reason: lapse };
}

interface ServerOption {
  readonly server?: string;
}

interface Reached extends ArchiveConnection {
  /**
   * The same calls as in `requests`. If they go to the local agent, as for an ordinary user, they
   * are retried while the agent restarts. Use these for calls that have no retry loop of their own.
   */
  readonly patiently: ArchiveConnection["requests"];
}

async function reach(report: Report, { server }: ServerOption, path?: string): Promise<Reached> {
  const connection = server === undefined
    ? await connect(report, path)
    : await (await import("../../archive/host/client/http_client.ts")).connectTo(urlOf(server));
  const { requests } = connection, usesAgent = server === undefined && Deno.uid() !== 0;
  return { ...connection, patiently: usesAgent ? patient(requests) : requests };
}

export interface StageOptions extends FileOptions, ListOption, ServerOption {
  readonly detach?: boolean;
  readonly keep?: string;
}

function keepMsOf({ keep, detach }: StageOptions): number | undefined {
  if (keep === undefined) return detach ? undefined : 0;
  const ms = parseDuration(keep);
  if (ms === null) throw new UsageError(`--for: '${keep}' is no duration, such as 12h or 3d`);
  return Math.round(ms);
}

/**
 * Whether `path` should go into the request. The user's own process checks the path, so that a
 * mistake gets the usual error message.
 */
async function isToAsk(report: Report, path: string, recursive: boolean): Promise<boolean> {
  await using file = await openFile(path, { flags: O_PATH, blocking: true });
  const stat = await file.stat();
  if (isDirectory(stat) && !recursive) throw needsRecursive(path);
  if (isDirectory(stat) || isFile(stat)) return true;
  report.note(`${path}: not a regular file, skipped`);
  return false;
}

type Given = readonly [path: string, isListed: boolean];

function* askedOf(
  report: Report,
  { asked }: ArchiveConnection,
  given: readonly Given[],
  isForJob: boolean,
) {
  for (const [path, isListed] of given) {
    let one: AskedPath;
    try {
      one = asked(path, isListed, isForJob);
    } catch (e) {
      if (!(e instanceof FsError)) throw e;
      report.problem(e.message);
      continue;
    }
    yield one;
  }
}

/**
 * Groups the paths by volume, since an ordinary user can name files of several volumes. All paths
 * from --files-from are assigned to the volume of the first valid one among them.
 */
async function byVolume(report: Report, paths: readonly string[], options: StageOptions) {
  const volumes = new Map<unknown, Given[]>(), listed = await withListed([], options);
  if (options.server !== undefined) {
    const all = [...paths, ...listed].map((path, i): Given => [path, i >= paths.length]);
    return all.length === 0 ? [] : [all];
  }
  const bad = new Set(paths);
  const add = (path: string, given: Given[]) => {
    const key = Deno.uid() === 0 ? null : mountFor(path).device;
    volumes.set(key, (volumes.get(key) ?? []).concat(given));
    bad.delete(path);
  };
  for (const path of paths) {
    await report.attempt(async () => {
      if (await isToAsk(report, path, options.recursive ?? false)) add(path, [[path, false]]);
    });
  }
  for (let first = 0, isAdded = false; !isAdded && first < listed.length; first++) {
    await report.attempt(() =>
      Promise.try(() => {
        bad.add(listed[first]);
        mountFor(listed[first]);
        add(listed[first], listed.slice(first).map((path) => [path, true]));
        isAdded = true;
      })
    );
  }
  // With --detach, add the bad paths to the request too, so that a later `wait` reports them.
  for (const path of options.detach ? bad : []) volumes.values().next().value?.push([path, false]);
  return [...volumes.values()];
}

export async function stage(report: Report, paths: readonly string[], options: StageOptions) {
  const terms = { recursive: options.recursive, keepMs: keepMsOf(options) };
  const outcomes = new Outcomes(report, "stage", false), isForJob = terms.keepMs !== 0;
  for (const given of await byVolume(report, paths, options)) {
    await using connection = await reach(report, options, given[0][0]);
    const { requests } = connection;
    if (options.detach) {
      const status = await connection.patiently.submit(
        given.map((one) => askedOrMissing(connection, ...one, isForJob)),
        terms,
      );
      report.result(requestJson(status), status.id);
      warnOfSkipped(report, status);
      continue;
    }
    const asked = [...askedOf(report, connection, given, isForJob)];
    let submitted: Promise<RequestStatus> | null = null;
    const submit = () => submitted = requests.submit(asked, terms);
    const needsNoAgent = async () =>
      terms.keepMs === 0 && options.server === undefined &&
      await (await import("./user.ts")).tellIfOnline(
        report,
        given.map(([path]) => path),
        options,
        outcomes,
      );
    await undoneAtSignal(async () => {
      const status = await whenAgentRuns(report, submit, needsNoAgent);
      if (status?.keepMs) warnOfSkipped(report, status);
      if (status !== null) await stageNow(report, connection, status, outcomes);
    }, async () => {
      if (submitted !== null) await requests.forget((await submitted).id);
    });
  }
  if (!options.detach) outcomes.summarize();
}

/**
 * Submits the request. If no agent is running, waits for one to start, as a program that reads an
 * offline file would. Returns null without waiting if no agent is running and `needsNoAgent`
 * returns true.
 */
async function whenAgentRuns(
  report: Report,
  submit: () => Promise<RequestStatus>,
  needsNoAgent: () => Promise<boolean>,
) {
  for (let waitedMs = 0;; waitedMs += AGENT_POLL_MS) {
    try {
      return await submit();
    } catch (e) {
      if (!isAgentAway(e)) throw e;
      if (waitedMs === 0 && await needsNoAgent()) return null;
      if (waitedMs === HINT_AFTER_MS) {
        report.note(`waiting for the agent: ${(e as FsError).message}`);
      }
      await pause(AGENT_POLL_MS);
    }
  }
}

async function stageNow(
  report: Report,
  { requests, patiently }: Reached,
  status: RequestStatus,
  outcomes: Outcomes,
): Promise<void> {
  const { id, keepMs } = status;
  await follow(report, requests, id);
  let unchecked = 0;
  for await (const file of patiently.files(id)) {
    if (isUnchecked(file)) unchecked++;
    const { path, ino, bytes, wasOnline } = file;
    const { state, reason } = keepMs > 0 ? presentState(file) : file;
    if (file.isPassedOver || state === "cancelled" && wasOnline) continue;
    const result = state !== "online" ? "failed" : wasOnline ? "already" : "done";
    outcomes.add({ ino, path, bytes, result, reason: state === "online" ? null : reason ?? state });
  }
  if (keepMs === 0) return await patiently.forget(id);
  const doubt = doubtOf(status, unchecked);
  if (doubt !== null) report.problem(doubt);
}

/** Shows the progress of a request until it is over. */
async function follow(report: Report, requests: ArchiveConnection["requests"], id: string) {
  const { monitor } = report, began = performance.now();
  let hinted: string | null = null;
  report.showProgress("staged");
  for await (const last of watch(requests, id)) {
    if (last !== null) Object.assign(monitor.done.staged, last.online);
    monitor.expected = last?.asked ?? null;
    const hint = last?.obstacle
      ? "obstacle"
      : last === null || last.state === "queued"
      ? "agent"
      : null;
    if (hint === null || hint === hinted || performance.now() - began < HINT_AFTER_MS) continue;
    report.note(last?.obstacle ? `waiting: ${last.obstacle}` : "waiting for the agent");
    hinted = hint;
  }
}

export async function showRequests(
  report: Report,
  id: string | undefined,
  options: ServerOption & { files?: boolean },
) {
  await using connection = await reach(report, options);
  const requests = connection.patiently;
  if (id === undefined) return requestTable(report, await requests.list());
  if (options.files) {
    for await (const file of requests.files(id)) {
      const { path } = file, { state, reason } = presentState(file);
      report.result(
        { ...file, ...jsonText("path", path) },
        `${state.padEnd(10)}${path}${reason ? `: ${reason}` : ""}`,
      );
    }
    return;
  }
  const status = await requests.status(id);
  report.result(requestJson(status), ...requestLines(status));
}

/**
 * Waits until a request is over. The exit status is 0 only if all its files are online now, and the
 * time for which the request keeps them online has not run out.
 */
export async function wait(report: Report, id: string, options: ServerOption): Promise<void> {
  await using connection = await reach(report, options);
  await follow(report, connection.requests, id);
  const { status, shortfall } = await readinessOf(patient(connection.requests), id);
  report.result(requestJson(status), ...requestLines(status));
  warnOfSkipped(report, status);
  if (shortfall !== null) report.problem(shortfall);
}

/**
 * Warns that the request has skipped directories or symbolic links. The user's job may read files
 * through them, and those files are not staged.
 */
function warnOfSkipped(report: Report, { skipped }: RequestStatus): void {
  if (skipped?.directories) {
    report.note(
      `warning: listed directories are left out (${skipped.directories}): -r takes their files`,
    );
  }
  if (skipped?.links) {
    const advice = "`find -L DIRECTORY -type f` lists their files for --files-from";
    report.note(`warning: symbolic links are left out (${skipped.links}): ${advice}`);
  }
}

export async function cancel(
  report: Report,
  ids: readonly string[],
  options: ServerOption,
): Promise<void> {
  await using connection = await reach(report, options);
  const requests = connection.patiently;
  for (const id of ids) {
    await report.attempt(async () => {
      const wasOver = isOver(await requests.status(id));
      await requests.cancel(id);
      const line = wasOver ? `request ${id} holds no files any more` : `cancelled request ${id}`;
      report.result(requestJson(await requests.status(id)), line);
    });
  }
}
