/**
 * Creates the files, links and special files of an import, and updates them when the import is
 * repeated. `directories.ts` creates the directories. A new file is offline and records where its
 * data is in the source: its *origin*. Files from a stream are written at once instead, because a
 * stream cannot be read again.
 *
 * Invariants:
 * - A file whose contents a user has changed in the volume is never overwritten.
 * - New contents go into a new inode, which then replaces the old one.
 */

import { S_IFMT } from "../../../format/linux.ts";
import { FsError } from "../../../fs/io/errors.ts";
import type { InodeInfo } from "../../../fs/live/volume.ts";
import { rethrowIfFatal } from "../../base/errors.ts";
import { isSameFile, type SourceListing } from "../../base/import_source.ts";
import type { Tables } from "../../base/tables.ts";
import type { InodeRecord } from "../../stored/catalog/record.ts";
import { DRY_RUN_INO } from "../inode_builder/new_inodes.ts";
import { differenceOf } from "../inode_builder/taken_names.ts";
import { Imports } from "../../stored/state/imports.ts";
import { describeOne, isDirectory, isFile } from "../../stored/state/inodes.ts";
import {
  importOf,
  importTag,
  madeTag,
  type Origin,
  originOf,
  overwrittenTag,
} from "../../stored/state/origin.ts";
import { trustedStamp } from "../../stored/state/stamp.ts";
import {
  baselineAt,
  type Changes,
  changesOf,
  FAILED,
  hasAccessOf,
  hasSide,
  type ImportBaseline,
  isAsImported,
  mayBeRewritten,
  merged,
  renewed,
  storedBaseline,
  withName,
} from "./baseline.ts";
import { decide } from "./decision.ts";
import type { Deletions } from "./deletions.ts";
import { CONFLICT, type ImportContext, type WantedFile } from "./context.ts";
import { LateChecks } from "./late_checks.ts";
import { makeFiles } from "./new_files.ts";
import { hasContentsOf } from "./rewrites.ts";
import type { ImportSurvey } from "./survey.ts";

const OTHER_CONTENTS = "exists with other contents, and was left as it is";
const NO_COPY_YET =
  "what an earlier import has unpacked there has no copy yet, and was left as it is: " +
  "repeat the import when it is copied";
const overwritten = (when: string): string =>
  `it was changed in the volume ${when} its copy, so its earlier contents go with the source: ` +
  "to keep them, move it away and repeat the import";

/** The inode that was created or found for the first name of a file with several names. */
interface FirstName {
  readonly ino: number;
  readonly origin: Origin | null;
}

const haveSameChecksums = (a: Origin | null, b: Origin): boolean =>
  JSON.stringify(a?.checksums) === JSON.stringify(b.checksums);

const haveSameContents = (a: Origin, b: Origin): boolean =>
  isSameFile(a, b) && a.at === b.at && a.member === b.member;

/**
 * Describes how the inode's contents differ from the record's, or returns null. Regular files are
 * compared by size and mtime, as rsync does. This is used for files without a baseline.
 */
function contentsDiffer(info: InodeInfo, record: InodeRecord): string | null {
  const { mode, size, mtime: [sec, nsec], target = null, rdev } = record;
  if ((info.mode ^ mode) & S_IFMT) return "another type";
  if (info.target !== target || info.rdev !== rdev) return "other contents";
  if (!isFile(info)) return null;
  if (info.size !== size) return "another size";
  return info.mtime.sec === sec && info.mtime.nsec === nsec ? null : "another mtime";
}

export class Files {
  readonly #lateChecks: LateChecks;

  /**
   * `onChange` is called for each path that is created, since that changes its directory's times.
   */
  constructor(
    private readonly context: ImportContext,
    private readonly tables: Tables,
    private readonly source: Pick<SourceListing, "address" | "isPipe">,
    private readonly survey: ImportSurvey,
    private readonly deletions: Deletions | null,
    private readonly onChange: (path: string) => void,
  ) {
    this.#lateChecks = new LateChecks(context, source.address);
    tables.define(`CREATE TABLE firsts(inode TEXT PRIMARY KEY, first, ino INT) WITHOUT ROWID;
      CREATE INDEX by_ino ON firsts(ino)`);
  }

