/** `scoutfs archive export`. Any user who can read the configuration and the targets can run it. */

import { basename, dirname, join, resolve } from "node:path";
import { type ExportedPoint, exportPaths } from "../../archive/transfer/export/export.ts";
import type { Config } from "../../archive/base/policy/config.ts";
import { suggestion } from "../../archive/base/policy/document.ts";
import { isWithin } from "../../archive/transfer/history/paths.ts";
import { EINVAL } from "../../format/errno.ts";
import { jsonText } from "../../format/text.ts";
import { FsError } from "../../fs/io/errors.ts";
import { returnLargeBuffers } from "../../fs/sys/allocator.ts";
import { exists, realPath } from "../../fs/sys/paths.ts";
import { invalidValue, UsageError } from "../terminal/command.ts";
import { openTargets, readConfig } from "../../archive/host/env.ts";
import { lineAbove, lineAboveVolume } from "../../archive/host/lines.ts";
import { realPathsOf } from "../../archive/host/places.ts";
import { LABELS } from "../../archive/stored/catalog/documents.ts";
import type { ExportStage } from "./export_check.ts";
import { temporarySpool } from "./export_spool.ts";
import { OutputFile } from "./output_file.ts";
import { type ListOption, spellingsOf, withListed } from "./path_list.ts";
import { archivedPath } from "../../archive/host/paths.ts";
import { amountText, counted, timeText } from "./progress.ts";
import type { DryRun, Report } from "./report.ts";
import { timeOption } from "./times.ts";

interface ExportOptions extends DryRun, ListOption {
  readonly to?: string;
  readonly tar?: string;
  readonly sums?: string;
  readonly at?: string;
  readonly from?: string;
  readonly thaw?: boolean;
  readonly oldPermissions?: boolean;
  readonly spool?: string;
}

/** Resolves the symbolic links in `path`, even if its last components do not exist yet. */
const realPathOfNew = (path: string): string =>
  exists(path) || dirname(path) === path
    ? realPath(path)
    : join(realPathOfNew(dirname(path)), basename(path));

async function requireOutsideTargets({ targets }: Config, path: string): Promise<void> {
  const directories = new Map<string, string>();
  for (const [name, t] of targets) if ("directory" in t) directories.set(name, t.directory);
  for (const [name, directory] of await realPathsOf(directories)) {
    if (isWithin(realPathOfNew(path), directory)) {
      throw new FsError(EINVAL, `${path} is in target ${name}: export to another place`);
    }
  }
}

/**
 * Throws if `path` lies in a directory target. Recognizes the target by its label, since another
 * mount can give the target another path.
 */
function requireNoLabelAbove(path: string): void {
  for (let dir = realPathOfNew(resolve(path));; dir = dirname(dir)) {
    if (exists(join(dir, LABELS.key(1))) && exists(join(dir, "packs"))) {
      throw new FsError(EINVAL, `${path} is in the target at ${dir}: export to another place`);
    }
    if (dir === "/") return;
  }
}

function checkOptions({ to, tar, sums, spool, dryRun }: ExportOptions): void {
  for (const [option, value] of Object.entries({ to, tar, sums, spool })) {
    if (value === "") throw new UsageError(`--${option}: the path is empty`);
  }
  if (to === "-") throw new UsageError("--to takes a directory; for a stream give --tar -");
  if (/\.(t?(gz|bz2?|xz|zst|lz4?)|zip|7z|Z)$/i.test(tar ?? "")) {
    throw new UsageError(
      `--tar: ${tar} would not be compressed: give --tar -, and pipe it through a compressor`,
    );
  }
  if (tar !== undefined && tar === sums) throw new UsageError("--tar and --sums need two files");
  if (tar === "-" && !dryRun && Deno.stdout.isTerminal()) {
    throw new UsageError("--tar -: standard output is a terminal");
  }
}

