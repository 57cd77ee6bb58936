/**
 * Makes all but the directories of an import. A file is offline, and has its origin.
 *
 * Invariant: nothing that is there is changed, with one exception. A file that still needs its source,
 * and cannot be read because that has changed or moved, gives way to a new inode.
 */

import { S_IFMT } from "../../format/linux.ts";
import { FsError } from "../../fs/io/errors.ts";
import type { InodeInfo, Link, WholeInode } from "../../fs/live/volume.ts";
import { newId } from "../base/env.ts";
import { survivable } from "../base/errors.ts";
import type { Tables } from "../base/tables.ts";
import type { InodeRecord } from "../catalog/record.ts";
import { differenceOf } from "../restore/existing.ts";
import { newFile } from "../restore/new_inodes.ts";
import { Imports } from "../state/imports.ts";
import { isFile } from "../state/inodes.ts";
import { IMPORTED_VERSION, type Origin, originAttributes, originOf } from "../state/origin.ts";
import type { Making } from "./making.ts";

export interface WantedFile {
  /** From the volume's root. */
  readonly path: string;
  readonly link: Link;
  readonly record: InodeRecord;
  /** Of a regular file that is not empty. */
  readonly origin: Origin | null;
  /** The same for all names of one inode. */
  readonly inode: string | undefined;
}

/** The inode that the first of several names has. */
interface First {
  readonly ino: number;
  readonly origin: Origin | null;
}

function inodeOf({ link, record, origin }: WantedFile): WholeInode {
  const inode = newFile(link, { record, pieces: [] }, true);
  if (origin === null) return inode;
  const offline = { size: origin.size, dataVersion: IMPORTED_VERSION };
  return { ...inode, offline, xattrs: [...inode.xattrs, ...originAttributes(origin)] };
}

const haveSameChecksums = (a: Origin | null, b: Origin): boolean =>
  JSON.stringify(a?.checksums) === JSON.stringify(b.checksums);

const haveSameContents = (a: Origin, b: Origin): boolean =>
  a.identity === b.identity && a.at === b.at && a.member === b.member;

/** Whether a file waits for what the source had earlier, or with other checksums than are given now. */
function isOutdated(own: Origin, wanted: Origin): boolean {
  if (own.import !== wanted.import || own.path !== wanted.path) return false;
  if (own.identity !== wanted.identity) return true;
  return haveSameContents(own, wanted) && wanted.checksums !== undefined &&
    !haveSameChecksums(own, wanted);
}

/** Files count as the same by size and mtime, as for rsync. */
function contentsDiffer(info: InodeInfo, record: InodeRecord): string | null {
  const { mode, size, mtime: [sec, nsec], target = null, rdev } = record;
  if ((info.mode ^ mode) & S_IFMT) return "another type";
  if (info.target !== target || info.rdev !== rdev) return "other contents";
  if (!isFile(info)) return null;
  if (info.size !== size) return "another size";
  return info.mtime.sec === sec && info.mtime.nsec === nsec ? null : "another mtime";
}