  async add(files: readonly WantedFile[]): Promise<void> {
    const seen = new Set<string>();
    const isFurther = ({ inode }: WantedFile) =>
      inode !== undefined && (seen.has(inode) || !seen.add(inode) || this.#first(inode) !== null);
    const { firsts = [], further = [] } = Object.groupBy(
      files,
      (file) => isFurther(file) ? "further" : "firsts",
    );
    await this.#addInodes(firsts);
    for (const file of further) {
      const first = this.#first(file.inode!);
      if (first === null) await this.#addInodes([file]);
      else await this.#addName(file, first).catch((e) => this.context.fail(file.path, e));
    }
  }

  async #addInodes(files: readonly WantedFile[]): Promise<void> {
    const { context } = this, found = await context.find(files.map(({ link }) => link));
    const missing: WantedFile[] = [], judged = new Set<number>();
    for (const [i, file] of files.entries()) {
      let info = found[i];
      if (info !== null && !(info instanceof FsError)) {
        // Read the inode again if we may just have changed it under another name. Our own change
        // must not look like a user's.
        if (judged.has(info.ino)) [info] = await context.find([file.link]);
        else judged.add(info.ino);
      }
      const due = info === null
        ? file
        : await this.#handleExisting(file, info).catch(rethrowIfFatal);
      if (due instanceof FsError) context.fail(file.path, due);
      else if (due !== null) missing.push(due);
    }
    for await (const [file, ino] of makeFiles(context, missing)) {
      if (ino instanceof FsError) context.fail(file.path, ino);
      if (typeof ino !== "number") continue;
      this.onChange(file.path);
      context.countImported(file.path, file.record.size);
      context.account.made++;
      this.#remember(file, { ino, origin: file.origin });
    }
  }

  async #addName(file: WantedFile, first: FirstName): Promise<void> {
    const { context } = this,
      { volume } = context.archive,
      [found] = await context.find([file.link]);
    const named = { ...file, origin: first.origin, inode: undefined };
    if (found !== null && !(found instanceof FsError) && found.ino === first.ino) {
      context.counts.present++;
      await this.#noteName(file, found);
      return await this.#checkName(file, first);
    }
    if (found !== null && await this.#handleExisting(named, found, true) === null) return;
    if (context.stagingDir !== null) {
      await this.#noteName(file, await describeOne(volume, first.ino));
      await volume.link(first.ino, file.link);
    }
    this.onChange(file.path);
    context.countImported(file.path, 0);
    await this.#checkName(file, first);
  }

