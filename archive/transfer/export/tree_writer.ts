/**
 * Writes a plan as ordinary files: first the directories, then the data pack by pack, and last the
 * directories' own fields.
 *
 * Invariants:
 * - A file gets its name only when all of its data is written and has matched its checksums.
 * - No existing file is replaced, so an export can be run again.
 * - A new directory is private until the export has finished writing below it.
 * - No file goes into a directory that lets in more people than the archived one did.
 * - An existing file that lets in more people than the archived one does not count as exported.
 */

import { createHash } from "node:crypto";
import { EACCES, EDQUOT, EEXIST, ENOSPC, EROFS } from "../../../format/errno.ts";
import { S_IFMT } from "../../../format/linux.ts";
import { FsError } from "../../../fs/io/errors.ts";
import type { Stat } from "../../../fs/live/stat.ts";
import { rethrowIfFatal, SpoolError } from "../../base/errors.ts";
import { type InodeRecord, timeOf } from "../../stored/catalog/record.ts";
import { placerOf } from "../read/piece.ts";
import { isWithin, join, nameOf, namesOf, parentOf } from "../history/paths.ts";
import type { PlannedDirectory, PlannedFile } from "../restore_plan/plan.ts";
import { LOST } from "../restore_plan/planner.ts";
import {
  exposureOf,
  exposureText,
  isOpenToAll,
  isWider,
  type Line,
  narrowed,
  rightsText,
  type Surroundings,
} from "../../stored/state/exposure.ts";
import { isDirectory, isFile } from "../../stored/state/inodes.ts";
import { type Rights, rightsOf } from "../../stored/state/rights.ts";
import { type Destination, dropAcls, STAGING, UNFINISHED_MODE } from "./destination.ts";
import { fieldsOf, setFields } from "./fields.ts";
import type { FileHandle, Inode } from "./handles.ts";
import { type ExportContext, filesOf, knownChecksum } from "./context.ts";
import { isSmall, runsOf, type ScheduledRead } from "./schedule.ts";
import { SinkError } from "./streams.ts";
import { RunWriter } from "./run_writer.ts";

/**
 * The name in the staging directory for an inode that needs no data. Files with data are named by
 * their number in the schedule, which starts at 1.
 */
const WITHOUT_DATA = "0";
const HASH_BYTES = 4 << 20;
const OWNER_ALL = 0o700;
const NAME_TAKEN = "something else has its name: export into a new, empty directory";
const KEEPS_NO_MODES =
  "this filesystem cannot keep it private, so nothing below it was exported: " +
  "mount that with umask=077, or use --tar";

/** Whether the mtimes match, allowing for filesystems that store only seconds or microseconds. */
const hasMtime = ({ mtime }: Stat, { mtime: [sec, nsec] }: InodeRecord): boolean =>
  mtime.sec === sec && (mtime.nsec === 0 || Math.abs(mtime.nsec - nsec) < 1000);

const isSame = (stat: Stat, record: InodeRecord): boolean =>
  (stat.mode & S_IFMT) === (record.mode & S_IFMT) && hasMtime(stat, record) &&
  (!isFile(record) || stat.size === record.size);

const isUnfinished = (
  { mode, uid }: Pick<Stat, "mode" | "uid">,
  { uid: stagingUid }: Stat,
): boolean => (mode & 0o1777) === UNFINISHED_MODE && uid === stagingUid;

export class TreeWriter {
  /**
   * The staging directory's status. Its `uid` is the owner that this filesystem gives to everything
   * that this process creates.
   */
  readonly #stagingStat: Stat;
  /** Whether this export created all directories below the root. No name in them is then taken. */
  #hasMadeAll = false;
  /**
   * The planned directories whose name is taken by something else. Nothing is written below these
   * paths.
   */
  readonly #refused = new Set<string>();
  /** The directories that would expose their files. Only they are reported, not each file. */
  readonly #tooOpen = new Set<string>();
  /** The record for the root, if it must be narrower than the archived one. */
  #narrowedRoot: InodeRecord | undefined;
  #listed: { dir: string; names: Set<string> } | null = null;
  readonly #buffer = new Uint8Array(HASH_BYTES);

