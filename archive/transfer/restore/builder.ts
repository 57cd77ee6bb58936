/**
 * Carries out a restore plan: compares it with the volume, and creates what is missing, depth
 * first. It works in *runs*, in which the files of neighbouring directories are created together.
 * At the end of a run, each complete directory gets its final fields, which give its users access
 * to it.
 *
 * Invariants:
 * - No existing inode is changed, unless a restore has left it unfinished or outdated (newer.ts).
 *   The exceptions are that a file can get a missing name, a stamp or a note of damage, and that
 *   the root of a new volume gets the archive's fields.
 * - A directory that an earlier restore of the same recovery (recovery.ts) created is found by its
 *   inode number, even if users have moved it.
 * - Each step uses one name in a directory that is known by its inode, so no step follows a
 *   symbolic link.
 * - No file goes into a directory that lets in more people than the archived one did, unless users
 *   have opened that directory since an earlier restore of the same recovery.
 * - Nothing is added below a directory once this restore has finished it.
 */

import { ROOT_INO } from "../../../format/constants.ts";
import { EACCES, EEXIST, ENOTDIR } from "../../../format/errno.ts";
import { FsError } from "../../../fs/io/errors.ts";
import type { InodeInfo, WholeInode } from "../../../fs/live/volume.ts";
import type { InodeRecord } from "../../stored/catalog/record.ts";
import type { ArchiveEnv } from "../../base/env.ts";
import { rethrowIfFatal } from "../../base/errors.ts";
import { exposureText } from "../../stored/state/exposure.ts";
import {
  describeOne,
  describePresent,
  isDirectory,
  isUnlinked,
} from "../../stored/state/inodes.ts";
import { rightsOf } from "../../stored/state/rights.ts";
import {
  DELETED,
  type ExistingInode,
  linkOf,
  RestoreContext,
  type RestoreLocation,
  type RestoreSetup,
} from "./context.ts";
import { FileBuilder, type PlacedFile } from "./file_builder.ts";
import { UNFINISHED } from "../../stored/index/inodes.ts";
import { DRY_RUN_INO, newDirectory } from "../inode_builder/new_inodes.ts";
import { isWithin, nameOf, namesOf, parentOf } from "../history/paths.ts";
import type { FileOfEra, PlannedDirectory, RestorePlan } from "../restore_plan/plan.ts";
import { closeUntilFinished, differenceOf, exposureIn } from "../inode_builder/taken_names.ts";

/**
 * The inode number of a newly created directory, or else the inode that already has its name, an
 * error, or `unreachable`.
 */
type Ensured = number | Exclude<ExistingInode, null>;

interface PlacedDirectory extends RestoreLocation {
  readonly dir: PlannedDirectory;
  readonly record: InodeRecord | null;
}

/** A run ends once it has at least this many files and directories. */
const RUN_PATHS = 512;
/** How many upcoming paths of the plan are searched for directories to create in advance. */
const PATHS_AHEAD = 2048;

const positionIn = ({ ino, isNew }: PlannedDirectory, path: string): RestoreLocation => (
  { path, parent: ino, isInNewDirectory: isNew }
);
const ownerOf = ({ item }: PlannedDirectory) => item?.record.uid;

export class Builder {
  /** True if a directory was left out with all its contents, because its name was already taken. */
  hasSkippedTree = false;
  readonly #context: RestoreContext;
  readonly #files: FileBuilder;
  readonly #plan: RestorePlan;
  /** The files to create in the current run, and the directories to finish, children first. */
  #run = { files: [] as PlacedFile[], completed: [] as PlannedDirectory[] };

  constructor(private readonly env: ArchiveEnv, private readonly setup: RestoreSetup) {
    this.#context = new RestoreContext(env, setup);
    this.#files = new FileBuilder(this.#context, (path) => this.#privateDirectory(path));
    this.#plan = setup.plan;
  }

  get counts(): RestoreContext["counts"] {
    return this.#context.counts;
  }

  get settled(): number {
    return this.#context.settled;
  }

  /**
   * Restores one share of the plan (shares.ts). The paths in `first` are restored before the
   * others, and must be in the plan.
   */
  async run(share: number, first: readonly string[]): Promise<void> {
    const plan = this.#plan;
    if (plan.typeAt("") === null) return;
    if (!plan.directoryAt("").isTaken) await this.#root(plan.directoryAt(""));
    for (const path of [...first, ""]) {
      if (plan.typeAt(path) === "other") await this.#add(plan.takeFileAt(path, share), null);
      else if (plan.beginTree(plan.directoryAt(path), share)) {
        await this.#tree(await this.#reach(path), path, share);
      }
      await this.#endRun(share);
    }
  }