  /** Checks a further name of a file against the checksums that are listed for that name. */
  async #checkName(file: WantedFile, first: FirstName): Promise<void> {
    const { context } = this, own = first.origin?.checksums ?? {};
    const listed = Object.entries(file.origin?.checksums ?? {});
    if (listed.every(([name, digits]) => own[name] === digits)) return;
    if (listed.some(([name, digits]) => (own[name] ?? digits) !== digits)) {
      return context.problem(
        file.path,
        "another name of the same file is listed with another checksum",
      );
    }
    if (first.ino === DRY_RUN_INO) return void context.counts.unchecked++;
    const info = await describeOne(context.archive.volume, first.ino);
    const base = storedBaseline(info, context.nr);
    const isWritten = !file.data && base?.version !== `${info.dataVersion}`;
    const result = await this.#lateChecks.run(file, { info, isWritten, isConsumed: true });
    if (base !== null && result === FAILED) {
      await context.setBaseline(info, { ...base, listed: FAILED });
    }
  }

  async #noteName({ path }: WantedFile, info: InodeInfo): Promise<void> {
    const { context } = this, base = storedBaseline(info, context.nr);
    if (base !== null) await context.setBaseline(info, withName(base, context.inSource(path)));
  }

  /**
   * Decides whether to keep, update or replace the inode that already has the file's name. Returns
   * the file to create in its place, or null. `isFurther` means that, in the source, the name is a
   * hard link to a file that this run has already handled.
   */
  async #handleExisting(file: WantedFile, found: InodeInfo | FsError, isFurther = false) {
    if (found instanceof FsError) throw found;
    const { context } = this, base = baselineAt(found, context.nr, context.inSource(file.path));
    if (isDirectory(found) && await this.deletions?.remove(file.path, file.link, found)) {
      return file;
    }
    if (base === null || isDirectory(found)) {
      return await this.#handleWithoutBaseline(file, found, isFurther);
    }
    const { revision } = await this.#isSameZipMember(file, found, base) ? file.baseline : base;
    const changes = changesOf(
      { ...base, revision },
      found,
      file.baseline,
      await this.#isRewritten(file, found, base),
    );
    const own = originOf(found);
    const decision = decide({
      changes,
      isStale: changes.contents === "source" || this.#isOutdated(own, file.origin) ||
        await this.#hasLostItsName(own, file.origin),
      isLinkedOtherwise: isFurther || this.#isTaken(found),
      isSourceDamaged: file.isDoubtful === true,
      isOnlyCopy: () => this.#isOnlyCopy(found, file, base),
    });
    switch (decision) {
      case "conflict":
        return context.problem(file.path, CONFLICT), null;
      case "keep":
        return null;
      case "wait for copy":
        return context.problem(file.path, NO_COPY_YET), null;
      case "replace": {
        const record = merged(file.record, found, changes);
        const successor = await this.#replace(found, { ...file, record }, isFurther);
        if (successor === null) context.problem(file.path, CONFLICT);
        return successor;
      }
      case "update":
        await this.#update(file, found, base, changes);
        return null;
    }
  }

  /** Keeps the existing inode, and gives it the attributes that have changed in the source. */
  async #update(
    file: WantedFile,
    found: InodeInfo,
    base: ImportBaseline,
    changes: Changes,
  ): Promise<void> {
    const { context } = this, record = merged(file.record, found, changes);
    const needsComparing = base.isAdopted === true &&
      (!base.isCompared || mayBeRewritten(base, file.baseline)) &&
      base.version === `${found.dataVersion}`;
    const isSame = needsComparing ? await this.#compare(file, found) : base.isCompared;
    if (isSame === false) return context.problem(file.path, OTHER_CONTENTS);
    await this.#account(file, found, base, needsComparing);
    const listed = await this.#lateChecks.run(file, {
      info: found,
      listed: base.listed,
      isWritten: base.version !== `${found.dataVersion}`,
      isConsumed: needsComparing,
    });
    const baseline = { ...renewed(base, file.baseline), isCompared: isSame, listed };
    await context.update(file.path, found, hasSide(changes, "source") ? record : null, baseline);
    this.#keep(file, found, true);
  }

  /**
   * Whether replacing the inode would destroy the only copy of its contents. That is so if an
   * earlier run unpacked them, the source now has other contents, and the archive has not copied
   * them yet. Returns false for a file from a pipe, and for a member that a later member
   * supersedes.
   */
  #isOnlyCopy(found: InodeInfo, file: WantedFile, base: ImportBaseline): boolean {
    if (!file.data || this.source.isPipe || file.isSuperseded) return false;
    return base.contents !== file.baseline.contents &&
      found.xattrs.has(importTag(this.context.nr)) &&
      originOf(found) === null && !this.#wasMet(found);
  }

  /**
   * Returns whether the existing file has the same contents as the source's file. Returns undefined
   * if the existing file has no copy yet, and so no checksums to compare. The source must then be
   * kept until a later run has compared the two.
   */
  async #compare({ path, origin, data }: WantedFile, found: InodeInfo) {
    if (origin === null) return true;
    if (trustedStamp(found) !== null) return await this.#hasContents(found, origin, data);
    this.context.account.uncompared++;
    this.survey.noteRemark(this.context.inSource(path));
    return undefined;
  }

  /**
   * Returns whether the source's file was rewritten with the same size and mtime, by comparing the
   * contents. Returns undefined if `mayBeRewritten` is false, or if the file has changed in the
   * volume too.
   */
  async #isRewritten({ baseline, origin }: WantedFile, found: InodeInfo, base: ImportBaseline) {
    if (!mayBeRewritten(base, baseline)) return undefined;
    const own = originOf(found);
    if (origin === null || own !== null && haveSameContents(own, origin)) return false;
    if (changesOf(base, found, base).contents !== "none") return undefined;
    return !await this.#hasContents(found, origin);
  }

  /**
   * Whether the inode already has the contents of this zip member, although the baseline has
   * another revision. Version 0.3 recorded other offsets in its revisions. It may also have
   * unpacked the member wrongly, so the contents are compared.
   */
  async #isSameZipMember(
    file: WantedFile,
    found: InodeInfo,
    base: ImportBaseline,
  ): Promise<boolean> {
    const { baseline, origin, data, isInZip } = file;
    if (!isInZip || found.xattrs.has(madeTag(this.context.nr)) || base.isCompared) return false;
    return `${base.revision}` !== `${baseline.revision}` && base.contents === baseline.contents &&
      (origin === null || await this.#hasContents(found, origin, data));
  }

  /**
   * Reports the file if a user may have overwritten the source's contents before they were copied.
   * Otherwise, adds the file to the `Imports.made` total if it is missing there, so that its
   * removal will be noticed. `isOpen` is true if this run tries to compare the file with the
   * source.
   */
  async #account(
    { path, origin }: WantedFile,
    found: InodeInfo,
    base: ImportBaseline,
    isOpen: boolean,
  ) {
    const { context } = this, wasNeverCompared = base.isAdopted && !base.isCompared && !isOpen;
    const isLost = wasNeverCompared || found.xattrs.has(overwrittenTag(context.nr));
    // Detect a file that version 0.3 imported. That version did not count its files, and did not
    // record when one was overwritten before its first copy.
    const isUncounted = origin !== null && !base.isAdopted &&
      !found.xattrs.has(madeTag(context.nr));
    if (isLost || isUncounted && base.version !== `${found.dataVersion}`) {
      context.account.notChecked.add("overwritten");
      context.note(path, overwritten(isLost ? "before" : "perhaps before"));
    } else if (isUncounted && importOf(found) === context.nr) await context.countAsMade(found);
  }

  async #hasContents(
    found: InodeInfo,
    origin: Origin,
    data?: WantedFile["data"],
  ): Promise<boolean> {
    const { archive } = this.context;
    await using reader = archive.openSource(this.source.address);
    return await hasContentsOf(archive, found, () => data?.open() ?? reader.open(origin));
  }

  /**
   * Decides whether to keep or replace an existing file that has no baseline from this import for
   * its path, or that is a directory. Returns the file to create in its place, or null. A file
   * lacks such a baseline if, for example, a user or an older version of scoutfs created it.
   */
  async #handleWithoutBaseline(
    file: WantedFile,
    found: InodeInfo,
    isFurther: boolean,
  ): Promise<WantedFile | null> {
    const { context } = this, { path, record, origin } = file;
    const difference = contentsDiffer(found, record), own = originOf(found);
    const isOfOtherImport = own !== null && own.import !== origin?.import;
    // If the file belongs to another import, check it again in the next run. The other source can
    // vanish, or the file can get its copy, without any change in this source.
    if (isOfOtherImport) this.survey.noteRemark(context.inSource(path));
    const obstacle = isOfOtherImport && difference === null ? await this.#obstacleTo(own) : null;
    // Replace the file if its origin is outdated. Also replace it if another import's source cannot
    // be read and this source has the same file, as when the source has moved or is a later
    // snapshot.
    const isReplaced = this.#isOutdated(own, origin) ||
      obstacle !== null && origin !== null && haveSameContents(own!, origin);
    const successor = isReplaced ? await this.#replace(found, file, isFurther) : null;
    if (successor !== null) return successor;
    if (difference !== null) {
      return context.problem(path, `exists with ${difference}, and was left as it is`), null;
    }
    if (obstacle !== null) {
      const advice = "to get this source's file, remove it and repeat the import";
      context.problem(
        path,
        `exists, but an earlier import cannot read it (${obstacle}): ${advice}`,
      );
      return null;
    }
    const fields = differenceOf(found, record) ??
      (hasAccessOf(found, record) ? null : "another ACL");
    const version = `${found.dataVersion}`;
    // A file whose origin is this very source will get its contents from there, so it needs no
    // comparison.
    const isSame = own !== null && !isOfOtherImport || await this.#compare(file, found);
    if (isSame === false) return context.problem(path, OTHER_CONTENTS), null;
    const listed = await this.#lateChecks.run(file, { info: found, isConsumed: true });
    if (fields !== null) context.note(path, `exists with ${fields}, and was left as it is`);
    else if (!isOfOtherImport) {
      const isOwn = own !== null || isSame && isAsImported(found, context.inSource(path));
      const adoption = isOwn ? {} : { isAdopted: true as const, isCompared: isSame };
      await context.setBaseline(found, { ...file.baseline, version, listed, ...adoption });
    }
    context.counts.present++;
    // Add hard links to the existing file only if its owner and permissions match the source's.
    // Otherwise a user could get a file of their own linked into other users' directories.
    this.#keep(file, found, fields === null);
    return null;
  }

  #keep(file: WantedFile, found: InodeInfo, mayGetNames: boolean): void {
    const { origin } = file;
    const inode = file.inode ?? (found.links.length > 1 ? `/${file.path}` : undefined);
    if (mayGetNames) this.#remember({ inode }, { ino: found.ino, origin });
  }

  /**
   * Removes the existing file, or leaves that to `makeFiles` by setting `replaces`. Returns the
   * file to create in its place, or null if the existing file has changed meanwhile.
   */
  async #replace(
    found: InodeInfo,
    file: WantedFile,
    isFurther: boolean,
  ): Promise<WantedFile | null> {
    const { context } = this;
    context.hasReplacedUnconfirmed ||= originOf(found)?.checksums !== undefined;
    // A stream may break off, so keep the old file until the new data is written.
    if (!isFurther && file.data && file.origin && context.stagingDir) {
      return { ...file, predecessor: found, replaces: found };
    }
    if (!await context.removeIfStill(file.link, found)) return null;
    context.counts.replaced++;
    return { ...file, predecessor: found };
  }

  /**
   * Whether the existing file's origin, `own`, refers to an earlier state of the source's file, or
   * has other checksums than this run's lists give.
   */
  #isOutdated(own: Origin | null, wanted: Origin | null): boolean {
    if (!own || own.import !== wanted?.import || own.path !== wanted.path) return false;
    if (!isSameFile(own, wanted)) return true;
    const areGiven = wanted.checksums !== undefined || this.context.dropsChecksums;
    return haveSameContents(own, wanted) && areGiven && !haveSameChecksums(own, wanted);
  }

  /**
   * Whether the existing file reads its data from another path of this source, such as a hard link,
   * and that path no longer holds the wanted file.
   */
  async #hasLostItsName(own: Origin | null, wanted: Origin | null): Promise<boolean> {
    if (own?.import !== this.context.nr || own.path === wanted?.path) return false;
    return wanted === null || !haveSameContents(own, wanted) ||
      await this.#obstacleTo(own) !== null;
  }

  /** Returns why a file cannot be opened in its source, or null if it can. */
  async #obstacleTo(origin: Origin): Promise<string | null> {
    const { archive } = this.context, record = await new Imports(archive).get(origin.import);
    if (record === null) return "it has no record";
    try {
      await using reader = archive.openSource(record.address);
      await using _file = await reader.open(origin);
      return null;
    } catch (e) {
      return rethrowIfFatal(e).message;
    }
  }

  #remember({ inode }: Pick<WantedFile, "inode">, first: FirstName): void {
    if (inode === undefined) return;
    this.tables.run("REPLACE INTO firsts VALUES(?, ?, ?)", inode, JSON.stringify(first), first.ino);
  }

  /**
   * Whether this run has already matched the inode with another file of the source. This happens
   * when a hard link was broken in the source.
   */
  #isTaken(info: InodeInfo): boolean {
    return info.links.length > 1 && this.#wasMet(info);
  }

  #wasMet({ ino }: InodeInfo): boolean {
    return this.tables.one("SELECT 1 FROM firsts WHERE ino = ?", ino) !== undefined;
  }

  #first(inode: string): FirstName | null {
    const row = this.tables.one<{ first: string }>(
      "SELECT first FROM firsts WHERE inode = ?",
      inode,
    );
    return row === undefined ? null : JSON.parse(row.first);
  }
}
