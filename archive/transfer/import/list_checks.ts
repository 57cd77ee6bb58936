/**
 * Matches the files of an import's source with its lists of checksums and its BagIt manifests.
 *
 * Invariant: each listed file that is not excluded gets its checksums or is reported as missing. If
 * there are lists, the files that they do not check are counted.
 */

import { rethrowIfFatal } from "../../base/errors.ts";
import type { SourceEntry, SourceListing } from "../../base/import_source.ts";
import type { List } from "../../base/lists.ts";
import { escaped, type Tables, unescaped } from "../../base/tables.ts";
import { isFile } from "../../stored/state/inodes.ts";
import type { OriginChecksums } from "../../stored/state/origin.ts";
import { join, parentOf } from "../history/paths.ts";
import { ListedChecksums } from "../read/origins.ts";
import { ChecksumTable } from "./checksums.ts";
import type { IsExcluded } from "./exclusions.ts";
import type { ImportContext } from "./context.ts";
import { checkInVolume } from "./late_checks.ts";

export class ListChecks {
  hasUncheckedBag = false;
  readonly #table: ChecksumTable;

  constructor(
    private readonly context: ImportContext,
    private readonly tables: Tables,
    private readonly request: { listing: SourceListing; to: string; lists: readonly List[] },
    private readonly isExcluded: IsExcluded,
  ) {
    this.#table = new ChecksumTable(tables, request.listing);
    tables.define("CREATE TABLE piped(id INTEGER PRIMARY KEY, path TEXT UNIQUE)");
  }

  get isEmpty(): boolean {
    return this.#table.isEmpty;
  }

  /** Loads the lists. Throws if a list cannot be understood. */
  async begin(): Promise<void> {
    const { listing, lists } = this.request;
    await using reader = this.context.archive.openSource(listing.address);
    for (const list of lists) await this.#table.add(list, reader);
    if (!listing.isPipe) await this.#addBags();
  }

  /** Loads the manifests of the source's bags. Returns whether there are any. */
  async #addBags(): Promise<boolean> {
    await using reader = this.context.archive.openSource(this.request.listing.address);
    const manifests = await this.#table.addBags(reader, this.isExcluded);
    if (manifests.length > 0) {
      this.context.note(null, `files are checked by ${manifests.join(", ")}`);
    }
    return manifests.length > 0;
  }

  /**
   * Returns the checksums that the file's contents must match when they are read. An empty file is
   * checked at once.
   */
  take({ path, location, isSuperseded }: SourceEntry): OriginChecksums | undefined {
    if (isSuperseded) return undefined;
    const checksums = this.#table.take(path);
    if (!this.request.listing.isPipe) this.#checkEntry(path, location !== null, checksums);
    else this.tables.run("REPLACE INTO piped(path) VALUES(?)", escaped(path));
    try {
      if (location?.size === 0) new ListedChecksums({ ...location, checksums }).finish();
    } catch (e) {
      this.#complain(path, rethrowIfFatal(e).message);
    }
    return checksums;
  }

  async end(): Promise<void> {
    if (this.request.listing.isPipe) await this.#endPipe();
    for (const path of this.#table.untaken()) {
      if (this.isExcluded(path)) continue;
      this.#complain(path, "it has a listed checksum, but the source has no such file");
    }
  }

  /**
   * Returns the new value of the record's `awaitsList`, and reports a problem if this run lacks the
   * awaited list. Call it when the run has reported all its other problems.
   */
  settle(wasAwaited: boolean): boolean {
    const { context } = this;
    if (!this.isEmpty) return context.counts.problems > 0;
    if (context.dropsChecksums || !wasAwaited && !context.hasReplacedUnconfirmed) return false;
    if (context.counts.problems === 0) {
      const what =
        `${this.request.listing.name}: some files have not matched its list of checksums`;
      context.problem(null, `${what}: repeat the import with the list, or with --drop-checksums`);
    }
    return true;
  }

  #checkEntry(path: string, isRegular: boolean, checksums: OriginChecksums | undefined): void {
    const { context, request: { listing, to } } = this;
    if (this.#table.declaresUncheckedBag(path)) {
      this.hasUncheckedBag = true;
      const advice = listing.kind !== "tree"
        ? "unpack it, and import it by itself"
        : `import it by itself${
          "s3" in listing.address ? "" : ", or give its manifest with --checksums"
        }`;
      const why = listing.tops.includes(parentOf(path))
        ? "it has no manifest of a known algorithm"
        : advice;
      context.note(join(to, parentOf(path)), `this bag is not checked: ${why}`);
    }
    if (this.isEmpty || isRegular === (checksums !== undefined)) return;
    context.counts.unchecked++;
    if (isRegular && this.#table.isPayload(path)) {
      this.#complain(path, "no manifest of its bag lists it");
    }
  }

  /**
   * Checks the files from a pipe against the manifests, by reading the files back from the volume.
   * This is done at the end, because a bag's manifests can be the last files in the pipe.
   */
  async #endPipe(): Promise<void> {
    const hasBags = await this.#addBags();
    for (const row of this.tables.paged<{ path: string }>("SELECT * FROM piped WHERE 1", "id")) {
      const path = unescaped(row.path), checksums = this.#table.take(path);
      const isRegular = await this.request.listing.find(path) !== null;
      this.#checkEntry(path, isRegular, checksums);
      if (!hasBags || !isRegular || !checksums || this.context.stagingDir === null) continue;
      await this.#checkInVolume(path, checksums).catch((e) =>
        this.#complain(path, rethrowIfFatal(e).message)
      );
    }
  }

  async #checkInVolume(path: string, checksums: OriginChecksums): Promise<void> {
    const { context } = this;
    const info = await context.findPath(join(this.request.to, path));
    if (info === null || !isFile(info)) return void context.counts.unchecked++;
    await checkInVolume(context.archive, info.ino, { path, size: info.size, checksums });
  }

  #complain(path: string, message: string): void {
    this.context.problem(join(this.request.to, path), message);
  }
}