  /** Restores the contents of `dir` recursively. `top` is the path at which the recursion began. */
  async #tree(dir: PlannedDirectory, top: string, share: number): Promise<void> {
    const plan = this.#plan;
    for (const files of plan.takeFilesIn(dir, share)) {
      await this.#add(files, dir);
      if (this.#isRunFull) await this.#endRun(share);
    }
    for (const batch of plan.directoriesIn(dir, share)) {
      const due = batch.filter(({ isTaken }) => !isTaken);
      if (due.length > 0) {
        await this.#directories(due);
        await this.#directories(plan.directoriesAfter(due[0], PATHS_AHEAD, top, share));
      }
      for (const below of batch) {
        if (!plan.beginTree(below, share)) continue;
        await this.#tree(below.isTaken ? below : plan.directoryAt(below.path), top, share);
        // End the run when the owner changes, so that one user's tree does not wait for the next
        // user's files.
        if (this.#isRunFull || ownerOf(below) !== ownerOf(dir)) await this.#endRun(share);
      }
    }
    this.#run.completed.push(dir);
  }

  /**
   * Adds files to the current run. `dir` is the directory being walked, if any. If a file has a
   * name in another directory, that directory is created as needed.
   */
  async #add(files: readonly FileOfEra[], dir: PlannedDirectory | null): Promise<void> {
    for (const { era, item, paths } of files) {
      const locations: RestoreLocation[] = [];
      for (const path of paths) {
        const above = parentOf(path);
        locations.push(positionIn(above === dir?.path ? dir : await this.#reach(above), path));
      }
      this.#run.files.push({ era, item, locations });
    }
  }

  get #isRunFull(): boolean {
    return this.#run.files.length + this.#run.completed.length >= RUN_PATHS;
  }

  /**
   * Creates the run's files, and finishes its complete directories. The journal is written between
   * the two steps, because users can delete files as soon as a directory is finished.
   */
  async #endRun(share: number): Promise<void> {
    const { files, completed } = this.#run, { journal } = this.setup;
    this.#run = { files: [], completed: [] };
    await this.#files.build(files);
    await journal?.flush();
    await this.#finish(completed.filter((dir) => dir.isUnfinished && dir.share === share));
    await journal?.flush();
  }

