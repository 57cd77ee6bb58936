/**
 * Compares a batch of planned files with the volume, and creates the missing files. builder.ts
 * calls it.
 *
 * Invariant: a file gets all of its names in one batch, so that no directory is finished with a
 * name missing.
 */

import { EBUSY, EEXIST, EIO, EPERM } from "../../../format/errno.ts";
import { errnoOf, FsError } from "../../../fs/io/errors.ts";
import type { InodeInfo } from "../../../fs/live/volume.ts";
import { rethrowIfFatal } from "../../base/errors.ts";
import { effectiveRule } from "../../base/policy/policy.ts";
import type { Piece } from "../../stored/pack/manifest.ts";
import { markingDamaged } from "../../stored/state/damage.ts";
import { changeAll, describeOne } from "../../stored/state/inodes.ts";
import { originNames } from "../../stored/state/origin.ts";
import { withPinOf } from "../../stored/state/pins.ts";
import { isChanging, newestStamp, stamping } from "../../stored/state/stamp.ts";
import { retryNames } from "../../stored/copies/retries.ts";
import {
  DELETED,
  type ExistingInode,
  linkOf,
  type RestoreContext,
  type RestoreLocation,
} from "./context.ts";
import { compareExisting, damageOf, isCopiedImport, type SourceMatch } from "./existing.ts";
import { contentsOf } from "./journal.ts";
import {
  isEarlierCopyOf,
  isSafeToReplace,
  removeUntouched,
  succeeds,
  untouchedBy,
} from "./newer.ts";
import { parentOf } from "../history/paths.ts";
import { lostPathOf } from "../restore_plan/planner.ts";
import { UNFINISHED } from "../../stored/index/inodes.ts";
import type { Item } from "../history/inventory.ts";
import { DRY_RUN_INO, needsFinishing, newFile } from "../inode_builder/new_inodes.ts";
import { bytesOf } from "../restore_plan/plan.ts";
import { needsSteps } from "../inode_builder/staging_directory.ts";

/** Any inode but a directory, with the locations of all its names. */
export interface PlacedFile {
  readonly era: number;
  readonly item: Item;
  readonly locations: readonly RestoreLocation[];
}

const pathOf = ({ locations }: PlacedFile): string => locations[0].path;

export class FileBuilder {
  constructor(
    private readonly context: RestoreContext,
    private readonly privateDirectory: (path: string) => Promise<number>,
  ) {}

