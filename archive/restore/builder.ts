/**
 * Compares a plan with the volume and makes what is missing: directories from the top, then files,
 * then the directories' own fields from the bottom.
 *
 * Invariants:
 * - Nothing that is there is changed, unless a restore has left it unfinished.
 * - Each step takes one name in a directory that is known by its inode, so none follows a link.
 */

import { ROOT_INO } from "../../format/constants.ts";
import { EIO, ENOSPC, ENOTDIR, EROFS } from "../../format/errno.ts";
import { FsError } from "../../fs/io/errors.ts";
import type { InodeInfo, Link } from "../../fs/live/volume.ts";
import type { InodeRecord } from "../catalog/record.ts";
import type { ArchiveEnv } from "../base/env.ts";
import { SpoolError, survivable } from "../base/errors.ts";
import type { Piece } from "../pack/manifest.ts";
import { markingDamaged } from "../state/damage.ts";
import { changeAll, describeOne, isDirectory } from "../state/inodes.ts";
import { compareExisting, differenceOf } from "./existing.ts";
import { UNFINISHED } from "./history.ts";
import { inFlight } from "../base/in_flight.ts";
import type { Item } from "./inventory.ts";
import type { KnownPacks } from "./known_packs.ts";
import type { Pardon } from "./pardon.ts";
import { isWithin, join, nameOf, namesOf } from "./paths.ts";
import { bytesOf, type Place, type Plan, type PlannedDirectory, type PlannedFile } from "./plan.ts";
import type { Outcome, Tell } from "./results.ts";
import type { Workshop } from "./workshop.ts";

export interface Building {
  readonly plan: Plan;
  readonly packs: KnownPacks;
  /** Null in a dry run. */
  readonly workshop: Workshop | null;
  readonly pardon: Pardon | null;
  /** What was asked for. The plan also has the directories above. */
  readonly paths: readonly string[];
  readonly to: string;
  /** Whether the root gets the archive's fields although it exists. */
  readonly isNewVolume: boolean;
  readonly tell: Tell;
}

const IN_FLIGHT = 16;
/** The inode of what a dry run would have made. */
const IMAGINED = 0;

const linkOf = ({ parent, path }: Place): Link => ({ parent: parent!, name: nameOf(path) });
/** Whoever took the name of a private directory must not be handed its files. */
const wouldExpose = (info: InodeInfo, record: InodeRecord): boolean =>
  info.uid !== record.uid && info.uid !== 0 && (record.mode & 0o001) === 0;

export class Builder {
  readonly counts = { restored: 0, bytes: 0, present: 0, uncompared: 0 };
  /** Whether something else had the name of a directory, so that all below it was left out. */
  hasSkippedTree = false;

  constructor(private readonly env: ArchiveEnv, private readonly building: Building) {}

