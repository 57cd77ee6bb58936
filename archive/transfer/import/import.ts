/**
 * Imports a source: creates its tree in the volume, with the files offline. Only the files of a
 * stream get their contents during the import. A repeated import applies the changes in the source.
 *
 * Invariants:
 * - The import's record is committed before its first file, and is marked as ended only after its
 *   last file.
 * - No `scoutfs.` attribute of a source gets into the volume, because it could be a forged stamp or
 *   origin.
 */

import { Buffer } from "node:buffer";
import { EBUSY, EINVAL, ENOENT } from "../../../format/errno.ts";
import { bytesOfText } from "../../../format/text.ts";
import { FsError } from "../../../fs/io/errors.ts";
import {
  closed,
  type DirectoryEnd,
  type ListingItem,
  type Selection,
  type SourceEntry,
  type SourceListing,
} from "../../base/import_source.ts";
import type { List } from "../../base/lists.ts";
import { Tables } from "../../base/tables.ts";
import type { InodeRecord } from "../../stored/catalog/record.ts";
import { isUsersPath, isWithin, join } from "../history/paths.ts";
import { StagingDirectory } from "../inode_builder/staging_directory.ts";
import { restorable } from "../../stored/points/restorable.ts";
import { isMisdated } from "../../stored/state/clock.ts";
import type { Archive } from "../../stored/state/home.ts";
import { type ImportBalance, Imports } from "../../stored/state/imports.ts";
import { isDirectory } from "../../stored/state/inodes.ts";
import type { Origin } from "../../stored/state/origin.ts";
import type { Surroundings } from "../../stored/state/exposure.ts";
import { rightsOf } from "../../stored/state/rights.ts";
import { baselineOf, isImportable } from "./baseline.ts";
import { Deletions } from "./deletions.ts";
import { Directories, type GivenDirectory } from "./directories.ts";
import { exclusionsOf, type IsExcluded } from "./exclusions.ts";
import { Files } from "./files.ts";
import { identify, Sampler } from "./identity.ts";
import { SourceLabels } from "./labels.ts";
import { ListChecks } from "./list_checks.ts";
import { ListedPaths } from "./listed_paths.ts";
import { ImportContext, type ImportCounts, type ImportEvent, type WantedFile } from "./context.ts";
import { runsOf } from "./runs.ts";
import { ImportSurvey } from "./survey.ts";

export interface ImportRequest {
  readonly listing: SourceListing;
  /** The destination, relative to the volume's root. */
  readonly to: string;
  readonly lists: readonly List[];
  /**
   * If true, files that still need their source lose the checksums that earlier lists gave them.
   */
  readonly dropsChecksums?: boolean | undefined;
  /** Patterns of paths relative to the source's root, as in .gitignore. */
  readonly excludes?: readonly string[] | undefined;
  /** If true, imported files that the source no longer has are removed. */
  readonly deletes?: boolean | undefined;
  /** Applies to the directories that the source does not describe. */
  readonly umask: number;
  /** What guards the source from outside. The destination is the volume's mount point. */
  readonly above?: Surroundings | undefined;
  readonly dryRun: boolean;
}