export class Files {
  constructor(private readonly making: Making, private readonly tables: Tables) {
    tables.define("CREATE TABLE firsts(inode TEXT PRIMARY KEY, first) WITHOUT ROWID");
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
      else await this.#addName(file, first).catch((e) => this.making.fail(file.path, e));
    }
  }

  async #addInodes(files: readonly WantedFile[]): Promise<void> {
    const { making } = this, found = await making.find(files.map(({ link }) => link));
    const missing: WantedFile[] = [];
    for (const [i, file] of files.entries()) {
      const isFree = found[i] === null || await this.#givesWay(file, found[i]).catch(survivable);
      if (isFree instanceof FsError) making.fail(file.path, isFree);
      else if (isFree) missing.push(file);
    }
    for (const [i, ino] of (await making.make(missing.map(inodeOf))).entries()) {
      const file = missing[i];
      if (ino instanceof FsError) making.fail(file.path, ino);
      else {
        making.countImported(file.path, file.record.size);
        this.#remember(file, { ino, origin: file.origin });
      }
    }
  }

  async #addName(file: WantedFile, first: First): Promise<void> {
    const { making } = this, [found] = await making.find([file.link]);
    const named = { ...file, origin: first.origin, inode: undefined };
    if (found !== null && !await this.#givesWay(named, found)) return;
    if (making.workshop !== null) await making.archive.volume.link(first.ino, file.link);
    making.countImported(file.path, 0);
    if (file.origin?.checksums === undefined) return;
    // An inode has only the checksums of its first name.
    const own = first.origin?.checksums ?? {}, listed = Object.entries(file.origin.checksums);
    if (listed.some(([name, digits]) => (own[name] ?? digits) !== digits)) {
      making.problem(file.path, "another name of the same file is listed with another checksum");
    } else if (listed.some(([name]) => own[name] === undefined)) making.counts.unchecked++;
  }

  /** Judges what has the file's name. Returns whether that was removed. */
  async #givesWay(file: WantedFile, found: InodeInfo | FsError): Promise<boolean> {
    const { making } = this, { path, record, origin } = file;
    if (found instanceof FsError) throw found;
    const difference = contentsDiffer(found, record), own = originOf(found);
    const isOfOtherImport = own !== null && own.import !== origin?.import;
    const obstacle = isOfOtherImport && difference === null ? await this.#obstacleTo(own) : null;
    // The second case is a source that has moved, or a later snapshot of one that is gone.
    const isReplaced = own !== null && origin !== null &&
      (isOutdated(own, origin) || obstacle !== null && haveSameContents(own, origin));
    if (isReplaced && await this.#removeIfStill(file.link, own)) {
      making.counts.replaced++;
      return true;
    }
    if (difference !== null) {
      making.problem(path, `exists with ${difference}, and was left as it is`);
      return false;
    }
    if (obstacle !== null) {
      const advice = "to get this source's file, remove it and repeat the import";
      making.problem(path, `exists, but an earlier import cannot read it (${obstacle}): ${advice}`);
      return false;
    }
    making.counts.present++;
    if (origin?.checksums && !haveSameChecksums(own, origin)) making.counts.unchecked++;
    // Or a user could get a file of their own linked into the directories of others.
    if (differenceOf(found, record) === null) this.#remember(file, { ino: found.ino, origin });
    return false;
  }

  /** Returns why a file cannot be opened in its source, or null if it can. */
  async #obstacleTo(origin: Origin): Promise<string | null> {
    const { archive } = this.making, record = await new Imports(archive).get(origin.import);
    if (record === null) return "it has no record";
    try {
      await using reader = archive.openSource(record.address);
      await using _file = await reader.open(origin);
      return null;
    } catch (e) {
      return survivable(e).message;
    }
  }

  /** It is moved aside and judged again, since a user may just have written it or taken its name. */
  async #removeIfStill(link: Link, origin: Origin): Promise<boolean> {
    const { making } = this, { volume, random } = making.archive;
    if (making.workshop === null) return true;
    const aside = { ...link, name: `.scoutfs-import-${newId(random)}` };
    await volume.rename(link, aside);
    const [moved] = await making.find([aside]);
    const isStill = moved !== null && !(moved instanceof FsError) &&
      JSON.stringify(originOf(moved)) === JSON.stringify(origin);
    await (isStill ? volume.remove(aside) : volume.rename(aside, link));
    return isStill;
  }

  #remember({ inode }: WantedFile, first: First): void {
    if (inode === undefined) return;
    this.tables.run("INSERT INTO firsts VALUES(?, ?)", inode, JSON.stringify(first));
  }

  #first(inode: string): First | null {
    const row = this.tables.one<{ first: string }>(
      "SELECT first FROM firsts WHERE inode = ?",
      inode,
    );
    return row === undefined ? null : JSON.parse(row.first);
  }
}
