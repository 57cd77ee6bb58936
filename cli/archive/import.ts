/** `scoutfs archive import`. */

import { resolve } from "node:path";
import type { SourceListing } from "../../archive/base/import_source.ts";
import type { ChecksumList } from "../../archive/import/checksums.ts";
import { forgetImports, importTree } from "../../archive/import/import.ts";
import type { ImportCounts, ImportEvent } from "../../archive/import/making.ts";
import { listLocal } from "../../archive/sources/open.ts";
import type { IdLookup } from "../../archive/sources/tar_entries.ts";
import { openArchive } from "../../archive/state/home.ts";
import { isFile } from "../../archive/state/inodes.ts";
import { EINVAL } from "../../format/errno.ts";
import { jsonText } from "../../format/text.ts";
import { FsError } from "../../fs/io/errors.ts";
import { openFile } from "../../fs/live/file.ts";
import { O_NONBLOCK } from "../../fs/sys/libc.ts";
import { realPath } from "../../fs/sys/paths.ts";
import { UsageError } from "../terminal/command.ts";
import { envOf, type HostEnv } from "./env.ts";
import { shownPath, volumePath } from "./paths.ts";
import { amountText, counted } from "./progress.ts";
import type { DryRun, Report } from "./report.ts";

interface ImportOptions extends DryRun {
  readonly checksums?: readonly string[];
  readonly credentials?: string;
  readonly region?: string;
  readonly ca?: string;
  readonly virtualHosted?: boolean;
  readonly forget?: boolean;
}

const isUrl = (source: string): boolean => /^[a-z\d]+:\/\//i.test(source);

function idLookup(): IdLookup {
  const known = new Map<string, number | null>();
  return (kind, name) => {
    const args = [kind === "user" ? "passwd" : "group", "--", name], key = args.join(" ");
    if (!known.has(key) && !name.includes("\0")) {
      const { success, stdout } = new Deno.Command("getent", { args }).outputSync();
      known.set(key, success ? Number(new TextDecoder().decode(stdout).split(":")[2]) : null);
    }
    return known.get(key) ?? null;
  };
}

function checkUsage(sources: readonly string[], options: ImportOptions): void {
  const { credentials, region, ca, virtualHosted } = options;
  if (sources.length === 0) throw new UsageError("give a source, and then a path in the volume");
  if (!sources.some(isUrl)) {
    if ((credentials ?? region ?? ca ?? virtualHosted) === undefined) return;
    throw new UsageError("--credentials, --region, --ca and --virtual-hosted are for a bucket");
  }
  if (sources.length > 1) throw new UsageError("give one bucket at a time");
  if (!/^https?:/.test(sources[0])) {
    throw new UsageError("name a bucket with its server: https://HOST/BUCKET[/PREFIX]");
  }
  if (credentials === undefined) throw new UsageError("a bucket needs --credentials");
}

async function listingOf(
  env: HostEnv,
  sources: readonly string[],
  { credentials, region, ca, virtualHosted }: ImportOptions,
): Promise<SourceListing> {
  if (!isUrl(sources[0])) {
    const volumeDevice = (await env.volume.mount.stat()).device;
    return await listLocal(env, sources, { volumeDevice, idOf: idLookup() });
  }
  const { BucketListing } = await import("../../archive/sources/bucket.ts");
  const files = { credentials: resolve(credentials!), ca: ca && resolve(ca) };
  const address = { s3: sources[0], ...files, region, virtual_hosted: virtualHosted };
  return await BucketListing.open(address, env, Deno.umask());
}

async function openList(path: string, held: AsyncDisposableStack): Promise<ChecksumList> {
  const file = held.use(await openFile(path, { flags: O_NONBLOCK, blocking: true }));
  const stat = await file.stat();
  if (!isFile(stat)) throw new FsError(EINVAL, `${path}: a list must be a regular file`);
  const read = async (into: Uint8Array, offset: number) => void await file.read(into, offset);
  return { name: realPath(path), size: stat.size, file: { read } };
}

function summaryOf(counts: ImportCounts, dryRun: boolean): string {
  const { imported: files, bytes, replaced, present, unchecked, problems } = counts;
  const parts = [`${dryRun ? "would import" : "imported"} ${amountText({ files, bytes }, "path")}`];
  if (replaced > 0) parts.push(`${replaced} of them replaced`);
  if (present > 0) parts.push(`${present} already there`);
  if (unchecked > 0) parts.push(`${unchecked} not checked by a list`);
  if (problems > 0) parts.push(counted(problems, "problem"));
  return parts.join(", ");
}

async function forget(report: Report, sources: readonly string[], dryRun: boolean): Promise<void> {
  await using env = await envOf(report);
  const archive = await openArchive(env);
  for (const given of sources) {
    const source = isUrl(given) ? given.replace(/\/+$/, "") : realPath(resolve(given));
    await report.attempt(async () => {
      await forgetImports(archive, source, dryRun);
      report.result(
        jsonText("forgotten", source),
        `${dryRun ? "would forget" : "forgot"} ${source}`,
      );
    });
  }
}

export async function importSources(
  report: Report,
  paths: readonly string[],
  options: ImportOptions,
): Promise<void> {
  const { dryRun = false } = options, sources = paths.slice(0, -1);
  if (options.forget) return await forget(report, paths, dryRun);
  checkUsage(sources, options);
  await using env = await envOf(report);
  await using held = new AsyncDisposableStack();
  const archive = await openArchive(env), lists: ChecksumList[] = [];
  const to = volumePath(env, paths.at(-1)!, { orFromRoot: false });
  for (const path of options.checksums ?? []) lists.push(await openList(path, held));
  report.showProgress();
  const listing = held.use(await listingOf(env, sources, options));
  const tell = (event: ImportEvent) => {
    const { kind, message } = event, path = event.path === null ? null : shownPath(env, event.path);
    const lines = kind === "imported" ? [`would import ${path}`] : [];
    report.result({ ...event, ...path && jsonText("path", path) }, ...lines);
    const line = path === null ? message : `${path}: ${message}`;
    if (kind === "note") report.note(line);
    else if (kind === "problem") report.problem(line);
  };
  const counts = await importTree(
    archive,
    { listing, to, lists, umask: Deno.umask(), dryRun },
    tell,
  );
  report.result({ kind: "summary", ...counts }, summaryOf(counts, dryRun));
  if (!dryRun) {
    report.result(null, "keep the source until `scoutfs archive status` says that it can go");
  }
}