const MAX_NAMED_XATTRS = 20;
/** The names that stay when a source is cleared out, such as `.snapshot`, `.DS_Store` and `@eaDir`. */
const LEFT_BEHIND =
  /(^|\/)([.@#$~]|lost\+found|System Volume Information|Thumbs\.db|desktop\.ini)/i;

/**
 * Whether the attribute is an NFSv4 ACL, in XDR or as text, with an entry that denies access to a
 * named user or group. The mode alone might give that user or group access.
 */
function hasDenial([name, value]: readonly [string, string]): boolean {
  if (name !== "system.nfs4_acl") return false;
  const bytes = Buffer.from(bytesOfText(value));
  if (bytes[0] !== 0) return /(^|[,\n])(user|group):[^,\n]*:deny/.test(value);
  // The XDR form begins with the number of entries. Each entry then has four 32-bit words (type,
  // flags, rights and the name's length), followed by the name, padded to four bytes.
  for (
    let at = 4;
    at + 16 <= bytes.length;
    at += 16 + Math.ceil(bytes.readUInt32BE(at + 12) / 4) * 4
  ) {
    const who = bytes.toString("latin1", at + 16, at + 16 + bytes.readUInt32BE(at + 12));
    if (bytes.readUInt32BE(at) === 1 && !/^(OWNER|GROUP|EVERYONE)@$/.test(who)) return true;
  }
  return false;
}

class Importer {
  readonly lists: ListChecks;
  readonly labels: SourceLabels;
  readonly survey: ImportSurvey;
  readonly #listed: ListedPaths;
  readonly #directories: Directories;
  readonly #files: Files;
  readonly #deletions: Deletions | null;
  readonly #isExcluded: IsExcluded;
  /** Counts of the entries that are not directories. */
  readonly #counted = { listed: 0, excluded: 0, inVolume: 0 };
  /**
   * True if the listing has reported a problem without a path, so that any file may be missing from
   * it.
   */
  #hasGap = false;
  /** Whether the source has an excluded path, at or below which there may be users' files. */
  #hasExcluded = false;
  readonly #droppedXattrs = new Set<string>();

  constructor(
    private readonly context: ImportContext,
    tables: Tables,
    private readonly request: ImportRequest,
    private readonly sampler: Sampler,
    isExcluded: IsExcluded,
  ) {
    this.#isExcluded = isExcluded;
    this.lists = new ListChecks(context, tables, request, isExcluded);
    const listed = this.#listed = new ListedPaths(
      tables,
      (path, isDirectory) => isExcluded(context.inSource(path), isDirectory) || !isUsersPath(path),
    );
    this.labels = new SourceLabels(context, tables, request.listing);
    this.survey = new ImportSurvey(context, tables, request);
    this.#deletions = request.deletes ? new Deletions(context, listed, this.survey) : null;
    this.#directories = new Directories(context, tables, request, listed);
    this.#files = new Files(
      context,
      tables,
      request.listing,
      this.survey,
      this.#deletions,
      (path) => this.#directories.touch(path),
    );
  }

  /**
   * Returns whether a path of a directory tree or bucket is excluded. The survey or the listing
   * calls this for each path, even in an unchanged directory, so labels are noticed here.
   */
  readonly #visit: IsExcluded = (path, isDirectory) => {
    const isExcluded = this.#isExcluded(path, isDirectory);
    this.labels.notice(path, isExcluded);
    this.#hasExcluded ||= isExcluded && !LEFT_BEHIND.test(path);
    return isExcluded;
  };

  #isLeftOut(path: string, isDirectory?: boolean): boolean {
    if (this.#visit(path, isDirectory)) return true;
    if (!this.survey.isSkipped(path)) return false;
    this.#listed.note(join(this.request.to, path), false);
    return true;
  }

  /** `onSample` is called when the sampler has got its first files, before they are created. */
  async run(isRepeat: boolean, onSample: () => Promise<void>): Promise<void> {
    const { context, request: { listing, to } } = this, { monitor, signal } = context.archive;
    // Skip no directory if there are lists of checksums. A listed file in a skipped directory would
    // be reported as missing.
    const maySkip = isRepeat && this.lists.isEmpty && !context.dropsChecksums;
    await this.survey.run(maySkip, this.#visit);
    const selection: Selection = {
      isLeftOut: (path, isDirectory) => this.#isLeftOut(path, isDirectory),
      namesIn: (dir) => this.survey.dueIn(dir),
    };
    using phase = monitor.begin("importing", "path");
    const runs = runsOf(listing.entries(selection), listing.kind === "stream", this.#isExcluded);
    // List the next batch of entries while the mount creates the current batch.
    let adding = Promise.resolve();
    try {
      for await (const { entries, needsStream } of runs) {
        await adding;
        signal.throwIfAborted();
        phase.count = context.counts.imported + context.counts.present;
        if (this.#sample(entries)) await onSample();
        adding = this.#add(entries);
        adding.catch(() => {}); // It is thrown where `adding` is awaited.
        if (needsStream) await adding;
      }
    } finally {
      await adding;
    }
    await this.#directories.finishAll();
    if (this.#hasGap && this.#deletions) {
      context.note(null, "nothing is deleted, since not all of the source could be listed");
    } else if (this.#deletions && await this.#isSourceEmptied()) {
      context.problem(null, "nothing is deleted, since the source has no file left");
    } else await this.#deletions?.run(to);
    await this.lists.end();
    if (context.stagingDir !== null) await this.survey.storeFingerprints(this.#listed);
  }

  /**
   * Whether the source had files and now has none, as when it was cleared out after the import. An
   * excluded path counts as a file, unless filesystems or desktops leave such a path behind.
   */
  async #isSourceEmptied(): Promise<boolean> {
    const { archive, nr } = this.context, { listed, excluded } = this.#counted;
    return !this.#hasExcluded && listed - excluded + this.survey.skippedFiles === 0 &&
      await new Imports(archive).made(nr) > 0;
  }

  /**
   * Compares the counts of the source and the volume, and reports a mismatch unless the run has had
   * other problems. Call it after `run`.
   */
  async account(): Promise<Omit<ImportBalance, "made">> {
    const { context, request: { listing, excludes = [] }, survey: { skippedFiles } } = this;
    const counted = this.#counted, summary = await listing.end?.();
    for (const name of summary?.changed ?? []) {
      context.problem(null, `${name}: it has changed during the import: repeat that`);
    }
    const inSource = (summary?.files ?? counted.listed) - counted.excluded + skippedFiles;
    const inVolume = counted.inVolume + skippedFiles;
    if (inSource !== inVolume && context.counts.problems === 0) {
      context.problem(
        null,
        `${listing.name}: it has ${inSource} files, but ${inVolume} were imported`,
      );
    }
    const notChecked = new Set([...summary?.notChecked ?? [], ...context.account.notChecked]);
    if (excludes.length > 0) notChecked.add("excluded");
    if (listing.isPipe) notChecked.add("pipe");
    if (this.lists.hasUncheckedBag) notChecked.add("bag");
    if (this.#droppedXattrs.size > 0) notChecked.add("attributes");
    return {
      inSource,
      inVolume,
      uncompared: context.account.uncompared,
      overwritten: context.overwritten,
      notChecked: [...notChecked],
    };
  }

  /**
   * Offers the batch's files to the sampler. Returns true if they are the first files in the
   * sample.
   */
  #sample(batch: readonly ListingItem[]): boolean {
    const { sampler } = this, wasEmpty = sampler.isEmpty;
    for (const one of batch) {
      if ("location" in one && one.location) sampler.offer(one.path, one.location);
    }
    return wasEmpty && !sampler.isEmpty;
  }

  async #add(batch: readonly ListingItem[]): Promise<void> {
    const { context, request: { to, above } } = this, ends: DirectoryEnd[] = [];
    const directories = new Map<string, GivenDirectory>(), files: Omit<WantedFile, "link">[] = [];
    for (const one of batch) {
      if ("problem" in one) {
        if (this.#isExcluded(one.path ?? one.name ?? "")) continue;
        context.problem(null, `${one.where}: ${one.problem}`);
        if (one.path === undefined) this.#hasGap = true;
        else {
          this.#listed.note(join(to, one.path), false);
          this.survey.noteRemark(one.path);
        }
      } else if ("endOf" in one) ends.push(one);
      else if (this.#isWanted(one) && this.#mayBeMade(one)) {
        const path = join(to, one.path), own = this.#recordOf(one), isTop = one.path === "";
        const source = isDirectory(one) ? [...isTop && above?.source || [], rightsOf(own)] : [];
        const record = isTop ? await this.#directories.topFor(own, source) : own;
        const { inode, data, isSuperseded, isDoubtful, isInZip } = one,
          member = { inode, data, isSuperseded, isDoubtful, isInZip };
        const baseline = baselineOf(context.nr, one, record);
        if (one.replacesMember) {
          context.account.notChecked.add("replaced");
          context.note(path, "an earlier member has this name too, and only the later one is kept");
        }
        if (one.mayHideNames) {
          context.account.notChecked.add("automount");
          context.note(
            path,
            "it belongs to an automounter: names that `ls` does not show are left out",
          );
        }
        this.#listed.note(path, isDirectory(one));
        if (isDirectory(one)) directories.set(path, { record, baseline, source });
        else files.push({ path, record, baseline, origin: this.#originOf(one), ...member });
      }
    }
    await this.#directories.ensure(directories, files.map(({ path }) => path));
    const placed = files.flatMap((file) => {
      const link = this.#directories.linkOf(file.path);
      const record = { ...file.record, project: this.#directories.projectOf(file.path) };
      return link === null ? [] : [{ ...file, link, record }];
    });
    const { counts } = context, settled = () => counts.imported + counts.updated + counts.present;
    const before = settled();
    await this.#files.add(placed);
    this.#counted.inVolume += settled() - before;
    for (const { endOf, digest } of ends) {
      const ino = this.#directories.inoOf(join(to, endOf));
      if (ino !== null && digest !== null) this.survey.noteDigest(endOf, ino, digest);
    }
    await this.#directories.finish(ends.map(({ endOf }) => join(to, endOf)));
  }

  /** Returns false if the entry is excluded. Also counts the entry, unless it is a directory. */
  #isWanted(entry: SourceEntry): boolean {
    const isExcluded = this.#isExcluded(entry.path, isDirectory(entry));
    if (!isDirectory(entry)) {
      this.#counted.listed++;
      if (isExcluded) this.#counted.excluded++;
    }
    return !isExcluded;
  }

  #mayBeMade(entry: SourceEntry): boolean {
    const path = join(this.request.to, entry.path);
    if (entry.path === "" ? isDirectory(entry) : isUsersPath(path)) return true;
    this.context.problem(path, "the volume cannot have a file with this name");
    return false;
  }

  #recordOf(given: SourceEntry): InodeRecord {
    const { context } = this, dropped = this.#droppedXattrs;
    const entry = given.xattrs.some(hasDenial)
      ? closed(given, "its NFSv4 ACL keeps somebody out")
      : given;
    if (entry.flaw !== undefined) context.problem(join(this.request.to, entry.path), entry.flaw);
    const xattrs = entry.xattrs.filter(([name]) => {
      if (isImportable(name)) return true;
      if (dropped.size < MAX_NAMED_XATTRS && !dropped.has(name) && dropped.add(name)) {
        const what = `the attribute ${name} is left out, here and on all other files`;
        context.note(join(this.request.to, entry.path), what);
      }
      return false;
    });
    return context.recordOf({ ...entry, xattrs });
  }

  /** Returns null if the entry has no data to read. */
  #originOf(entry: SourceEntry): Origin | null {
    const { location } = entry, checksums = this.lists.take(entry);
    return location?.size ? { import: this.context.nr, ...location, checksums } : null;
  }
}

export async function importTree(
  archive: Archive,
  request: ImportRequest,
  tell: (event: ImportEvent) => void,
): Promise<ImportCounts> {
  const { listing, to, dryRun } = request, { name, scope, address } = listing;
  if (to !== "" && !isUsersPath(to)) {
    throw new FsError(EINVAL, `${to}: nothing can be imported there`);
  }
  // Refuse format 1, because an agent that knows only that format would regard imported files as
  // lost.
  if (await archive.home.format() < 2) {
    throw new FsError(EINVAL, "importing needs format 2 or later: run `scoutfs archive upgrade`");
  }
  using tables = new Tables(archive.spool);
  const imports = new Imports(archive), sampler = new Sampler(listing);
  const { nr, earlier, hasOthers } = await identify(imports, listing);
  const overwritten = await imports.overwritten(nr);
  const setup = { nr, to, overwritten, dropsChecksums: request.dropsChecksums ?? false },
    began = archive.clock.now();
  const context = new ImportContext(
    archive,
    dryRun ? null : await StagingDirectory.open(archive),
    setup,
    (event) => {
      const { kind, path } = event;
      if (kind === "problem" && path !== null) {
        sampler.noteProblem(context.inSource(path));
      }
      if (path !== null) importer.survey.noteRemark(context.inSource(path));
      tell(event);
    },
  );
  if (hasOthers && earlier === null) {
    const what = `${name} does not hold what was imported from there before`;
    context.note(null, `${what}, and counts as another source: is the right one mounted?`);
  }
  const isExcluded = await exclusionsOf(request.excludes);
  const importer: Importer = new Importer(context, tables, request, sampler, isExcluded);
  await importer.lists.begin();
  await importer.labels.learnKeys();
  const record = {
    ...{ nr, name, scope, address, to, ended: null, problems: 0, holds: earlier?.holds },
    awaitsList: importer.lists.isEmpty ? earlier?.awaitsList : true as const,
  };
  if (!dryRun) await imports.put(record);
  await context.stagingDir?.sweep();
  if (!dryRun) await archive.volume.sync();
  const madeBefore = await imports.made(nr);
  // Store a sample early, so that a later run recognizes the source even if this run is
  // interrupted.
  await importer.run(earlier !== null, async () => {
    if (!dryRun && !record.holds) await imports.put({ ...record, holds: await sampler.holdings() });
  });
  const labels = await importer.labels.hashes(), counted = await importer.account();
  const awaitsList = importer.lists.settle(earlier?.awaitsList ?? false) || undefined;
  if (dryRun) return context.counts;
  // Commit the files before reading the time for `ended`, so that any later restore point has them.
  await archive.volume.sync();
  const { problems, imported, updated, deleted } = context.counts;
  const unseen = earlier?.holds?.sample.filter(([path]) => importer.survey.isSkipped(path));
  const holds = await sampler.holdings(unseen);
  const isQuiet = imported + updated + deleted === 0;
  // A run that changed nothing keeps the earlier `ended`, so that no further restore point is
  // needed. A time from a clock that was ahead is replaced, since no point would be later than it.
  const kept = isQuiet && earlier?.to === to ? earlier.ended : null;
  const ended = kept === null || await isMisdated(archive, kept) ? archive.clock.now() : kept;
  const checked = isQuiet || listing.kind !== "tree" ? began : undefined;
  // `isStored` is true if all imported files have copies and are in a restore point. Determine it
  // before reading `made`, so that a file that is removed meanwhile is not counted as copied.
  const isStored = ((await restorable(archive)).time ?? 0) > ended &&
    (await imports.uncopied(nr)).files === 0 && await imports.withoutRule(nr) === 0 &&
    await imports.overwritten(nr) === overwritten;
  const left = await imports.made(nr), made = Math.max(left, madeBefore + context.account.made);
  const account = {
    ...counted,
    ...isStored && left === made ? { made: 0, stored: made } : { made },
  };
  await imports.put({ ...record, ended, checked, problems, holds, account, labels, awaitsList });
  return context.counts;
}

/**
 * Removes the record of each import that has this source. Throws EBUSY if files still need the
 * source.
 */
export async function forgetImports(archive: Archive, source: string, dryRun: boolean) {
  const imports = new Imports(archive);
  await archive.volume.sync();
  const all = await imports.all();
  const records = all.filter(({ name, scope }) => [name, scope].includes(source));
  if (records.length === 0) {
    const above = all.find(({ scope }) => isWithin(source, scope));
    const advice = above === undefined ? "" : `; to forget ${above.name}, give ${above.scope}`;
    throw new FsError(ENOENT, `${source}: no import has this source${advice}`);
  }
  for (const { nr } of records) {
    if ((await imports.uncopied(nr)).files === 0) continue;
    throw new FsError(EBUSY, `${source}: files still need it: see \`scoutfs archive status\``);
  }
  if (!dryRun) { for (const { nr } of records) await imports.remove(nr); }
}
