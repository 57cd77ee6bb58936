/**
 * Decides what to restore at a path, and adds that to the plan. It uses the newest era that has the
 * path. If that era's volume had not restored all files of the earlier eras, the missing files are
 * taken from those eras (docs/spec/archive-format.md).
 */

import { ROOT_INO } from "../../../format/constants.ts";
import { InodeSet } from "../../stored/catalog/inode_set.ts";
import { type InodeRecord, timeOf } from "../../stored/catalog/record.ts";
import { isUnfinished } from "../../stored/index/inodes.ts";
import { MAX_OPEN_MS } from "../../stored/index/loose_entries.ts";
import { isInHome } from "../../stored/state/home.ts";
import { isDirectory, isFile, millisecondsOf } from "../../stored/state/inodes.ts";
import { leftAtForks } from "../history/branches.ts";
import type { History, Point } from "../history/history.ts";
import type { Inventory, Item } from "../history/inventory.ts";
import {
  haveSameContents,
  type LateHistories,
  type LateHistory,
  wasNeverSeen,
} from "../history/late_history.ts";
import type { PackedVersion } from "../history/packed_files.ts";
import { isWithin, join, nameOf, parentOf } from "../history/paths.ts";
import type { RestorePlan } from "./plan.ts";
import { versionBefore } from "../history/predecessors.ts";
import type { TellRestoreEvent } from "../history/results.ts";
import { isCreatedAfter, isRecordedBy } from "../history/since_point.ts";
import { latestUpTo } from "../history/timeline.ts";

export const LOST = "lost+found";

export interface OwnEras {
  /**
   * The eras that this volume wrote itself. The files that the volume had in these eras are left
   * out, because each is still in the volume or was deleted by a user.
   */
  readonly own: ReadonlySet<number>;
  /**
   * The eras in `own` in which packs were written that this volume has no record of. The files in
   * these packs are added to the plan.
   */
  readonly forked: ReadonlySet<number>;
}

export interface PlanOptions {
  readonly inventory: Inventory;
  readonly plan: RestorePlan;
  readonly late: LateHistories;
  readonly ownEras?: OwnEras | undefined;
  readonly at: number | undefined;
  readonly tell: TellRestoreEvent;
  /** Called between small steps, so that planning can yield to the event loop. */
  readonly pause: () => void | Promise<void>;
}

/** Adds a path and everything below it to the plan. Returns the restore points that were used. */
export async function planPath(options: PlanOptions, path: string): Promise<Point[]> {
  const { inventory: { packs, packed }, plan } = options, used = await planEras(options, path);
  if (plan.typeAt(path) !== null || packs.hasAll) return used;
  // The path may be in a pack that the volume does not know, so list all packs and try again.
  await packed.loadSince(Infinity);
  return await planEras(options, path);
}

/**
 * Works like `planPath`, but restores the inode `ino` of `point` to `path`, even if the inode had
 * another path at that point.
 */
export async function planInode(options: PlanOptions, path: string, point: Point, ino: number) {
  await new EraPlanner(options, point.era, point, path, { ino }).run();
  return [point];
}

async function planEras(options: PlanOptions, path: string): Promise<Point[]> {
  const { inventory, plan, at } = options, used: Point[] = [];
  // Read the list of eras anew at each step, because loading manifests can add eras to it.
  const before = (era: number) => inventory.eras.find((other) => other < era);
  const { history } = inventory;
  let era = before(Infinity);
  for (; era !== undefined; era = before(era)) {
    const point = at === undefined
      ? lastWith(history, era, path) ?? history.points.eras.get(era)?.last
      : latestUpTo(history.points.ofEra(era), at);
    await new EraPlanner(options, era, point, path).run();
    if (point === undefined) continue;
    used.push(point);
    const type = plan.typeAt(path);
    if (
      type === "other" && !plan.isProvisional(path) ||
      !point.partial && (type !== null || at !== undefined)
    ) break;
  }
  let isPartial = used.at(-1)?.partial === true;
  while (at === undefined && era !== undefined && (era = before(era)) !== undefined) {
    const late = options.late.of(era), point = history.points.eras.get(era)?.last;
    if (isPartial && late === null) {
      await new EraPlanner(options, era, point, path, { isOnlyCompared: true }).run();
    }
    isPartial &&= point?.partial ?? true;
    if (late === null) continue;
    await new EraPlanner(options, era, point, path, { late }).run();
    if (late.hasPoints) used.push(point!);
  }
  return used;
}