  async #finish(dirs: readonly PlannedDirectory[]): Promise<void> {
    const context = this.#context, { stagingDir, isNewVolume } = this.setup;
    if (stagingDir === null) return;
    const filled = dirs.map(({ ino, item, path }) => ({
      ino: ino!,
      record: item!.record,
      onRefusal: (why: string) => context.tell("failed", path, why),
    }));
    const failures = await stagingDir.finishDirectories(filled, isNewVolume);
    for (const { era, path, ino, item } of dirs) {
      if (failures.has(ino!)) context.fail(path, failures.get(ino!));
      else if (path === "") context.note(era, "", ino!, item);
    }
  }

  /** Returns the planned directory at `path`, after creating it and its ancestors if needed. */
  async #reach(path: string): Promise<PlannedDirectory> {
    const way: PlannedDirectory[] = [];
    let dir = this.#plan.directoryAt(path);
    for (; !dir.isTaken; dir = this.#plan.directoryAt(parentOf(dir.path))) way.push(dir);
    if (way.length === 0) return dir;
    await this.#directories(way);
    return this.#plan.directoryAt(path);
  }

  async #root(root: PlannedDirectory): Promise<void> {
    const { to } = this.setup, names = namesOf(to);
    let ino = ROOT_INO,
      isUnfinished = this.setup.isNewVolume &&
        !this.setup.journal?.entriesOf(root.era, "").length;
    for (const [i, path] of names.entries()) {
      const record = i === names.length - 1 ? root.item?.record ?? null : null;
      const [found] = await this.#ensure([{ parent: ino, path, record }]);
      if (found instanceof FsError) throw found;
      if (typeof found !== "number" && (found === "unreachable" || !isDirectory(found))) {
        throw new FsError(ENOTDIR, `${to}: not a directory`);
      }
      isUnfinished = typeof found === "number" || found.xattrs.has(UNFINISHED);
      ino = typeof found === "number" ? found : found.ino;
    }
    isUnfinished &&= root.item !== null;
    if (ino !== DRY_RUN_INO) await this.#guardRoot(root, ino, isUnfinished);
    this.#plan.setDirectory(root, ino, isUnfinished);
  }

  /** Throws if the directory that stands for the archive's root would expose its files. */
  async #guardRoot({ era, item }: PlannedDirectory, ino: number, isUnfinished: boolean) {
    const { env: { volume }, setup: { to, journal, stagingDir } } = this;
    const info = await describeOne(volume, ino);
    if (isUnfinished) return await this.#closeUntilFinished(info, item!.record);
    // A dry run of a recovery cannot tell whether the root is to get the archive's fields.
    if (journal !== null && stagingDir === null) return;
    // A root without an item has no rights to compare with the journal.
    if (item === null ? journal?.entriesOf(era, "").length : journal?.hadRights(era, "", item)) {
      return;
    }
    const barrier = await exposureIn(volume, info, this.#plan.rootLine);
    if (barrier === null) return;
    throw new FsError(EACCES, `${to || "the volume's root"}: ${exposureText(barrier, "restored")}`);
  }

  async #closeUntilFinished(info: InodeInfo, record: InodeRecord): Promise<void> {
    if (this.setup.stagingDir !== null) await closeUntilFinished(this.env.volume, info, record);
  }

  /**
   * Returns the inode of a directory outside the plan. Missing directories are created, private to
   * root.
   */
  async #privateDirectory(path: string): Promise<number> {
    let parent = ROOT_INO;
    for (const name of namesOf(path)) {
      const [found] = await this.#ensure([{ parent, path: name, record: null }]);
      if (found instanceof FsError) throw found;
      if (typeof found === "number") parent = found;
      else if (found !== "unreachable" && isDirectory(found) && found.uid === 0) parent = found.ino;
      else throw new FsError(ENOTDIR, `${path} is not a directory of root's: move it aside`);
    }
    return parent;
  }

  /**
   * Looks the directory up in the journal, and records the result in the plan. Returns true if an
   * earlier restore created or found the directory, or if users have deleted its parent since.
   * Otherwise, and below a directory that was left out, it does nothing and returns false.
   */
  async #takeFromJournal(dir: PlannedDirectory, parent: number | null): Promise<boolean> {
    if (parent === null) return false;
    // Look under era 0 too. The journal uses era 0 for a directory that was planned only as the
    // ancestor of another path.
    const inos = [dir.era, 0].flatMap((era) => this.setup.journal?.entriesOf(era, dir.path) ?? [])
      .filter(({ contents }) => contents === "").map(({ ino }) => ino);
    if (inos.length === 0 && parent !== DELETED) return false;
    const info = (await describePresent(this.env.volume, inos)).find((one) => !isUnlinked(one));
    const isUnfinished = dir.item !== null && info?.xattrs.has(UNFINISHED) === true;
    this.#context.forgo(dir.item);
    // The old volume may have closed the directory since the earlier restore.
    const isChecked = dir.item === null ||
      this.setup.journal!.hadRights(dir.era, dir.path, dir.item);
    if (info !== undefined && !isChecked && !await this.#keepsPrivate(dir, info)) return true;
    this.#plan.setDirectory(dir, info?.ino ?? DELETED, isUnfinished);
    if (info === undefined) this.#context.tellGone({ parent, path: dir.path });
    const isInPlace = info?.links[0].parent === parent && info.links[0].name === nameOf(dir.path);
    const difference = info && dir.item && !isUnfinished && differenceOf(info, dir.item.record);
    if (difference) this.#context.tell("note", dir.path, `exists with ${difference}`);
    this.counts[isInPlace ? "present" : "changedSince"]++;
    return true;
  }

  /**
   * Finds or creates the directories, one depth at a time. A directory is skipped if its parent has
   * not been found or created yet.
   */
  async #directories(all: readonly PlannedDirectory[]): Promise<void> {
    const levels = Map.groupBy(all, ({ path }) => namesOf(path).length);
    for (const [, level] of [...levels].sort((a, b) => a[0] - b[0])) {
      const placed: PlacedDirectory[] = [];
      for (const [above, dirs] of Map.groupBy(level, ({ path }) => parentOf(path))) {
        const parent = this.#plan.directoryAt(above);
        for (const dir of parent.isTaken ? dirs : []) {
          if (await this.#takeFromJournal(dir, parent.ino)) continue;
          placed.push({ dir, record: dir.item?.record ?? null, ...positionIn(parent, dir.path) });
        }
      }
      await this.#take(placed);
    }
  }

  async #take(placed: readonly PlacedDirectory[]): Promise<void> {
    const context = this.#context, ensured = await this.#ensure(placed);
    for (const [i, { dir }] of placed.entries()) {
      const found = ensured[i], { path, item } = dir;
      if (typeof found === "number") {
        this.#plan.setDirectory(dir, found, item !== null, true);
        if (item === null) {
          context.tell("note", path, "its owner is not known: only root can enter it");
        }
        context.note(dir.era, path, found, item);
        context.countRestored(path, 0);
        continue;
      }
      context.forgo(item);
      this.#plan.setDirectory(dir, null, false);
      if (found instanceof FsError) context.fail(path, found);
      else if (found !== "unreachable") await this.#useExisting(dir, found);
    }
  }

  #skipTree(dir: PlannedDirectory, why: string): void {
    this.hasSkippedTree = true;
    this.#plan.setDirectory(dir, null, false);
    this.#context.tell("differs", dir.path, why);
  }

  /**
   * Whether the existing directory may get the files of `dir`. An unfinished one is closed for
   * them. If another one is too open, its tree is left out.
   */
  async #keepsPrivate(dir: PlannedDirectory, info: InodeInfo): Promise<boolean> {
    if (dir.item === null) return true;
    if (info.xattrs.has(UNFINISHED)) {
      await this.#closeUntilFinished(info, dir.item.record);
      return true;
    }
    const barrier = await exposureIn(this.env.volume, info, [rightsOf(dir.item.record)]);
    if (barrier !== null) this.#skipTree(dir, exposureText(barrier, "restored"));
    return barrier === null;
  }

  async #useExisting(dir: PlannedDirectory, info: InodeInfo): Promise<void> {
    const context = this.#context, { path, item } = dir;
    if (!isDirectory(info)) {
      const why = "exists with another type, so nothing below it was restored: move it aside";
      return this.#skipTree(dir, why);
    }
    if (!await this.#keepsPrivate(dir, info)) return;
    const isUnfinished = item !== null && info.xattrs.has(UNFINISHED);
    const difference = item === null || isUnfinished ? null : differenceOf(info, item.record);
    if (difference !== null) context.tell("note", path, `exists with ${difference}`);
    this.#plan.setDirectory(dir, info.ino, isUnfinished);
    context.note(dir.era, path, info.ino, item);
    if (this.setup.paths.some((asked) => isWithin(path, asked))) this.counts.present++;
  }

  /** Creates the directories whose names are free. */
  async #ensure(
    wanted: readonly (RestoreLocation & { record: InodeRecord | null })[],
  ): Promise<Ensured[]> {
    const presumedFree = new Set(wanted.filter(({ isInNewDirectory }) => isInNewDirectory));
    const found = await this.#context.find(wanted, presumedFree), now = this.env.clock.now();
    const inodes = wanted.filter((_, i) => found[i] === null)
      .map((location) => newDirectory(linkOf(location), location.record, now));
    const made = (await this.#make(inodes)).values(), ensured: Ensured[] = [];
    for (const [i, location] of wanted.entries()) {
      const one = found[i] ?? made.next().value!;
      // Another node may have created the directory since it was looked up.
      const isTaken = one instanceof FsError && one.errno === EEXIST;
      ensured.push(isTaken ? (await this.#context.find([location]))[0] ?? one : one);
    }
    return ensured;
  }

  /**
   * Creates directories. The callback for refused attributes does nothing, because a directory gets
   * its archived attributes only when it is finished.
   */
  async #make(inodes: readonly WholeInode[]): Promise<(number | FsError)[]> {
    const { stagingDir } = this.setup, made: (number | FsError)[] = [];
    if (stagingDir === null) return inodes.map(() => DRY_RUN_INO);
    for (const [i, result] of (await this.env.volume.make(inodes)).entries()) {
      if (result === null) await this.#context.pause();
      made.push(result ?? await stagingDir.makeInSteps(inodes[i], () => {}).catch(rethrowIfFatal));
    }
    return made;
  }
}