  async run(): Promise<void> {
    const { plan, workshop } = this.building;
    for (const root of plan.directories(0, false)) await this.#root(root);
    for (let depth = 1; depth <= plan.depth; depth++) {
      await this.#each(
        plan.directories(depth, false),
        (dir) => dir.path,
        (dir) => this.#directory(dir),
      );
    }
    await this.#each(plan.files(), (file) => file.places[0].path, (file) => this.#file(file));
    if (workshop === null) return;
    const finish = (dir: PlannedDirectory) => workshop.finishDirectory(dir.ino!, dir.item!.record);
    for (let depth = plan.depth; depth >= 0; depth--) {
      await this.#each(plan.directories(depth, true), (dir) => dir.path, finish);
    }
  }

  #each<T>(items: Iterable<T>, pathOf: (item: T) => string, work: (item: T) => Promise<void>) {
    return inFlight(IN_FLIGHT, items, async (item) => {
      this.env.signal.throwIfAborted();
      // Calls to the mount may block the event loop. A request to a target takes many of its turns,
      // and has a deadline.
      await this.env.clock.sleep(0);
      try {
        await work(item);
      } catch (e) {
        const { errno, message } = survivable(e);
        if (e instanceof SpoolError || errno === ENOSPC || errno === EROFS) throw e;
        this.#tell("failed", pathOf(item), message);
      }
    });
  }

  async #root({ item }: PlannedDirectory): Promise<void> {
    const { plan, workshop, to } = this.building, names = namesOf(to);
    let ino = ROOT_INO, isUnfinished = this.building.isNewVolume;
    for (const [i, name] of names.entries()) {
      const link = { parent: ino, name }, info = await this.#find(link);
      if (info !== null && !isDirectory(info)) throw new FsError(ENOTDIR, `${to}: not a directory`);
      isUnfinished = item !== null && i === names.length - 1 &&
        (info?.xattrs.has(UNFINISHED) ?? true);
      ino = info?.ino ?? await workshop?.makeDirectory(link, isUnfinished) ?? IMAGINED;
    }
    plan.setDirectory("", ino, isUnfinished && item !== null);
  }

  async #directory(dir: PlannedDirectory): Promise<void> {
    const { plan, workshop } = this.building, { path, item } = dir;
    if (dir.parent === null) return this.#forgo(item);
    const info = await this.#find(linkOf(dir));
    if (info === null) {
      const ino = await workshop?.makeDirectory(linkOf(dir), item !== null) ?? IMAGINED;
      plan.setDirectory(path, ino, item !== null);
      if (item === null) this.#tell("note", path, "its owner is not known: only root can enter it");
      return this.#count(path, 0);
    }
    this.#forgo(item);
    if (!isDirectory(info) || item !== null && wouldExpose(info, item.record)) {
      this.hasSkippedTree = true;
      const what = isDirectory(info) ? "another owner" : "another type";
      return this.#tell("differs", path, `exists with ${what}: nothing below it was restored`);
    }
    const isUnfinished = item !== null && info.xattrs.has(UNFINISHED);
    const difference = item === null || isUnfinished ? null : differenceOf(info, item.record);
    if (difference !== null) this.#tell("note", path, `exists with ${difference}`);
    plan.setDirectory(path, info.ino, isUnfinished);
    if (this.building.paths.some((asked) => isWithin(path, asked))) this.counts.present++;
  }

  async #file({ item, places }: PlannedFile): Promise<void> {
    const { workshop } = this.building, missing: Place[] = [];
    let same: InodeInfo | undefined;
    for (const place of places) {
      const info = place.parent === null ? undefined : await this.#find(linkOf(place));
      if (info === null && item.pieces !== null) {
        missing.push(place);
        continue;
      }
      this.#forgo(item);
      if (info === null) this.#tell("no-copy", place.path, "not restored: it has no copy");
      else if (info !== undefined && await this.#compare(place.path, info, item)) same ??= info;
    }
    let ino = same?.ino;
    if (ino === undefined && missing.length > 0) await this.#requirePacks(item.pieces!);
    for (const place of missing) {
      if (ino === undefined) ino = await workshop?.makeFile(linkOf(place), item) ?? IMAGINED;
      else if (workshop !== null) await this.env.volume.link(ino, linkOf(place));
      this.#count(place.path, bytesOf(item));
      this.#tellFlaws(place.path, item);
    }
    if (ino !== undefined && (same?.xattrs.has(UNFINISHED) ?? true)) {
      await workshop?.finishFile(ino, item.record);
    }
  }

  async #requirePacks(pieces: readonly Piece[]): Promise<void> {
    const { packs, pardon } = this.building,
      stranded = pieces.find((p) => packs.get(p.pack).isStranded);
    if (stranded === undefined) return await pardon?.require(pieces);
    const advice = "restore it when and where all targets can be read";
    throw new FsError(
      EIO,
      `pack ${stranded.pack} was repacked, and the new one cannot be read: ${advice}`,
    );
  }

  /** Whether the inode is the item, so that its other names can be links to it. */
  async #compare(path: string, info: InodeInfo, item: Item): Promise<boolean> {
    const likeness = await compareExisting(this.env.volume, this.building.packs, info, item);
    if (likeness.is === "different") {
      this.#tell("differs", path, likeness.why);
      if (likeness.isDamaged && this.building.workshop !== null) {
        await changeAll(this.env.volume, [markingDamaged(info)]);
      }
    } else if (likeness.is === "uncompared") {
      this.counts.uncompared++;
      this.#tell("note", path, `exists, and was not compared: ${likeness.why}`);
    } else {
      this.counts.present++;
      if (item.wanted || info.offlineBlocks > 0) this.#tellFlaws(path, item);
    }
    return likeness.is !== "different";
  }

  #tellFlaws(path: string, { wanted, pieces }: Item): void {
    const { packs } = this.building;
    const lost = packs.isListComplete &&
      pieces?.find(({ pack }) => packs.get(pack).locations.length === 0);
    if (lost) this.#tell("damage", path, `it cannot be read: no target has pack ${lost.pack}`);
    const isBad = ({ pack }: Piece) => packs.get(pack).copies.size > 0 && !packs.wasVerified(pack);
    const bad = !lost && pieces?.find(isBad);
    if (bad) this.#tell("damage", path, `it may be unreadable: pack ${bad.pack} has no good copy`);
    if (wanted) this.#tell("outdated", path, "has earlier contents: the last ones have no copy");
  }

  async #find(link: Link): Promise<InodeInfo | null> {
    const ino = link.parent === IMAGINED ? null : await this.env.volume.lookup(link);
    return ino === null ? null : await describeOne(this.env.volume, ino);
  }

  #count(path: string, bytes: number): void {
    const { restored } = this.env.monitor.done;
    this.counts.restored++;
    this.counts.bytes += bytes;
    restored.files++;
    restored.bytes += bytes;
    this.#tell(
      "restored",
      path,
      this.building.workshop === null ? "would be restored" : "restored",
    );
  }

  /** It is no longer part of the work ahead. */
  #forgo(item: Item | null): void {
    const { expected } = this.env.monitor;
    if (expected === null) return;
    expected.files--;
    expected.bytes -= item === null ? 0 : bytesOf(item);
  }

  #tell(kind: Outcome, path: string, message: string): void {
    this.building.tell({ kind, path: join(this.building.to, path), message });
  }
}