  async build(files: readonly PlacedFile[], isRetry = false): Promise<void> {
    const { context } = this, missing: PlacedFile[] = [];
    context.env.signal.throwIfAborted();
    const owed = new Set(
      files.filter((file) =>
        file.item.pieces !== null &&
        file.locations.every((location) => this.#isOwed(file, location))
      ),
    );
    const presumedFree = new Set<RestoreLocation>();
    for (const { locations } of isRetry ? [] : owed) {
      // Always look up a file with several names. Another node of this restore may have created the
      // file, but not yet all of its names.
      if (locations.length === 1 && locations[0].isInNewDirectory) presumedFree.add(locations[0]);
    }
    const all = await context.find(files.flatMap(({ locations }) => locations), presumedFree);
    const others = new Map<PlacedFile, ExistingInode[]>();
    let next = 0;
    for (const file of files) {
      const found = all.slice(next, next += file.locations.length);
      if (owed.has(file) && found.every((one) => one === null)) missing.push(file);
      else others.set(file, found);
    }
    await context.each(others.keys(), pathOf, async (file) => {
      const rest = await this.#completeExisting(file, others.get(file)!);
      if (rest !== null) missing.push(rest);
    });
    // Check the packs only after the comparisons, which can take so long that the packs' protection
    // against `reclaim` expires.
    const ready = await this.#withUsablePacks(missing);
    const taken = await this.#make(ready, isRetry);
    if (taken.length > 0) await this.build(taken, true);
  }

  /**
   * Returns the files whose packs are usable, and reports the others. Files with the same packs are
   * checked together.
   */
  async #withUsablePacks(files: readonly PlacedFile[]): Promise<PlacedFile[]> {
    const packsOf = ({ item }: PlacedFile) => item.pieces!.map(({ pack }) => pack).join();
    const failed = new Set<PlacedFile>();
    for (const same of Map.groupBy(files, packsOf).values()) {
      await this.#requirePacks(same[0].item.pieces!).catch((e: unknown) => {
        for (const file of same) {
          this.context.fail(pathOf(file), e);
          failed.add(file);
        }
      });
    }
    return files.filter((file) => !failed.has(file));
  }

  #entriesOf({ era }: PlacedFile, { path }: RestoreLocation) {
    return this.context.setup.journal?.entriesOf(era, path) ?? [];
  }

  /**
   * Whether the name has yet to be restored. False if the journal lists the name, or if users have
   * deleted its directory since an earlier restore.
   */
  #isOwed(file: PlacedFile, location: RestoreLocation): boolean {
    return location.parent !== DELETED && this.#entriesOf(file, location).length === 0;
  }

  /**
   * Whether an earlier restore has restored this name with the item's contents. If the item has no
   * copy, any earlier restore of the name counts.
   */
  #wasBrought(file: PlacedFile, location: RestoreLocation): boolean {
    return this.#entriesOf(file, location)
      .some(({ contents }) => file.item.pieces === null || contents === contentsOf(file.item));
  }

  /**
   * Whether a restore of everything need not miss this file without a copy, because it was never
   * meant to have one. A file with a stamp has had a copy, and lost it.
   */
  #isExcluded({ item: { record }, locations }: PlacedFile): boolean {
    const { env: { policy }, setup: { paths } } = this.context;
    if (!paths.includes("") || newestStamp(new Map(record.xattrs)) !== null) return false;
    const file = { ...record, project: BigInt(record.project ?? 0) };
    const { rules, copies, doubt } = effectiveRule(policy, file, locations.map(({ path }) => path));
    return rules.length > 0 && copies.length === 0 && doubt?.kind !== "unknown user";
  }

  /**
   * Compares the file with the inodes that already have its names, and reports the names that
   * cannot be restored. If an existing inode is the same file, the missing names are linked to it.
   * Otherwise this returns the file with just its missing names, or null if none is missing.
   */
  async #completeExisting(
    file: PlacedFile,
    found: readonly ExistingInode[],
  ): Promise<PlacedFile | null> {
    const { context } = this, { item, locations } = file, missing: RestoreLocation[] = [];
    let same: InodeInfo | undefined;
    await context.pause();
    for (const [i, location] of locations.entries()) {
      const info = found[i];
      if (info instanceof FsError) throw info;
      if (info === "unreachable") context.forgo(item);
      else if (info !== null) {
        if (await this.#meet(file, location, info)) same ??= info;
      } else if (this.#wasBrought(file, location)) {
        context.forgo(item);
        context.counts.changedSince++;
        context.tellGone(location);
      } else if (item.pieces === null) {
        context.forgo(item);
        if (this.#isExcluded(file)) context.counts.excluded++;
        else context.tell("no-copy", location.path, "not restored: it has no copy");
      } else if (this.#isOwed(file, location)) missing.push(location);
      else await this.#putAside(file, location, "it or its directory was deleted or renamed");
    }
    if (same === undefined) return missing.length === 0 ? null : { ...file, locations: missing };
    await this.#link(same.ino, file, missing);
    if (same.xattrs.has(UNFINISHED)) {
      await context.setup.stagingDir?.finishFile(same.ino, item.record);
    }
    return null;
  }

  /**
   * Creates the files. Returns the files that could not be created because somebody, such as
   * another node, has taken their name since the lookup.
   */
  async #make(files: readonly PlacedFile[], isRetry: boolean): Promise<PlacedFile[]> {
    const { context } = this,
      { stagingDir, isNewVolume } = context.setup,
      taken: PlacedFile[] = [];
    const isFinished = ({ item, locations }: PlacedFile) => !needsFinishing(item, locations.length);
    const made = stagingDir === null ? files.map(() => DRY_RUN_INO) : await context.env.volume.make(
      files.map((file) =>
        newFile(linkOf(file.locations[0]), file.item, isFinished(file), isNewVolume)
      ),
    );
    const unfinished: [number, PlacedFile][] = [];
    files.forEach((file, i) => {
      const ino = made[i];
      if (typeof ino === "number" && isFinished(file)) {
        this.#countRestored(file, file.locations[0], ino);
      } else unfinished.push([i, file]);
    });
    await context.each(unfinished, ([, file]) => pathOf(file), async ([i, file]) => {
      const { item, locations: [first, ...others] } = file;
      const ino = needsSteps(made[i]) ? await this.#makeInSteps(file) : made[i]!;
      if (ino instanceof FsError) {
        if (ino.errno !== EEXIST || isRetry) throw ino;
        return void taken.push(file);
      }
      this.#countRestored(file, first, ino);
      await context.pause();
      await this.#link(ino, file, others);
      await stagingDir?.finishFile(ino, item.record);
    });
    return taken;
  }

  async #makeInSteps(
    { item, locations }: PlacedFile,
    replaced?: InodeInfo,
  ): Promise<number | FsError> {
    await this.context.pause();
    await this.#requirePacks(item.pieces!);
    const inode = newFile(linkOf(locations[0]), item, false, this.context.setup.isNewVolume);
    const onRefusal = (why: string) => this.context.tell("failed", locations[0].path, why);
    return await this.context.setup.stagingDir!.makeInSteps(
      replaced ? { ...inode, xattrs: withPinOf(replaced, inode.xattrs) } : inode,
      onRefusal,
      replaced && { makeRoom: () => this.#remove(replaced, locations[0]) },
    ).catch(rethrowIfFatal);
  }

  #remove(info: InodeInfo, location: RestoreLocation): Promise<void> {
    const link = linkOf(location), parked = { ...link, name: `.scoutfs-replaced-${info.ino}` };
    return removeUntouched(this.context.env.volume, info, link, parked);
  }

  async #link(ino: number, file: PlacedFile, locations: readonly RestoreLocation[]): Promise<void> {
    const { env: { volume }, setup: { stagingDir } } = this.context;
    for (const location of locations) {
      try {
        if (stagingDir !== null) await volume.link(ino, linkOf(location));
      } catch (e) {
        // Ignore the error if another node has already added this name. The error is EPERM if that
        // node has also set retention on the file.
        const isRefusal = errnoOf(e) === EEXIST || errnoOf(e) === EPERM;
        if (!isRefusal || await volume.lookup(linkOf(location)) !== ino) throw e;
        this.context.forgo(file.item);
        continue;
      }
      this.#countRestored(file, location, ino);
    }
  }

  async #requirePacks(pieces: readonly Piece[]): Promise<void> {
    const { inventory: { packs }, protection } = this.context.setup,
      stranded = pieces.find((p) => packs.stranded.has(p.pack));
    if (stranded === undefined) return await protection?.require(pieces);
    const advice = "restore it when and where all targets can be read";
    throw new FsError(
      EIO,
      `pack ${stranded.pack} was repacked, and the new one cannot be read: ${advice}`,
    );
  }

  /**
   * Compares the item with the inode that has its name, and reports the result. Returns whether
   * they count as the same, so that the item's other names can be linked to the inode.
   */
  async #meet(file: PlacedFile, location: RestoreLocation, found: InodeInfo): Promise<boolean> {
    const { context } = this, { env, setup: { inventory, stagingDir } } = context, { item } = file;
    const info = stagingDir !== null && isCopiedImport(found, item)
      ? await this.#stamp(found, item)
      : found;
    const match = await compareExisting(env, inventory, linkOf(location), info, item);
    const wasBrought = this.#wasBrought(file, location);
    if (match.is === "different" && match.in === "contents" && !wasBrought) {
      if (await this.#bringOther(file, location, info)) return false;
    }
    context.forgo(item);
    const isUsersWork = match.is === "different" && match.in !== "soundness" && wasBrought &&
      untouchedBy(this.#entriesOf(file, location), info) === undefined;
    if (isUsersWork) context.counts.changedSince++;
    else await this.#report(location.path, info, item, match);
    if (match.is === "same" && !wasBrought) context.note(file.era, location.path, info.ino, item);
    return match.is !== "different";
  }

  /**
   * During a recovery, restores an item whose name is taken by a file with other contents. If that
   * file is an outdated result of an earlier restore, and can safely be replaced, the item replaces
   * it. Otherwise the item goes to `lost+found`. Returns false if the item is not to be restored in
   * either way.
   */
  async #bringOther(
    file: PlacedFile,
    location: RestoreLocation,
    info: InodeInfo,
  ): Promise<boolean> {
    const { inventory, journal } = this.context.setup;
    if (journal === null || journal.goesBack || file.item.pieces === null) return false;
    if (isEarlierCopyOf(info, file.item)) return false;
    const entry = untouchedBy(this.#entriesOf(file, location), info);
    const isStale = entry && file.locations.length === 1 &&
      succeeds(inventory.history, file, entry, info);
    if (isStale && await isSafeToReplace(inventory, info, file.item)) {
      const ino = await this.#makeAt(file, location, info);
      if (!(ino instanceof FsError)) {
        this.#countRestored(file, location, ino);
        this.context.tell(
          "note",
          location.path,
          "gets newer contents than an earlier restore found",
        );
        return true;
      }
      if (ino.errno !== EBUSY && ino.errno !== EEXIST) throw ino;
    }
    await this.#putAside(file, location, "exists with other contents, and was left as it is");
    return true;
  }

  async #putAside(file: PlacedFile, location: RestoreLocation, why: string): Promise<void> {
    const { context } = this, first = lostPathOf(location.path, file.item);
    for (let nr = 0;; nr++) {
      const dir = `${parentOf(first)}${nr === 0 ? "" : `.${nr}`}`;
      const path = `${dir}/${linkOf(location).name}`;
      const ino = await this.#makeAt(file, { path, parent: await this.privateDirectory(dir) });
      if (ino instanceof FsError) {
        if (ino.errno === EEXIST) continue;
        throw ino;
      }
      this.#countRestored(file, location, ino, path);
      const outcome = `the archive's version, which was never restored, goes to ${path}`;
      return context.tell("differs", location.path, `${why}: ${outcome}`);
    }
  }

  async #makeAt(file: PlacedFile, location: RestoreLocation, replaced?: InodeInfo) {
    const { stagingDir } = this.context.setup;
    if (stagingDir === null) return DRY_RUN_INO;
    const ino = await this.#makeInSteps({ ...file, locations: [location] }, replaced);
    if (!(ino instanceof FsError)) await stagingDir.finishFile(ino, file.item.record);
    return ino;
  }

  async #report(path: string, info: InodeInfo, item: Item, match: SourceMatch): Promise<void> {
    const { context } = this, { env, setup: { stagingDir }, counts } = context;
    if (match.is === "different") {
      context.tell("differs", path, match.why);
      if (match.isDamaged && stagingDir !== null) {
        await changeAll(env.volume, [markingDamaged(info)]);
      }
    } else if (match.is === "uncompared") {
      counts.uncompared++;
      context.tell(
        match.isUnread ? "damage" : "note",
        path,
        `exists, and was not compared: ${match.why}`,
      );
    } else {
      const { flaw } = match;
      if (flaw === null) counts.present++;
      else if (flaw.kind === "note") counts.uncompared++;
      if (flaw !== null) context.tell(flaw.kind, path, flaw.message);
      if (item.wanted !== undefined || info.offlineBlocks > 0) this.#tellAge(path, item);
    }
  }

  /**
   * Gives an imported file a stamp that points to its copy in the archive. A volume that was rolled
   * back to a snapshot may not know of that copy, and the import's source may be gone by now.
   */
  async #stamp(info: InodeInfo, { pieces }: Item): Promise<InodeInfo> {
    const { volume } = this.context.env, { ino, size, dataVersion, dataSeq } = info;
    const had = [...info.xattrs.keys()];
    await this.#requirePacks(pieces!);
    const { set, remove } = stamping({ size, dataVersion, dataSeq, pieces: pieces! }, had);
    await changeAll(volume, [{
      ino,
      set,
      remove: [...remove, ...retryNames(had), ...originNames(had)],
    }]);
    return await describeOne(volume, ino);
  }

  #countRestored(
    { era, item }: PlacedFile,
    location: RestoreLocation,
    ino: number,
    path = location.path,
  ): void {
    const { context } = this, damage = damageOf(context.setup.inventory.packs, item.pieces!);
    context.note(era, location.path, ino, item);
    context.countRestored(path, bytesOf(item));
    if (damage !== null) context.tell("damage", path, damage);
    this.#tellAge(path, item);
  }

  #tellAge(path: string, { wanted, pieces }: Item): void {
    const { context } = this;
    if (wanted) context.tell("outdated", path, "has earlier contents: the last ones have no copy");
    if (isChanging(pieces ?? [])) {
      context.tell("outdated", path, "was copied while it was being changed: check its contents");
    }
  }
}
