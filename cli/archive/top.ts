/** `scoutfs archive top`. */

import {
  type QueueState,
  type ReaderState,
  type Snapshot,
  Top,
  type TopAgent,
} from "../../archive/service/status/top.ts";
import { RATES } from "../../archive/transfer/nodes/activity.ts";
import { openArchive } from "../../archive/stored/state/home.ts";
import { jsonText, printable } from "../../format/text.ts";
import { writeText } from "../terminal/output.ts";
import { parseNumber } from "../terminal/parse.ts";
import { formatSize } from "../terminal/sizes.ts";
import { accountName } from "./accounts.ts";
import { envForLooking } from "../../archive/host/config_in_force.ts";
import type { HostEnv } from "../../archive/host/env.ts";
import { shownPath } from "../../archive/host/paths.ts";
import { counted, durationText } from "./progress.ts";
import type { Report } from "./report.ts";
import { localTime } from "./times.ts";
import type { JobState } from "../../archive/base/monitor.ts";
import { writersJson, writersText } from "./writers.ts";

const CLEAR = "\x1b[H\x1b[J";
/**
 * The agent reports each step of its work under the name of the step's alert. This table gives
 * clearer names to the steps that need them.
 */
const STEPS: Readonly<Record<string, string>> = {
  jobs: "copying for the keeper",
  requests: "staging requests",
};

const rateText = (bytes: number): string => bytes === 0 ? "-" : `${formatSize(bytes)}/s`;
const spanText = (ms: number | null): string => ms === null ? "-" : durationText(ms);

/** Formats a table. If there are no rows, even the heading is omitted. */
function table(head: readonly string[], rows: readonly (readonly string[])[]): string[] {
  const all = [head, ...rows].map((row) => row.map(printable));
  const widths = head.map((_, i) => Math.max(...all.map((row) => row[i].length)));
  const lines = all.map((row) => row.map((cell, i) => cell.padEnd(widths[i])).join("  ").trimEnd());
  return rows.length === 0 ? [] : lines;
}

function doingText({ activity }: TopAgent): string {
  if (activity === null) return "no answer: it hangs, or is of an older version";
  const { steps, phases, waitCount } = activity;
  return [
    ...steps.map(({ name, ms }) => `${STEPS[name] ?? name} (${durationText(ms)})`),
    ...phases.map(({ name, count, unit }) => `${name} (${counted(count, unit)})`),
    ...waitCount === 0 ? [] : [`serving ${counted(waitCount, "reader")}`],
  ].join(", ") || "idle";
}

function agentLines(agents: readonly TopAgent[]): string[] {
  if (agents.length === 0) return ["no agent runs"];
  const rows = agents.map((agent) => [
    agent.host,
    agent.role,
    ...RATES.map((name) => rateText(agent.activity?.bytesPerSecond[name] ?? 0)),
    doingText(agent),
  ]);
  return [
    ...table(["AGENT", "ROLE", "COPY", "STAGE", "RELEASE", "VERIFY", "DOING"], rows),
    ...agents.flatMap(({ host, alerts }) =>
      (alerts ?? []).map((line) => `alert on ${host}: ${line}`)
    ),
  ];
}

function queueRow(name: string, queue: QueueState): string[] {
  const { files, bytes, isPartial, bytesPerSecond, msLeft } = queue, more = isPartial ? "+" : "";
  const amounts = [`${files}${more}`, `${formatSize(bytes)}${more}`];
  return [name, ...amounts, rateText(bytesPerSecond), spanText(msLeft)];
}

function driveLines(agents: readonly TopAgent[]): string[] {
  const rows = agents.flatMap(({ host, activity }) =>
    (activity?.drives ?? []).map((
      { path, target, cartridge, state, bytesPerSecond },
    ) => [path, host, target, cartridge ?? "-", state, rateText(bytesPerSecond)])
  );
  const waiting = agents.flatMap(({ activity }) => activity?.cartridges ?? [])
    .map(({ cartridge }) => cartridge);
  return [
    ...table(["DRIVE", "HOST", "TARGET", "CARTRIDGE", "STATE", "RATE"], rows),
    ...waiting.length === 0 ? [] : [`waiting for a drive: ${waiting.join(", ")}`],
  ];
}

function causeText({ state, target, cartridge, reason }: ReaderState): string {
  const place = cartridge === null ? `target ${target}` : `cartridge ${cartridge} of ${target}`;
  const causes: Record<ReaderState["state"], string> = {
    unserved: "an agent on its host",
    queued: "its turn, or room on the data device",
    cartridge: `its turn on ${place}`,
    reading: `data from ${place}`,
    postponed: reason ?? "",
  };
  return causes[state];
}

