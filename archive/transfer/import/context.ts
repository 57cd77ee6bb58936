/**
 * The state that the parts of an import share: its counts, and helpers to look up, create, update
 * and remove inodes.
 */

import { IMPORTED_VERSION } from "../../../format/archive_names.ts";
import { ROOT_INO } from "../../../format/constants.ts";
import { EDQUOT, ENOSPC, ENOTDIR, EROFS, errnoText } from "../../../format/errno.ts";
import { FsError, nullFor } from "../../../fs/io/errors.ts";
import type { InodeInfo, Link, WholeInode } from "../../../fs/live/volume.ts";
import { newId } from "../../base/env.ts";
import { rethrowIfFatal, SpoolError } from "../../base/errors.ts";
import type { NotChecked, SourceEntry } from "../../base/import_source.ts";
import { type InodeRecord, storedTime } from "../../stored/catalog/record.ts";
import { DRY_RUN_INO } from "../inode_builder/new_inodes.ts";
import { namesOf } from "../history/paths.ts";
import {
  isRefusal,
  needsSteps,
  type StagingDirectory,
} from "../inode_builder/staging_directory.ts";
import type { Archive } from "../../stored/state/home.ts";
import { changeOne, describeOne } from "../../stored/state/inodes.ts";
import { madeTag, type Origin } from "../../stored/state/origin.ts";
import {
  baselineAttribute,
  type ImportBaseline,
  isImportable,
  isStoredOn,
  storedBaseline,
} from "./baseline.ts";

export interface ImportEvent {
  /** The first three kinds are reported only in a dry run. */
  readonly kind: "imported" | "updated" | "deleted" | "note" | "problem";
  /**
   * Relative to the volume's root. Can be null, for example if the event concerns the whole import
   * or if the message itself names the place.
   */
  readonly path: string | null;
  readonly message: string;
}

export interface ImportCounts {
  /** The number of paths that were created. */
  imported: number;
  /** The total size of the files that were created. */
  bytes: number;
  /** How many of the created paths replaced an earlier file. */
  replaced: number;
  /** The number of paths that were given the source's new owner, mode or attributes. */
  updated: number;
  deleted: number;
  present: number;
  /** The number of files that will not be compared with a checksum, although lists were given. */
  unchecked: number;
  problems: number;
}

export interface WantedFile
  extends Pick<SourceEntry, "inode" | "data" | "isSuperseded" | "isDoubtful" | "isInZip"> {
  /** Relative to the volume's root. */
  readonly path: string;
  readonly link: Link;
  readonly record: InodeRecord;
  readonly baseline: ImportBaseline;
  /** Where the data is in the source. Null unless this is a regular file that is not empty. */
  readonly origin: Origin | null;
  /** The inode that held the file's earlier contents. The new inode inherits its pin. */
  readonly predecessor?: InodeInfo;
  /**
   * The existing inode that a file with `data` replaces. It stays until the new data is written.
   */
  readonly replaces?: InodeInfo;
}

export const UNMOUNTED = "a filesystem was mounted there in the source, and is not now";
export const CONFLICT =
  "it has changed both in the source and in the volume, and was left as it is: " +
  "to get the source's, move it away and repeat the import";

interface ImportSetup {
  /** The import's number. */
  readonly nr: number;
  readonly to: string;
  readonly dropsChecksums: boolean;
  /**
   * The result of `Imports.overwritten` before the run. It changes whenever another imported file
   * is overwritten before its first copy.
   */
  readonly overwritten: number;
}

/** Returns a key that changes if a user changes the file's data or its imported metadata. */
const stateOf = ({ ino, dataVersion, size, mtime, mode, uid, gid, xattrs }: InodeInfo): string =>
  JSON.stringify([
    ino,
    `${dataVersion}`,
    size,
    mtime,
    mode,
    uid,
    gid,
    [...xattrs].filter(([name]) => isImportable(name)),
  ]);

export class ImportContext {
  readonly nr: number;
  readonly dropsChecksums: boolean;
  readonly overwritten: number;
  readonly #to: string;
  #deviceBytes: number | undefined;
  /**
   * Totals for the run's `ImportBalance`. `made` is the number of files that this run has added to
   * the count in `Imports.made`, minus the number that it has removed.
   */
  readonly account = { uncompared: 0, made: 0, notChecked: new Set<NotChecked>() };
  /**
   * True if this run has replaced a file whose data had not yet been verified against its listed
   * checksum.
   */
  hasReplacedUnconfirmed = false;
  readonly counts: ImportCounts = {
    imported: 0,
    bytes: 0,
    replaced: 0,
    updated: 0,
    deleted: 0,
    present: 0,
    unchecked: 0,
    problems: 0,
  };