/**
 * Returns the era's last restore point in which some inode had the path. Suppose that a directory
 * above the path got its name by a rename. A file in it then counts as having had the path if the
 * file was deleted between the same two points as the rename. A file that was deleted earlier is
 * used only if there is no other candidate.
 */
function lastWith(history: History, era: number, path: string): Point | undefined {
  const points = history.points.eras.get(era);
  if (points === undefined || path === "") return undefined;
  const holders = history.holders(era, path, { followsRenames: true });
  const real = holders.filter(({ renamedAt, until }) => (renamedAt ?? until) === until);
  const until = (real.length > 0 ? real : holders).reduce((n, h) => Math.max(n, h.until), 0);
  if (until <= points.first.nr) return undefined;
  return history.points.at(Math.min(until - 1, points.last.nr));
}

export const lostPathOf = (path: string, { record }: Item): string =>
  `${LOST}/#${record.ino}/${nameOf(path)}`;

interface Choice {
  /** The inode to plan at the path, instead of the inode that had the path at the point. */
  readonly ino?: number;
  /**
   * If set, a later era has already been planned, and only the files that the later volumes never
   * saw are added (late_history.ts).
   */
  readonly late?: LateHistory;
  /**
   * True if a later era has already been planned. A file of this era is then added only if the
   * later era has another file at its path, and never saw this file's contents.
   */
  readonly isOnlyCompared?: boolean;
}

class EraPlanner {
  readonly #history: History;
  readonly #seen = new InodeSet();
  readonly #mayHaveLater: boolean;
  #knownForkedAt: number | undefined;

  constructor(
    private readonly options: PlanOptions,
    private readonly era: number,
    private readonly point: Point | undefined,
    private readonly path: string,
    private readonly choice: Choice = {},
  ) {
    this.#history = options.inventory.history;
    this.#mayHaveLater = options.at === undefined && point !== undefined &&
      this.#history.points.at(point.nr + 1)?.era === era;
  }

