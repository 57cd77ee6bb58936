/** `scoutfs archive import`. */

import { resolve } from "node:path";
import { unescape } from "node:querystring";
import type { SourceListing } from "../../archive/base/import_source.ts";
import { forgetImports, importTree } from "../../archive/transfer/import/import.ts";
import type { ImportCounts, ImportEvent } from "../../archive/transfer/import/context.ts";
import { asDirectory, type Line } from "../../archive/stored/state/exposure.ts";
import { parseBytes } from "../../archive/base/policy/units.ts";
import { SOURCE_CALLS } from "../../archive/stored/sources/calls.ts";
import { listLocal, listPipe } from "../../archive/stored/sources/open.ts";
import type { IdLookup } from "../../archive/stored/sources/tar_entries.ts";
import { openArchive } from "../../archive/stored/state/home.ts";
import { Imports } from "../../archive/stored/state/imports.ts";
import { isDirectory } from "../../archive/stored/state/inodes.ts";
import { identityOf } from "../../archive/host/compare/identity.ts";
import { lineAbove, rightsAt } from "../../archive/host/lines.ts";
import { EINVAL } from "../../format/errno.ts";
import { O_PATH } from "../../format/linux.ts";
import { FsError } from "../../fs/io/errors.ts";
import { Descriptor } from "../../fs/live/descriptor.ts";
import { openFile } from "../../fs/live/file.ts";
import { jsonText } from "../../format/text.ts";
import { openMountedVolume } from "../../fs/live/mounted_volume.ts";
import { exists, realPath } from "../../fs/sys/paths.ts";
import { UsageError } from "../terminal/command.ts";
import { mountOf, physical } from "../../archive/host/client/ask.ts";
import { envOf, type HostEnv } from "../../archive/host/env.ts";
import { requirePrivateCredentials } from "./credentials.ts";
import { listAt } from "./path_list.ts";
import { shownPath, volumePath } from "../../archive/host/paths.ts";
import { amountText, counted } from "./progress.ts";
import type { DryRun, Report } from "./report.ts";

interface ImportOptions extends DryRun {
  readonly checksums?: readonly string[];
  readonly dropChecksums?: boolean;
  readonly exclude?: readonly string[];
  readonly delete?: boolean;
  readonly maxUnpacked?: string;
  readonly credentials?: string;
  readonly region?: string;
  readonly ca?: string;
  readonly virtualHosted?: boolean;
  readonly forget?: boolean;
}

const VERBS: Readonly<Record<string, string>> = {
  imported: "import",
  updated: "update",
  deleted: "delete",
};

const isUrl = (source: string): boolean => /^[a-z\d]+:\/\//i.test(source) && !exists(source);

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
  const pipes = [...sources, ...options.checksums ?? []].filter((path) => path === "-").length;
  if (pipes > 1 || sources.includes("-") && sources.length > 1) {
    throw new UsageError("- is standard input, and can be the only source or one list");
  }
  if (sources[0] === "-" && Deno.stdin.isTerminal()) {
    throw new UsageError("standard input is a terminal");
  }
  if (options.exclude?.some((pattern) => /^[./]*$/.test(pattern))) {
    throw new UsageError("--exclude: the pattern is empty");
  }
  if (options.exclude?.some((pattern) => pattern.startsWith("!"))) {
    throw new UsageError("--exclude: no pattern takes another back; write \\! for that character");
  }
  if (sources[0] === "-" && options.delete) {
    throw new UsageError("--delete: a stream does not tell what its maker could not read");
  }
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
  to: string,
  { credentials, region, ca, virtualHosted, maxUnpacked: limit }: ImportOptions,
): Promise<SourceListing> {
  const maxUnpacked = limit === undefined ? undefined : parseBytes(limit), idOf = idLookup();
  if (maxUnpacked === null) {
    throw new UsageError(`--max-unpacked: '${limit}' is not a size such as 10TiB`);
  }
  if (sources[0] === "-") {
    return await listPipe(env, () => Deno.stdin.readable, to, { idOf, maxUnpacked });
  }
  if (!isUrl(sources[0])) {
    const volumeDevice = (await env.volume.mount.stat()).device;
    return await listLocal(env, sources, { volumeDevice, idOf, maxUnpacked });
  }
  requirePrivateCredentials(credentials!);
  const { BucketListing } = await import("../../archive/stored/sources/bucket.ts");
  const files = { credentials: resolve(credentials!), ca: ca && resolve(ca) };
  const address = { s3: sources[0], ...files, region, virtual_hosted: virtualHosted };
  return await BucketListing.open(address, env, Deno.umask());
}

