/** `scoutfs archive copy`, `release`, `stage` and `rescan`. */

import { type CommandOptions, rescan } from "../../archive/agent/commands.ts";
import { requireSoundRules } from "../../archive/base/policy/flaws.ts";
import type { Outcome } from "../../archive/stored/copies/survey.ts";
import { type Archive, openArchive } from "../../archive/stored/state/home.ts";
import { envOf, type HostEnv } from "../../archive/host/env.ts";
import { COMMANDS, shown } from "../../archive/host/client/file_actions.ts";
import { DONE, type FileOptions, Outcomes } from "./outcomes.ts";
import { type ListOption, withListed } from "./path_list.ts";
import { namedInodes } from "../../archive/host/paths.ts";
import type { DryRun, Report } from "./report.ts";

export async function act(
  report: Report,
  verb: keyof typeof COMMANDS,
  paths: readonly string[],
  options: FileOptions & ListOption,
): Promise<void> {
  const { recursive = false, wait = false, dryRun = false, force = false } = options;
  const all = await withListed(paths, options), isList = options.filesFrom !== undefined;
  await using env = await envOf(report);
  const archive = await openArchive(env);
  const roots = await namedInodes(report, env, all, recursive, isList);
  if (roots.length > 0) await actOn(report, env, archive, verb, roots, { wait, dryRun, force });
  // Copy first, since some copies are better than none. But success would mean that all were made.
  if (verb === "copy") requireSoundRules(env.policy);
}

export async function actOn(
  report: Report,
  env: HostEnv,
  archive: Archive,
  verb: keyof typeof COMMANDS,
  roots: readonly number[],
  options: CommandOptions,
): Promise<void> {
  const { dryRun } = options;
  const outcomes = new Outcomes(report, verb, dryRun), named = new Set(roots);
  if (!dryRun) report.showProgress(DONE[verb]);
  const tell = (file: Outcome) => outcomes.add(shown(env, file), named.has(file.ino));
  await COMMANDS[verb](archive, roots, options, tell);
  outcomes.summarize();
}

export async function rescanAll(report: Report, { dryRun = false }: DryRun): Promise<void> {
  await using env = await envOf(report);
  const outcomes = new Outcomes(report, "queue", dryRun);
  await rescan(await openArchive(env), { dryRun }, (file) => outcomes.add(shown(env, file)));
  outcomes.summarize();
  requireSoundRules(env.policy);
}