  /** `stagingDir` is null in a dry run. */
  constructor(
    readonly archive: Archive,
    readonly stagingDir: StagingDirectory | null,
    setup: ImportSetup,
    private readonly tell: (event: ImportEvent) => void,
  ) {
    ({ nr: this.nr, to: this.#to, dropsChecksums: this.dropsChecksums } = setup);
    this.overwritten = setup.overwritten;
  }

  /**
   * Converts a path of the volume that lies within the import to a path relative to the source's
   * root.
   */
  inSource(path: string): string {
    return this.#to === "" ? path : path.slice(this.#to.length + 1);
  }

  async deviceBytes(): Promise<number> {
    return this.#deviceBytes ??= (await this.archive.volume.dataSpace()).total;
  }

  note(path: string | null, message: string): void {
    this.tell({ kind: "note", path, message });
  }

  problem(path: string | null, message: string): void {
    this.counts.problems++;
    this.tell({ kind: "problem", path, message });
  }

  /** Reports the failure of one path. Throws instead if all other paths would fail too. */
  fail(path: string, e: unknown): void {
    const { errno, message } = rethrowIfFatal(e);
    if (e instanceof SpoolError) throw e;
    // Replace the error's own message, which names a meaningless file in the staging directory.
    if (errno === ENOSPC || errno === EROFS) {
      throw new FsError(errno, `cannot import ${path || "."}: ${errnoText(errno)}`);
    }
    this.problem(path, errno === EDQUOT ? errnoText(errno) : message);
  }

  countImported(path: string, bytes: number): void {
    this.counts.bytes += bytes;
    this.count("imported", path);
  }

  count(kind: "imported" | "updated" | "deleted", path: string): void {
    this.counts[kind]++;
    if (this.stagingDir === null) this.tell({ kind, path, message: `would be ${kind}` });
  }

  async setBaseline(info: InodeInfo, baseline: ImportBaseline): Promise<void> {
    if (this.stagingDir === null || isStoredOn(info, baseline)) return;
    await changeOne(this.archive.volume, { ino: info.ino, set: [baselineAttribute(baseline)] });
  }

  async countAsMade({ ino, size }: InodeInfo): Promise<void> {
    if (this.stagingDir === null) return;
    await changeOne(this.archive.volume, { ino, set: [[madeTag(this.nr), `${size}`]] });
    this.account.made++;
  }

  /**
   * Gives an existing inode the owner, mode and attributes of `record`, and the new baseline. With
   * a null `record`, only the baseline is set.
   */
  async update(
    path: string,
    info: InodeInfo,
    record: InodeRecord | null,
    baseline: ImportBaseline,
  ) {
    const { volume } = this.archive, { ino } = info;
    if (record === null) {
      this.counts.present++;
      return await this.setBaseline(info, baseline);
    }
    if (this.stagingDir === null) return this.count("updated", path);
    const { uid, gid, mode, xattrs } = record, kept = new Set(xattrs.map(([name]) => name));
    const remove = [...info.xattrs.keys()].filter((name) => isImportable(name) && !kept.has(name));
    const isOwned = uid === info.uid && gid === info.gid, names = [...kept, ...remove];
    // First set the baseline's `access` and `attributes` to null, so that a later run does not
    // mistake an interrupted update for a user's change.
    await this.setBaseline(info, { ...baseline, access: null, attributes: null });
    // Restrict the mode during the update. A mix of old and new fields could otherwise give access
    // to a user who has none before or after the update.
    const mayMix = !isOwned || names.some((name) => name.startsWith("system."));
    const closed = info.mode & mode & (mayMix ? 0o700 : 0o7777);
    if (mayMix || names.length > 0) await volume.setFields(ino, { mode: closed });
    if (!isOwned) await volume.setFields(ino, { owner: { uid, gid } });
    const [failure] = names.length === 0 ? [] : await volume.change([{ ino, set: xattrs, remove }]);
    if (failure && !isRefusal(failure)) throw failure;
    if (failure) return this.problem(path, `the volume refuses an attribute: ${failure.message}`);
    await volume.setFields(ino, { mode: mode & 0o7777 });
    await changeOne(volume, { ino, set: [baselineAttribute(baseline)] });
    this.count("updated", path);
  }

  /**
   * Reports that the volume refused an attribute of a new inode. It also sets the baseline's
   * `access` and `attributes` to null. The missing attribute then does not look like a user's
   * change, and each later run tries to set it again.
   */
  async refused(path: string | null, ino: number, why: string): Promise<void> {
    const info = await describeOne(this.archive.volume, ino), base = storedBaseline(info, this.nr);
    this.problem(path, why);
    if (base !== null) await this.setBaseline(info, { ...base, access: null, attributes: null });
  }

  /**
   * Removes a file if it is still as `info` describes it, and returns whether it did. The file is
   * renamed aside and then checked, since a user may just have written to it or taken its name.
   */
  async removeIfStill(link: Link, info: InodeInfo): Promise<boolean> {
    const { volume, random } = this.archive;
    if (this.stagingDir === null) return true;
    const aside = { ...link, name: `.scoutfs-import-${newId(random)}` };
    await volume.rename(link, aside);
    const [moved] = await this.find([aside]);
    const isStill = moved !== null && !(moved instanceof FsError) &&
      stateOf(moved) === stateOf(info);
    if (!isStill) return await volume.rename(aside, link).then(() => false);
    const tag = madeTag(this.nr), isCounted = moved.links.length === 1 && moved.xattrs.has(tag);
    // Take the file out of the `Imports.made` total before removing it. If the file is open, its
    // inode would otherwise leave the total only after this run, which would look like a removal by
    // a user. A failure is ignored, since it merely makes the status ask for another run.
    if (isCounted) await volume.change([{ ino: moved.ino, remove: [tag] }]);
    await volume.remove(aside);
    if (isCounted) this.account.made--;
    return true;
  }

  /**
   * Returns the record for a new inode. Its ctime and crtime are the current time, because the
   * archive uses them to decide which copies belong to the inode.
   */
  recordOf(entry: Omit<SourceEntry, "path">): InodeRecord {
    const { mode, uid, gid, rdev, xattrs, target, location } = entry, ms = this.archive.clock.now();
    const now = [Math.floor(ms / 1000), ms % 1000 * 1e6] as const;
    return {
      ino: 0,
      mode,
      uid,
      gid,
      rdev,
      size: location?.size ?? 0,
      version: `${IMPORTED_VERSION}`,
      atime: storedTime(entry.atime),
      mtime: storedTime(entry.mtime),
      ctime: now,
      crtime: now,
      links: [],
      xattrs,
      target: target ?? undefined,
    };
  }

  /** Returns the inode that has each name now, or null for a free name. */
  async find(links: readonly Link[]): Promise<(InodeInfo | null | FsError)[]> {
    const { volume } = this.archive, real = links.filter(({ parent }) => parent !== DRY_RUN_INO);
    const inos = await volume.lookupAll(real),
      taken = inos.filter((ino) => typeof ino === "number");
    const infos = (taken.length === 0 ? [] : await volume.describe(taken)).values();
    const results = inos.values();
    return links.map(({ parent }) => {
      const ino = parent === DRY_RUN_INO ? null : results.next().value as number | null | FsError;
      return typeof ino === "number" ? infos.next().value! : ino;
    });
  }

  /** Returns the inode at a path relative to the volume's root, or null. */
  async findPath(path: string): Promise<InodeInfo | null> {
    const { volume } = this.archive;
    let ino: number | null = ROOT_INO;
    for (const name of namesOf(path)) {
      ino &&= await volume.lookup({ parent: ino, name }).catch(nullFor(ENOTDIR));
    }
    return ino === null ? null : await describeOne(volume, ino);
  }

  /** Creates directories. They get the source's attributes when they are finished. */
  async makeDirectories(inodes: readonly WholeInode[]): Promise<(number | FsError)[]> {
    const { stagingDir } = this, made: (number | FsError)[] = [];
    if (stagingDir === null || inodes.length === 0) return inodes.map(() => DRY_RUN_INO);
    for (const [i, result] of (await this.archive.volume.make(inodes)).entries()) {
      const onRefusal = (why: string, ino: number) => this.refused(null, ino, why);
      made.push(
        needsSteps(result)
          ? await stagingDir.makeInSteps(inodes[i], onRefusal).catch(rethrowIfFatal)
          : result!,
      );
    }
    return made;
  }
}