  constructor(
    private readonly context: ExportContext,
    private readonly to: Destination,
    private readonly above: Surroundings = { source: [], destination: [] },
  ) {
    this.#stagingStat = to.staging.stat()!;
  }

  async run(): Promise<void> {
    const { context, to } = this, { plan, schedule } = context;
    let belowRoot = -1;
    if (plan.typeAt("") !== null) this.#orEnd(() => this.#guardRoot(plan.directoryAt("")));
    for (const dir of plan.directories("parents first")) {
      belowRoot++;
      if (this.#isLeftOut(dir.path)) continue;
      await this.#attempt([dir.path], () => this.#beginDirectory(dir));
    }
    this.#hasMadeAll = context.outcomes.counts.exported === belowRoot;
    for (const file of filesOf(context)) await this.#attempt(file.paths, () => this.#begin(file));
    await using writer = new RunWriter(to.staging, context.env.clock);
    for (const run of runsOf(schedule.reads("pack"))) {
      await (isSmall(run[0]) ? this.#addRun(run, writer) : this.#addPiece(run[0]));
    }
    await writer.finish();
    this.#orEnd(() => to.removeStaging());
    for (const dir of plan.directories("children first")) {
      if (dir.isUnfinished) await this.#attempt([dir.path], () => this.#finishDirectory(dir));
    }
    this.#orEnd(() => to.root.syncFilesystem());
  }

  #orEnd(work: () => void): void {
    try {
      work();
    } catch (e) {
      throw this.to.named(rethrowIfFatal(e));
    }
  }

  async #attempt(paths: readonly string[], work: () => void | Promise<void>): Promise<void> {
    await this.context.pause();
    try {
      await work();
    } catch (e) {
      this.#fail(paths, e);
    }
  }