const userOf = ({ uid }: ReaderState): string | null =>
  uid === null ? null : accountName("user", uid);

const fileOf = (env: HostEnv, { path, ino }: ReaderState): string =>
  path === null ? `inode ${ino}` : shownPath(env, path);

function readerLines(env: HostEnv, { readers, agents }: Snapshot): string[] {
  const rows = readers.map((reader) => [
    userOf(reader) ?? (reader.isRelayed ? "(other node)" : "-"),
    reader.host,
    spanText(reader.ms),
    spanText(reader.msLeft),
    fileOf(env, reader),
    causeText(reader),
  ]);
  const all = agents.reduce((sum, { activity }) => sum + (activity?.waitCount ?? 0), 0);
  const more = all - readers.filter(({ state }) => state !== "unserved").length;
  return [
    ...table(["READER", "HOST", "WAITED", "LEFT", "FILE", "WAITS FOR"], rows),
    ...more > 0 ? [`and ${more} more`] : [],
  ];
}

function writerLines(env: HostEnv, { writers }: Snapshot): string[] {
  const rows = writers.map((one) => [
    writersText(one),
    one.files.map((path) => shownPath(env, path)).join(", ") || "-",
  ]);
  return table(["WRITERS", "FILES"], rows);
}

function jobText({ state, ms, hasFailed }: JobState): string {
  const texts: Record<JobState["state"], string> = {
    running: `running for ${spanText(ms)}`,
    yielding: `yielding to writers for ${spanText(ms)}`,
    pausing: ms === null ? "nothing to do" : `next in ${spanText(ms)}`,
  };
  return texts[state] + (hasFailed ? ", failed last time" : "");
}

function jobLines(agents: readonly TopAgent[]): string[] {
  const jobs = agents.flatMap(({ activity }) => activity?.jobs ?? []);
  return table(["JOB", "STATE"], jobs.map((job) => [STEPS[job.name] ?? job.name, jobText(job)]));
}

function linesOf(env: HostEnv, snapshot: Snapshot): string[] {
  const { agents, queues: { copy, stage }, time } = snapshot;
  const queues = [queueRow("to copy", copy), queueRow("to stage", stage)];
  const parts = [
    agentLines(agents),
    table(["QUEUE", "FILES", "BYTES", "RATE", "LEFT"], queues),
    driveLines(agents),
    readerLines(env, snapshot),
    writerLines(env, snapshot),
    jobLines(agents),
  ];
  return [
    `${env.config.mount} at ${localTime(time)}`,
    ...parts.flatMap((lines) => lines.length === 0 ? [] : ["", ...lines]),
  ];
}

function jsonOf(env: HostEnv, snapshot: Snapshot): object {
  const agents = snapshot.agents.map((agent) => (
    { ...agent, alerts: agent.alerts?.map((line) => line.toWellFormed()) ?? null }
  ));
  const readers = snapshot.readers.map((reader) => ({
    ...reader,
    user: userOf(reader),
    reason: reader.reason?.toWellFormed() ?? null,
    ...jsonText("path", fileOf(env, reader)),
  }));
  return { ...snapshot, agents, readers, writers: writersJson(env, snapshot.writers) };
}

/** Cuts `lines` to the height of the screen, so that the first lines do not scroll away. */
function screenOf(lines: readonly string[]): readonly string[] {
  const { rows, columns } = Deno.consoleSize();
  if (rows === 0 || columns === 0) return lines;
  let used = 0;
  const fitting = lines.filter((line) =>
    (used += Math.ceil(line.length / columns) || 1) < rows - 1
  );
  const rest = lines.length - fitting.length;
  return rest === 0 ? lines : [...fitting, `and ${counted(rest, "more line")}`];
}

export async function top(report: Report, options: { delay: string; iterations?: string }) {
  const isScreen = Deno.stdout.isTerminal() && !report.options.json;
  const delayMs = 1000 * parseNumber(options.delay, 1, 3600), { iterations } = options;
  const count = iterations === undefined
    ? isScreen ? Infinity : 1
    : parseNumber(iterations, 1, 1e9);
  await using env = await envForLooking(report);
  const source = new Top(await openArchive(env), Deno.hostname());
  for (let done = 1;; done++) {
    const began = performance.now(), snapshot = await source.look(), lines = linesOf(env, snapshot);
    const refreshes = isScreen && count > 1;
    if (refreshes) writeText(CLEAR);
    report.result(jsonOf(env, snapshot), ...refreshes ? screenOf(lines) : lines);
    if (done >= count) return;
    if (!refreshes) report.result(null, "");
    await env.clock.sleep(delayMs - (performance.now() - began));
  }
}
