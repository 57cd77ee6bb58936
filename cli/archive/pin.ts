/** `scoutfs archive pin` and `unpin`. */

import { listPins, pin, requireRoomForPins, unpin } from "../../archive/service/requests/pins.ts";
import { runningAgents } from "../../archive/stored/state/roster.ts";
import { openArchive } from "../../archive/stored/state/home.ts";
import { jsonText } from "../../format/text.ts";
import { envOf, type HostEnv } from "../../archive/host/env.ts";
import { actOn } from "./files.ts";
import type { FileOptions } from "./outcomes.ts";
import { type ListOption, withListed } from "./path_list.ts";
import { namedInodes } from "../../archive/host/paths.ts";
import { nameOf, pinJson, pinText } from "./pin_text.ts";
import type { Report } from "./report.ts";
import { endOption } from "./times.ts";

export interface PinOptions extends FileOptions, ListOption {
  readonly for?: string;
  readonly until?: string;
}

/**
 * Returns the inodes to pin or unpin. A directory among the arguments stands for its whole tree. A
 * directory in the list of --files-from is included only with -r.
 */
async function inodesOf(report: Report, env: HostEnv, paths: readonly string[], o: PinOptions) {
  const listed = await withListed([], o);
  const inos = [
    ...await namedInodes(report, env, paths, true),
    ...await namedInodes(report, env, listed, o.recursive ?? false, true),
  ];
  return [...new Set(inos)];
}

export async function pinPaths(report: Report, paths: readonly string[], options: PinOptions) {
  const { wait = false, dryRun = false } = options, text = options.for ?? options.until;
  const until = text === undefined
    ? null
    : endOption(options.until === undefined ? "for" : "until", text);
  await using env = await envOf(report);
  const archive = await openArchive(env), inos = await inodesOf(report, env, paths, options);
  await requireRoomForPins(archive, inos);
  await pin(archive, inos, { until, dryRun }, (one) => {
    report.result(pinJson(env, one), `${dryRun ? "would pin" : "pinned"} ${pinText(env, one)}`);
  });
  if (inos.length === 0) return;
  if (wait) return await actOn(report, env, archive, "stage", inos, { wait, dryRun });
  if (dryRun || (await runningAgents(archive)).some(({ role }) => role === "keeper")) return;
  report.note("no agent is the keeper, so offline files are not staged yet: see --wait");
}

export async function unpinPaths(report: Report, paths: readonly string[], options: PinOptions) {
  const { recursive = false, dryRun = false } = options;
  await using env = await envOf(report);
  const archive = await openArchive(env), inos = await inodesOf(report, env, paths, options);
  await unpin(archive, inos, { recursive, dryRun }, (one) => {
    const name = nameOf(env, one), { hadPin, above } = one;
    report.result(
      { ...one, ...jsonText("path", name), above: above && pinJson(env, above) },
      hadPin ? `${dryRun ? "would unpin" : "unpinned"} ${name}` : `${name} has no pin of its own`,
    );
    if (above !== null) report.problem(`${name} stays pinned by ${pinText(env, above)}`);
  });
}

export async function showPins(report: Report, paths: readonly string[]): Promise<void> {
  await using env = await envOf(report);
  const archive = await openArchive(env);
  const roots = paths.length === 0 ? null : await namedInodes(report, env, paths, true);
  let count = 0;
  for await (const one of listPins(archive, roots)) {
    report.result(pinJson(env, one), pinText(env, one));
    count++;
  }
  if (count === 0 && !Deno.exitCode) report.result(null, "no pins");
}