  /**
   * The time of the era's last fork, or 0 if it has none. Finding it reads all the era's points.
   */
  get #forkedAt(): number {
    const { points } = this.#history;
    return this.#knownForkedAt ??= points.ofEra(this.era).filter(({ isFork }) => isFork)
      .reduce((latest, { nr, time }) => Math.max(latest, time, points.at(nr - 1)!.time), 0);
  }

  get #isOwn(): boolean {
    return this.options.ownEras?.own.has(this.era) === true;
  }

  async run(): Promise<void> {
    const { point, path, choice: { ino } } = this, { plan, at, tell } = this.options;
    if (this.#isOwn) {
      plan.add("", 0, null, true);
      if (!this.options.ownEras!.forked.has(this.era)) return;
    }
    const named = ino === undefined ? null : this.#history.recordAt(point!, ino);
    const found = named === null ? this.#find(path) : { record: named, isFormer: false };
    const top = found?.record ?? null;
    await this.#loadManifests();
    // Add the files from manifests first, since they are newer than the restore point. If no point
    // has the path and `at` is not set, accept every file that was ever copied under that path.
    const isAll = (found?.isFormer ?? true) && path !== "" && at === undefined;
    await this.#addPacked((version) => isAll || this.#isNew(version) && !this.#isRecorded(version));
    if (point === undefined) return;
    if (path === "") {
      if (!this.#isOwn) plan.add("", this.era, top && { record: top, pieces: [] }, point.partial);
      await this.#addBelow(point, ROOT_INO, "");
      if (at === undefined && this.#forkedAt > 0) await this.#addAbandoned(point);
      return await this.#addOrphans(point);
    }
    if (found?.isFormer && plan.typeAt(path) === null) {
      tell({ kind: "note", path, message: `it was ${this.#history.pathOf(point, top!)} then` });
    }
    if (top !== null && this.#mayHaveLater) this.#tellIfMoved(top);
    if (top !== null) await this.#addTree(point, top, path);
    if (plan.typeAt(path) !== null) this.#addAbove(path);
  }

  #addAbove(path: string): void {
    const { plan } = this.options;
    for (let dir = parentOf(path); dir !== ""; dir = parentOf(dir)) {
      const record = this.#find(dir)?.record ??
        this.#history.observations(this.era, dir).at(-1)?.record;
      if (record && isDirectory(record)) plan.add(dir, this.era, { record, pieces: [] }, false);
    }
    const root = this.#find("")?.record;
    if (root && this.path !== "") plan.addRootAbove(this.era, root);
  }

  /**
   * Adds a note if the inode that last had the path was moved rather than deleted. The user may be
   * looking for another file, which had the path only between two restore points.
   */
  #tellIfMoved({ ino }: InodeRecord): void {
    const history = this.#history, newest = history.points.eras.get(this.era)!.last;
    const record = history.recordAt(newest, ino);
    if (record === null) return;
    const message = `what had this path last was not deleted: it is ${
      history.pathOf(newest, record)
    }`;
    this.options.tell({ kind: "note", path: this.path, message });
  }

  #find(path: string): ReturnType<History["recordOfPath"]> {
    const found = this.point === undefined ? null : this.#history.recordOfPath(this.point, path);
    return found !== null && (path !== "" || isDirectory(found.record)) ? found : null;
  }

  /**
   * Loads the manifests that may list files which the restore point lacks. Few are needed unless
   * the point is damaged. The index already has the manifest entries of versions that no point
   * records, and the points' stamps describe all other versions.
   */
  async #loadManifests(): Promise<void> {
    const { point } = this, { inventory, at } = this.options;
    if (point?.damage) return await inventory.packed.loadSince(0);
    if (at === undefined) return;
    // Load the packs that the next two restore points first record. Any pack that was written
    // before `at` is recorded by then.
    await inventory.loadPacksOf(this.#history.points.ofEra(this.era, point?.nr).take(2));
  }

  /** Whether a version from a manifest may replace the older version that the restore point has. */
  readonly #accepts = ({ time }: PackedVersion): boolean => {
    const { at } = this.options;
    return at === undefined || time <= at && time > (this.point?.time ?? 0);
  };

  #isNew(version: PackedVersion): boolean {
    return isCreatedAfter(this.options.inventory, this.point, version, this.options.at);
  }

  /**
   * Adds the files that the point lacks although nobody deleted them, because a target did not
   * notice a rollback of the volume (branches.ts). Either the other branch has recorded them, or
   * they are only in packs that no point records. They are added only at paths that are free.
   */
  async #addAbandoned(point: Point): Promise<void> {
    const planners = new Map<number, EraPlanner>();
    for (const { record, point: last } of leftAtForks(this.#history, this.era)) {
      await this.options.pause();
      const { ino, crtime } = record;
      if (`${this.#history.recordAt(point, ino)?.crtime}` === `${crtime}`) {
        if (this.#seen.has(ino)) continue;
        // The point still has the inode, but has lost a directory above it.
        this.#seen.add(ino);
      }
      if (!planners.has(last.nr)) {
        planners.set(last.nr, new EraPlanner(this.options, this.era, last, "", this.choice));
      }
      await planners.get(last.nr)!.#addByLinks(last, record);
    }
    await this.#addPacked((version) =>
      version.time <= this.#forkedAt && !this.#isNew(version) && !this.#isRecorded(version) &&
      this.#isInNoPoint(version)
    );
  }

  /** Adds an inode under each of its names, without its children. */
  async #addByLinks(point: Point, record: InodeRecord): Promise<void> {
    for (const link of record.links) {
      const path = this.#history.pathOf(point, { ...record, links: [link] }), [parent, name] = link;
      const isReached = this.#history.recordOfPath(point, parentOf(path))?.record.ino === parent;
      await this.#add(record, isReached ? path : `${LOST}/#${parent}/${name}`, parent);
      if (isReached && !isInHome(path)) this.#addAbove(path);
    }
  }

  #isInNoPoint({ pieces }: PackedVersion): boolean {
    return pieces.every(({ pack }) => this.options.inventory.packs.get(pack).since === Infinity);
  }

  /**
   * Whether a rollback to a snapshot has undone `version`, which is higher than the version that
   * the point records. No target notices a rollback if no point was written since the snapshot. The
   * only sign is that later points lack the version. Two points must lack it, because a single
   * point can miss a recent commit. The second point must have begun after the version's pack was
   * closed.
   */
  #wasUndone(version: PackedVersion): boolean {
    const point = this.point!, before = this.#history.points.at(point.nr - 1)!, { time } = version;
    if (before.nr === point.nr || before.era !== this.era || point.damage !== null) return false;
    return time < before.time && time + MAX_OPEN_MS < point.time && this.#isInNoPoint(version) &&
      time > this.#forkedAt;
  }

  /**
   * Chooses the contents for a record of the point, and reports a later version that a rollback has
   * undone.
   */
  async #itemOf(record: InodeRecord, path: string): Promise<Item> {
    const { inventory, tell } = this.options, undone: number[] = [];
    const mayBeLater = !this.#livesOn(record);
    const item = await inventory.itemOf(this.era, record, (version) => {
      if (!mayBeLater || !this.#accepts(version)) return false;
      if (!this.#wasUndone(version)) return true;
      undone.push(version.time);
      return false;
    });
    if (undone.length > 0 && !this.#isOwn) {
      const at = new Date(Math.max(...undone)).toISOString();
      const message = `a rollback has undone a later version; \`--at ${at}\` gives that one`;
      tell({ kind: "note", path, message });
    }
    return item;
  }

  async #addPacked(isWanted: (version: PackedVersion) => boolean): Promise<void> {
    const { inventory: { packed }, pause } = this.options, { era } = this;
    for (const ino of packed.inodesWithin(era, this.path)) {
      // Skip the inode number in `choice.ino`. If a manifest has a later file with that number, it
      // is only what fsck recreated of the inode, and must not be restored in its place.
      if (ino === this.choice.ino) continue;
      await pause();
      await packed.loadInode(era, ino);
      for (const versions of packed.files(era, ino)) await this.#addPackedFile(versions, isWanted);
    }
  }

  async #addPackedFile(
    versions: readonly PackedVersion[],
    isWanted: (version: PackedVersion) => boolean,
  ): Promise<void> {
    const { inventory, at = Infinity } = this.options;
    const isOurs = (path: string) => isWithin(path, this.path);
    const version = versions.find((v) => v.time <= at && v.paths.some(isOurs));
    if (version === undefined || !isWanted(version)) return;
    const item = await inventory.itemOf(this.era, version.record, () => false);
    for (const path of version.paths.filter(isOurs)) {
      // Add a file with an incomplete copy as provisional, so that an earlier file of that name can
      // still replace it in the plan.
      this.#place(path, item, item.pieces === null || this.#isOfEraBefore(version, path));
    }
  }

  /**
   * Whether the previous era already recorded this state of the file, although it was copied in
   * this era. That happens if the volume came from a snapshot. The previous era may then have a
   * newer state, which should be restored instead.
   */
  #isOfEraBefore({ record }: PackedVersion, path: string): boolean {
    const before = this.#history.points.lastBefore(this.era);
    if (before === undefined || this.point?.partial === false) return false;
    const stateOf = ({ crtime, mtime, version }: InodeRecord) => `${crtime} ${mtime} ${version}`;
    const states = this.#history.recordsOf(before.era, record.ino).map(stateOf);
    // Also require that the inode had this path in the previous era. Otherwise it was moved here in
    // this era, and is newer than the previous era's file at the path.
    return states.includes(stateOf(record)) &&
      this.#history.holders(before.era, path).some(({ ino }) => ino === record.ino);
  }

  #isRecorded(version: PackedVersion): boolean {
    return isRecordedBy(this.#history, this.point, version);
  }

  async #addTree(point: Point, record: InodeRecord, path: string): Promise<void> {
    const dir = await this.#add(record, path);
    if (dir !== null) await this.#addBelow(point, record.ino, dir);
  }

  async #addBelow(point: Point, top: number, topPath: string): Promise<void> {
    this.#seen.add(top);
    const stack = [{ dir: topPath, ino: top, children: this.#history.children(point, top) }];
    while (stack.length > 0) {
      const { dir, ino, children } = stack.at(-1)!, next = children.next();
      if (next.done) {
        stack.pop();
        continue;
      }
      const [name, record] = next.value, below = await this.#add(record, join(dir, name), ino);
      if (below !== null) {
        stack.push({
          dir: below,
          ino: record.ino,
          children: this.#history.children(point, record.ino),
        });
      }
    }
  }

  /**
   * Adds one inode. Returns the path under which its children go, or null if it is not a directory
   * or is left out. `parent` is the directory in which the inode was found.
   */
  async #add(record: InodeRecord, path: string, parent?: number): Promise<string | null> {
    await this.options.pause();
    const isDir = isDirectory(record);
    if (isDir && this.#seen.has(record.ino)) return null;
    this.#seen.add(record.ino);
    if (isInHome(path)) return isDir ? path : null;
    const { inventory } = this.options;
    // Load the file's later copies. The file may have been changed and copied under this path, and
    // then renamed before the next point.
    if (this.#mayHaveLater && isFile(record)) {
      await inventory.loadCopiesOf(this.era, record.ino, BigInt(record.version));
    }
    const own = await this.#itemOf(record, path);
    const isProvisional = isUnfinished(record) || this.#isFromSnapshot(record);
    const before = own.pieces === null && !isProvisional
      ? await this.#versionBefore(own.record, path, parent)
      : null;
    const placed = this.#place(path, before ?? own, isProvisional);
    return isDir ? placed : null;
  }

  async #versionBefore(record: InodeRecord, path: string, dir?: number): Promise<Item | null> {
    const point = this.point!, name = nameOf(path);
    const parent = dir ?? this.#history.recordOfPath(point, parentOf(path))?.record.ino;
    if (!record.links.some((link) => link[0] === parent && link[1] === name)) return null;
    return await versionBefore(this.options.inventory, {
      point,
      record,
      parent: parent!,
      name,
      path,
    });
  }

  /**
   * Whether `choice.ino` is set and the record's inode still exists at the next restore point. If
   * so, its later versions must not be restored, because they may have been written after it lost
   * the name.
   */
  #livesOn({ ino }: InodeRecord): boolean {
    if (this.choice.ino === undefined || !this.#mayHaveLater) return false;
    return this.#history.recordAt(this.#history.points.at(this.point!.nr + 1)!, ino) !== null;
  }

  /**
   * Whether this era's volume is a snapshot of the previous era's volume, and the file has not
   * changed in this era. The previous era may then have a later state of the file.
   */
  #isFromSnapshot(record: InodeRecord): boolean {
    const { era, point } = this;
    if (!point?.partial || !isFile(record) || millisecondsOf(timeOf(record.ctime)) >= era) {
      return false;
    }
    return this.#history.points.lastBefore(era)?.volume === point.volume;
  }

  #place(path: string, item: Item, isProvisional: boolean): string | null {
    const { late } = this.choice, { unrecorded } = this.options.inventory.packed;
    if (this.#isOwn && !item.pieces?.some(({ pack }) => unrecorded.has(pack))) return path;
    if (late !== undefined) {
      if (late.has(item)) this.#placeLate(path, item, `on ${late.targets.join(" and ")}`);
      return path;
    }
    if (this.#isHidden(path, item)) this.#placeLate(path, item, "in the archive");
    if (this.choice.isOnlyCompared) return null;
    const { plan, tell } = this.options;
    const planned = isProvisional && isDirectory(item.record) ? null : item;
    if (plan.add(path, this.era, planned, isProvisional)) return path;
    const lost = lostPathOf(path, item);
    const isKept = this.path === "" && plan.add(lost, this.era, planned, isProvisional);
    const outcome = isKept ? `goes to ${lost}` : "is left out";
    tell({ kind: "note", path, message: `something newer has taken its place: it ${outcome}` });
    return isKept ? lost : null;
  }

  #isHidden(path: string, item: Item): boolean {
    const { inventory, plan, at } = this.options;
    if (at !== undefined || this.era >= (this.#history.points.newest?.era ?? 0)) return false;
    const later = plan.laterFileAt(path, this.era);
    return later !== null && !haveSameContents(later, item) &&
      wasNeverSeen(inventory, this.era, item, later);
  }

  /**
   * Adds an item that the later volumes never saw (late_history.ts). If the item is a file with a
   * copy, and its path is already planned with other contents, the item is reported. A restore of
   * everything then puts it in `lost+found`.
   */
  #placeLate(path: string, item: Item, where: string): void {
    const { plan, tell } = this.options, planned = plan.itemAt(path);
    if (plan.typeAt(path) === null && plan.add(path, this.era, item, false)) {
      return this.#addAbove(path);
    }
    if (isDirectory(item.record) || item.pieces === null) return;
    if (planned !== null && haveSameContents(planned, item)) return;
    const lost = lostPathOf(path, item),
      isKept = this.path === "" && plan.add(lost, this.era, item, false);
    const outcome = isKept
      ? `it goes to ${lost}`
      : "`scoutfs archive restore --all` brings it back";
    const what = `another version, which was never restored, is ${where}`;
    tell({ kind: "differs", path, message: `${what}: ${outcome}` });
  }

  /**
   * Adds the inodes that cannot be reached from the root. The top of each such tree goes below
   * `lost+found`, into a directory named after its parent's inode number.
   */
  async #addOrphans(point: Point): Promise<void> {
    for (const ino of this.#history.inodesAt(point)) {
      if (this.#seen.has(ino)) continue;
      const record = this.#history.recordAt(point, ino)!;
      // Skip the inode if all its parent directories were reached. Newer inodes then have all its
      // names, which means that it was deleted and no full scan has noticed that yet.
      if (record.links.every(([parent]) => this.#seen.has(parent))) continue;
      const top = this.#topAbove(point, record),
        [parent, name] = top.links[0] ?? [0, `#${top.ino}`];
      const path = `${LOST}/#${parent}/${name}`;
      this.options.tell({ kind: "note", path, message: "the catalog does not say where it was" });
      await this.#addTree(point, top, path);
    }
  }

  #topAbove(point: Point, record: InodeRecord): InodeRecord {
    for (const passed = new Set([record.ino]);; passed.add(record.ino)) {
      const parent = record.links[0]?.[0] ?? ROOT_INO;
      if (this.#seen.has(parent) || passed.has(parent)) return record;
      const above = this.#history.recordAt(point, parent);
      if (above === null || !isDirectory(above)) return record;
      record = above;
    }
  }
}