function summaryOf(counts: ImportCounts, dryRun: boolean): string {
  const { imported: files, bytes, replaced, updated, deleted, present, unchecked, problems } =
    counts;
  const parts = [`${dryRun ? "would import" : "imported"} ${amountText({ files, bytes }, "path")}`];
  if (replaced > 0) parts.push(`${replaced} of them replaced`);
  if (updated > 0) parts.push(`${updated} with another owner, mode or attributes`);
  if (deleted > 0) parts.push(`${deleted} ${dryRun ? "to be " : ""}deleted`);
  if (present > 0) parts.push(`${present} already there`);
  if (unchecked > 0) parts.push(`${unchecked} not checked by a list`);
  if (problems > 0) parts.push(counted(problems, "problem"));
  return parts.join(", ");
}

async function forget(report: Report, sources: readonly string[], dryRun: boolean): Promise<void> {
  await using env = await envOf(report);
  const archive = await openArchive(env);
  for (const given of sources) {
    const isPath = !isUrl(given) && given !== "-";
    let source = isPath ? resolve(given) : unescape(given).replace(/\/+$/, "");
    // Resolve links only if needed. The source's server may be gone, and the call would then hang.
    const isKnown = (await new Imports(archive).all()).some(({ scope }) => scope === source);
    if (isPath && !isKnown) source = realPath(source);
    await report.attempt(async () => {
      await forgetImports(archive, source, dryRun);
      report.result(
        jsonText("forgotten", source),
        `${dryRun ? "would forget" : "forgot"} ${source}`,
      );
    });
  }
}

/**
 * Throws if the directory `source` is `destination` itself, seen through a share or another mount.
 * All its files would count as imported, and removing the source would then remove them.
 */
async function refuseOwnView(source: string, destination: string): Promise<void> {
  if (!exists(destination)) return;
  const [theirs, ours] = await Promise.all([source, destination].map(async (path) => {
    await using dir = await openFile(path, { flags: O_PATH, blocking: true });
    return await dir.stat();
  }));
  // Also compare the ctime. An import copies the mtime, and many filesystems' roots have inode 1.
  const isSame = identityOf(mountOf(physical(source)).type, theirs, ours) === "same" &&
    theirs.ctime.sec === ours.ctime.sec;
  if (isSame) throw new FsError(EINVAL, `${source}: it shows ${destination} of this very volume`);
}

/** Guards a source whose modes are made up, and say nothing about who could read it. */
const ONLY_ROOT: Line = [{ mode: 0o700, uid: 0, gid: 0, acl: "" }];

/** Returns what keeps users from a source, apart from the permissions that it lists. */
async function guardsOf(source: string): Promise<Line> {
  if (source === "-") return [];
  if (isUrl(source) || /^(cifs|smb)/.test(mountOf(physical(source)).type)) return ONLY_ROOT;
  const open = async (path: string, flags: number) =>
    new Descriptor(await SOURCE_CALLS.openToList(path, flags));
  await using inode = await open(source, O_PATH);
  const above = await lineAbove(await inode.realPath(), open), own = await rightsAt(inode);
  return isDirectory(own) ? above : [...above, asDirectory(own)];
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
  const archive = await openArchive(env), given = paths.at(-1)!;
  const to = volumePath(env, given && physical(given), { orFromRoot: false });
  const lists = options.checksums?.map((path) => listAt("--checksums", path, realPath(path))) ?? [];
  report.showProgress();
  const listing = held.use(await listingOf(env, sources, to, options));
  if (listing.kind === "tree" && !isUrl(sources[0])) await refuseOwnView(sources[0], given);
  const guards = (await Array.fromAsync(sources, guardsOf)).flat();
  const above = {
    source: [...new Map(guards.map((one) => [JSON.stringify(one), one])).values()],
    destination: await lineAbove(realPath(env.config.mount)),
  };
  const tell = (event: ImportEvent) => {
    const { kind, message } = event, path = event.path === null ? null : shownPath(env, event.path);
    const lines = kind in VERBS ? [`would ${VERBS[kind]} ${path}`] : [];
    report.result({ ...event, ...path && jsonText("path", path) }, ...lines);
    const line = path === null ? message : `${path}: ${message}`;
    if (kind === "note") report.note(line);
    else if (kind === "problem") report.problem(line);
  };
  const { dropChecksums: dropsChecksums, exclude: excludes, delete: deletes } = options;
  const request = { listing, to, lists, dropsChecksums, excludes, deletes, dryRun };
  // When importing a stream, call the mount synchronously. Each file of a stream takes dozens of
  // calls, one after the other, so handing them to threads would only add overhead.
  const volume = listing.kind === "stream"
    ? held.use(await openMountedVolume(env.config.mount, { blocking: true }))
    : env.volume;
  const counts = await importTree(
    { ...archive, volume },
    { ...request, above, umask: Deno.umask() },
    tell,
  );
  report.result({ kind: "summary", ...counts }, summaryOf(counts, dryRun));
  if (!dryRun) {
    report.result(null, "keep the source until `scoutfs archive status` says that it can go");
  }
}