  /** Reports the failure of one file. Throws instead if all other files would fail too. */
  #fail(paths: readonly string[], thrown: unknown): void {
    const e = rethrowIfFatal(thrown);
    if (e instanceof SpoolError || e instanceof SinkError) throw e;
    if ([ENOSPC, EDQUOT, EROFS].includes(e.errno)) throw this.to.named(e);
    this.context.outcomes.failed({ paths }, e);
  }

  #beginDirectory(dir: PlannedDirectory): void {
    const { to, context: { plan, outcomes } } = this, { path } = dir, name = nameOf(path);
    if (path === "") {
      this.#useExisting(dir, to.found, to.root);
      return this.#tellSurplus(path);
    }
    const parent = this.#parentOf(path);
    if (parent.makeDirectory(name, UNFINISHED_MODE)) {
      dropAcls(to.directoryAt(path));
      // Check a new directory too, since filesystems such as exFAT ignore the mode.
      if (this.#wouldExpose(dir, true)) {
        return this.#parentOf(path).remove(name, { isDirectory: true });
      }
      outcomes.exportedDirectory();
      return plan.setDirectory(dir, null, true);
    }
    const stat = parent.stat(name);
    if (stat === null || !isDirectory(stat) || this.#isOfTwin(path)) {
      this.#refused.add(path);
      throw new FsError(EEXIST, NAME_TAKEN);
    }
    this.#useExisting(dir, stat, parent.entry(name));
    if (this.#wouldExpose(dir, false)) return;
    outcomes.present(1);
    this.#tellSurplus(path);
  }

  /** Reports the other names in an existing directory, if all of that directory is exported. */
  #tellSurplus(dir: string): void {
    const { paths, plan, outcomes } = this.context;
    if (!paths.some((top) => isWithin(dir, top))) return;
    const handle = this.to.directoryAt(dir);
    for (const name of handle.names()) {
      const path = join(dir, name);
      if (path === STAGING || path === LOST || plan.typeAt(path) !== null) continue;
      // The listing garbles a name that is not UTF-8.
      if (handle.stat(name) !== null) outcomes.surplus(path);
    }
  }

  /** Works like `exposureOf`, for the directory at `path`. */
  #exposureAt(path: string, source: Line): Rights | null {
    const { to } = this, { uid } = this.#stagingStat;
    if (source.every(isOpenToAll)) return null;
    const own = to.directoryAt(path).rights();
    if (exposureOf(source, [own], uid) === null) return null;
    const names = namesOf(path);
    // Leave out the unfinished ancestors, since they will be opened.
    const between = names.map((_, i) => to.directoryAt(names.slice(0, i).join("/")).rights())
      .filter((dir) => !isUnfinished(dir, this.#stagingStat));
    return exposureOf(source, [...this.above.destination, ...between, own], uid);
  }

  /** If the directory lets in too many people, reports that and leaves it out of the export. */
  #wouldExpose(dir: PlannedDirectory, isNew: boolean): boolean {
    const { path, item } = dir, { plan, outcomes } = this.context;
    const barrier = item && this.#exposureAt(path, [rightsOf(item.record)]);
    if (barrier === null) return false;
    this.#tooOpen.add(path);
    plan.setDirectory(dir, null, false);
    const message = isNew ? KEEPS_NO_MODES : exposureText(barrier, "exported");
    outcomes.tell({ kind: "differs", path, message });
    return true;
  }

  #isLeftOut(path: string): boolean {
    for (let dir = path; this.#tooOpen.size > 0 && (dir = parentOf(dir)) !== "";) {
      if (this.#tooOpen.has(dir)) return true;
    }
    return false;
  }

  /**
   * Closes the root as far as the volume's root and the directories above it were closed. Throws if
   * the root is too open, and no export has created it.
   */
  #guardRoot({ item }: PlannedDirectory): void {
    const { to, above, context: { plan, outcomes } } = this;
    const source = [...above.source, ...plan.rootLine];
    const tell = (text: string) => {
      const why = "the volume's root or a directory above it kept these files private";
      outcomes.tell({ kind: "note", path: "", message: `${why}, so it is closed too (${text})` });
    };
    if (to.isNew && item === null && this.#exposureAt("", source) !== null) {
      to.root.setMode(OWNER_ALL);
      tell(rightsText(to.root.rights()));
    }
    const barrier = this.#exposureAt("", source);
    if (barrier !== null) {
      throw new FsError(EACCES, to.isNew ? KEEPS_NO_MODES : exposureText(barrier, "exported"));
    }
    if (item === null || !isUnfinished(to.found, this.#stagingStat)) return;
    this.#narrowedRoot = narrowed(item.record, source, above.destination);
    if (this.#narrowedRoot !== item.record) tell(rightsText(rightsOf(this.#narrowedRoot)));
  }

  /**
   * Records an existing directory in the plan. The export later sets the directory's metadata, such
   * as its mode and times, only if an earlier export seems to have created the directory.
   */
  #useExisting(dir: PlannedDirectory, stat: Stat, inode: Inode): void {
    // A matching mtime shows that an earlier export finished the directory, perhaps with files
    // missing.
    const isExported = dir.item !== null && hasMtime(stat, dir.item.record);
    const isClosed = Deno.uid() !== 0 && (stat.mode & OWNER_ALL) !== OWNER_ALL;
    if (isExported && isClosed) inode.setMode(UNFINISHED_MODE);
    this.context.plan.setDirectory(dir, null, isExported || isUnfinished(stat, this.#stagingStat));
  }

  #finishDirectory({ path, item }: PlannedDirectory): void {
    const { outcomes } = this.context, dir = this.to.directoryAt(path);
    if (item === null) {
      if (path !== "") outcomes.common("note", path, "its owner is not known: it stays private");
      return dir.setMode(OWNER_ALL);
    }
    const record = path === "" && this.#narrowedRoot || item.record;
    if (!isUnfinished(dir.stat()!, this.#stagingStat)) {
      return dir.setTimes(timeOf(record.atime), timeOf(record.mtime));
    }
    dropAcls(dir);
    setFields(dir, record, path, outcomes);
  }

  #parentOf(path: string) {
    if (isWithin(path, STAGING)) throw new FsError(EEXIST, `the export itself needs ${STAGING}`);
    for (let dir = path; this.#refused.size > 0 && (dir = parentOf(dir)) !== "";) {
      if (this.#refused.has(dir)) throw new FsError(EEXIST, `something else has the name ${dir}`);
    }
    return this.to.directoryAt(parentOf(path));
  }

  /**
   * Whether the path resolves to an entry with another name, as on filesystems that ignore case or
   * Unicode normalization.
   */
  #isOfTwin(path: string): boolean {
    const dir = parentOf(path), parent = this.#parentOf(path), name = nameOf(path);
    const forms = new Set([
      name.normalize("NFC"),
      name.normalize("NFD"),
      name.replace(/[. ]+$/, ""),
    ]);
    const twin = [name.toUpperCase(), name.toLowerCase(), ...forms].find((one) =>
      one && one !== name
    );
    if (twin === undefined || parent.stat(twin) === null) return false;
    if (this.#listed?.dir !== dir) this.#listed = { dir, names: new Set(parent.names()) };
    const { names } = this.#listed;
    // It is no conflict if the directory lists this name, or another form of it that is not in the
    // plan. The filesystem may have changed the form when it stored the name.
    const isOwn = (form: string) =>
      names.has(form) && this.context.plan.typeAt(join(dir, form)) === null;
    return !names.has(name) && ![...forms].some(isOwn);
  }

  /**
   * Checks which of the file's names are taken. If the file exists under none of them, it is
   * created or scheduled under the names that are free.
   */
  async #begin(planned: PlannedFile): Promise<void> {
    const { outcomes, schedule } = this.context, { item } = planned;
    const free: string[] = [], same: string[] = [];
    for (const path of planned.paths) {
      if (this.#isLeftOut(path)) continue;
      try {
        const isFree = this.#hasMadeAll && parentOf(path) !== "";
        const stat = isFree ? null : this.#parentOf(path).stat(nameOf(path));
        const message = stat && this.#differenceAt(path, stat, item.record);
        if (message !== null) outcomes.tell({ kind: "differs", path, message });
        else (stat === null ? free : same).push(path);
      } catch (e) {
        this.#fail([path], e);
      }
    }
    const file = { item, paths: free };
    if (same.length > 0) return await this.#complete(file, same);
    if (free.length === 0) return;
    if (item.pieces!.length > 0) schedule.add(file);
    else await this.#makeWithoutData(file);
  }

  /** Says why the existing entry at `path` cannot stand for the archived file, or returns null. */
  #differenceAt(path: string, stat: Stat, record: InodeRecord): string | null {
    if (!isSame(stat, record) || this.#isOfTwin(path)) return NAME_TAKEN;
    // A filesystem that shows the private staging directory as open keeps no modes, so a new file
    // would get the same rights.
    if (record.target !== undefined || (this.#stagingStat.mode & 0o077) !== 0) return null;
    const found = this.#parentOf(path).rightsOf(nameOf(path), stat), archived = rightsOf(record);
    if (!isWider(found, archived, this.#stagingStat.uid)) return null;
    return `it lets in more people than the archived file (${rightsText(archived)}): ` +
      "remove it, or export into a new, empty directory";
  }

  /** Adds the missing names to a file that already exists under the names `same`. */
  async #complete(file: PlannedFile, same: readonly string[]): Promise<void> {
    const { to: { staging }, context: { outcomes, checksums } } = this, [path] = same;
    let linked: string[] = [];
    outcomes.present(same.length);
    if (file.paths.length > 0) {
      staging.remove(WITHOUT_DATA);
      this.#parentOf(path).link(nameOf(path), staging, WITHOUT_DATA);
      linked = this.#giveNames(WITHOUT_DATA, file.paths);
    }
    outcomes.exported({ ...file, paths: same }, linked.length, 0);
    if (checksums === null || !isFile(file.item.record)) return;
    await this.#attempt(same, async () => {
      const known = knownChecksum(file);
      using handle = known === null ? this.#parentOf(path).file(nameOf(path), "read") : null;
      await checksums.add([...same, ...linked], known ?? await this.#checksumOf(handle!));
    });
  }

  async #makeWithoutData(file: PlannedFile): Promise<void> {
    const { staging } = this.to, { record } = file.item, { mode, rdev = 0, target } = record;
    staging.remove(WITHOUT_DATA);
    if (isFile(record)) {
      using handle = staging.file(WITHOUT_DATA, "write");
      return await this.#finishFile(file, handle, WITHOUT_DATA);
    }
    if (target !== undefined) staging.makeSymlink(WITHOUT_DATA, target);
    else staging.makeSpecial(WITHOUT_DATA, mode & S_IFMT | 0o600, rdev);
    setFields(staging.entry(WITHOUT_DATA), record, file.paths[0], this.context.outcomes);
    const paths = this.#giveNames(WITHOUT_DATA, file.paths);
    if (paths.length > 0) this.context.outcomes.exported({ ...file, paths });
  }

  async #addRun(run: readonly ScheduledRead[], writer: RunWriter): Promise<void> {
    const { env, reader, outcomes, pause } = this.context;
    const fail = ({ whole }: ScheduledRead, e: unknown) => this.#fail(whole!.paths, e);
    await pause(run.length);
    const good = await reader.readRun(run, writer.data, fail);
    const files = good.map(({ file, whole, piece }) => (
      {
        name: `${file}`,
        path: whole!.paths[0],
        size: piece.length,
        fields: fieldsOf(whole!.item.record),
      }
    ));
    for (const { size } of files) env.monitor.done.restored.bytes += size;
    await writer.write(files, async ({ remarks, failures }) => {
      for (const remark of remarks) outcomes.common(...remark);
      for (const [i, read] of good.entries()) {
        const failure = failures.get(i), { name } = files[i];
        if (failure === undefined) await this.#publish(read.whole!, name, read.piece.sha256);
        else {
          fail(read, new FsError(failure.errno, failure.message));
          this.to.staging.remove(name);
        }
      }
    });
  }

  async #addPiece(read: ScheduledRead): Promise<void> {
    const { to: { staging }, context: { env, schedule, reader, pause } } = this,
      name = `${read.file}`;
    const unread = schedule.unread(read);
    await pause();
    // If the file has already failed, still check this piece. The check can order a thaw, so that
    // all of the file's packs thaw at the same time.
    if (unread === null) {
      return await reader.requireAtHand(read).catch((e) => void rethrowIfFatal(e));
    }
    try {
      using handle = staging.file(name, "write");
      await reader.read(read, async ({ ranges, data }) => {
        const place = placerOf(read.piece, ranges);
        for await (const bytes of data) {
          for (const [part, offset] of place(bytes)) handle.write(part, offset);
          env.monitor.done.restored.bytes += bytes.length;
        }
      });
      if (unread > 1) {
        handle.close();
        return schedule.setUnread(read, unread - 1);
      }
      await this.#finishFile(schedule.fileOf(read), handle, name);
    } catch (e) {
      schedule.setUnread(read, null);
      this.#fail(schedule.fileOf(read).paths, e);
      staging.remove(name);
    }
  }

  async #finishFile(file: PlannedFile, handle: FileHandle, name: string): Promise<void> {
    const { outcomes, checksums } = this.context, { record, pieces } = file.item;
    if (pieces!.at(-1)?.map !== undefined) handle.setSize(record.size);
    const checksum = checksums && (knownChecksum(file) ?? await this.#checksumOf(handle));
    setFields(handle, record, file.paths[0], outcomes);
    handle.close();
    await this.#publish(file, name, checksum);
  }

  async #publish(file: PlannedFile, name: string, checksum: string | null): Promise<void> {
    const { outcomes, checksums } = this.context, paths = this.#giveNames(name, file.paths);
    if (paths.length > 0) outcomes.exported({ ...file, paths });
    await checksums?.add(paths, checksum!);
  }

  /** Moves an inode from the staging directory to its paths. Returns the paths that succeeded. */
  #giveNames(name: string, paths: readonly string[]): string[] {
    const { staging } = this.to;
    return paths.filter((path, i) => {
      const isLast = i === paths.length - 1;
      try {
        staging[isLast ? "move" : "link"](name, this.#parentOf(path), nameOf(path));
        return true;
      } catch (e) {
        this.#fail([path], e);
        if (isLast) staging.remove(name);
        return false;
      }
    });
  }

  /** Computes a file's SHA-256 by reading it back, since its pieces were written in any order. */
  async #checksumOf(handle: FileHandle): Promise<string> {
    const hash = createHash("sha256"), buffer = this.#buffer;
    for (let at = 0, count; (count = handle.read(buffer, at)) > 0; at += count) {
      hash.update(buffer.subarray(0, count));
      await this.context.pause();
    }
    return hash.digest("hex");
  }
}