export async function exportTo(
  report: Report,
  given: readonly string[],
  options: ExportOptions,
): Promise<void> {
  checkOptions(options);
  returnLargeBuffers();
  const { from, thaw, dryRun } = options;
  const at = options.at === undefined ? undefined : timeOption("at", options.at);
  // An export ignores the configuration's rules. Skip looking up the user names in those rules,
  // because this host may not know them.
  const config = readConfig(report.options.config, () => 0);
  if (from !== undefined && !config.targets.has(from)) {
    throw invalidValue(`unknown target '${from}'; ${suggestion(from, [...config.targets.keys()])}`);
  }
  const absent: string[] = [], listed = await withListed(given, options, absent);
  if (listed.length === 0 && options.filesFrom !== undefined) {
    return report.note("the list is empty: nothing is exported");
  }
  const paths = listed.map((path) => archivedPath(config, path));
  for (const path of [options.to, options.tar, options.sums]) {
    if (path === undefined || path === "-") continue;
    await requireOutsideTargets(config, path);
    requireNoLabelAbove(path);
  }
  // Only root can use the configured spool and index. Other users get a temporary spool, and so
  // does root with --spool.
  const isConfigured = options.spool === undefined && Deno.uid() === 0;
  using spool = isConfigured ? null : temporarySpool(options.spool);
  const places = spool && { spool: spool.path, index: spool.path };
  await using env = openTargets({ ...config, ...places }, report.monitor);
  const open = (path: string | undefined, replaces: boolean) =>
    path === undefined || dryRun ? null : new OutputFile(path, { replaces });
  using tar = open(options.tar, false);
  using sums = open(options.sums, true);

  const isStdoutTaken = !dryRun && [options.tar, options.sums].some((path) => path === "-");
  const say = (json: object | null, ...lines: string[]) => {
    if (!isStdoutTaken) return report.result(json, ...lines);
    if (!report.options.json) lines.forEach((line) => report.note(line));
    else if (json !== null) report.note(JSON.stringify(json));
  };
  if (at !== undefined) say(null, `going back to ${timeText(at)}`);
  if (!dryRun) report.showProgress("restored");
  const isEverything = paths.length === 0 || paths.includes("");
  const check = async (point: ExportedPoint | null, stage: ExportStage) => {
    if (!isEverything || at !== undefined || point === null || Deno.uid() !== 0) return;
    const { checkVolume } = await import("./export_check.ts");
    await checkVolume(report.options.config, config, point, stage);
  };
  const request = {
    paths,
    spellings: spellingsOf(absent, (path) => archivedPath(config, path)),
    at,
    from,
    thaw,
    oldPermissions: options.oldPermissions,
    checksums: sums?.write,
    approve: (newest: ExportedPoint | null) => check(newest, "before writing"),
    above: {
      source: await lineAboveVolume(config.mount),
      destination: options.to === undefined
        ? []
        : await lineAbove(realPathOfNew(resolve(options.to))),
    },
    to: dryRun ? null : tar?.write ?? options.to!,
  };
  const { newest, ...result } = await exportPaths(env, request, ({ kind, path, message }) => {
    const shown = path === null ? null : path || ".",
      line = shown ? `${shown}: ${message}` : message;
    const json = { kind, message, path: null, ...shown && jsonText("path", shown) };
    if (kind === "restored") return say({ ...json, kind: "exported" }, `would export ${shown}`);
    say(json);
    if (kind === "note") report.note(line);
    else report.problem(line);
  });
  tar?.finish();
  sums?.finish();
  const { exported: files, bytes, present, surplus, problems, pointTime } = result;
  const parts = [`${dryRun ? "would export" : "exported"} ${amountText({ files, bytes }, "path")}`];
  if (pointTime !== null) parts[0] += ` as of ${timeText(pointTime)}`;
  if (present > 0) parts.push(`${present} already there`);
  if (surplus > 0) parts.push(`${surplus} more there but not in the archive`);
  if (problems > 0) parts.push(counted(problems, "problem"));
  say({ kind: "summary", at: at ?? null, ...result }, parts.join(", "));
  if (!dryRun) await check(newest, "after writing");
}
