/**
 * Compares a batch of planned files with the volume, and makes what is missing.
 *
 * Invariant: a file gets all of its names at once, so that no directory is finished without one.
 */

import { EEXIST, EIO, EPERM } from "../../../format/errno.ts";
import { errnoOf, FsError } from "../../../fs/io/errors.ts";
import type { InodeInfo } from "../../../fs/live/volume.ts";
import { survivable } from "../../base/errors.ts";
import type { Piece } from "../../stored/pack/manifest.ts";
import { markingDamaged } from "../../stored/state/damage.ts";
import { changeAll, describeOne } from "../../stored/state/inodes.ts";
import { originNames } from "../../stored/state/origin.ts";
import { isChanging, stamping } from "../../stored/state/stamp.ts";
import { retryNames } from "../../stored/copies/retries.ts";
import { type Building, type Found, linkOf, type Place } from "./building.ts";
import { compareExisting, isCopiedImport } from "./existing.ts";
import { UNFINISHED } from "../../stored/index/inodes.ts";
import type { Item } from "../history/inventory.ts";
import { IMAGINED, needsFinishing, newFile } from "../build/new_inodes.ts";
import { bytesOf } from "../plan/plan.ts";
import { needsSteps } from "../build/workshop.ts";

/** Anything but a directory. */
export interface PlacedFile {
  readonly item: Item;
  readonly places: readonly Place[];
}

const pathOf = ({ places }: PlacedFile): string => places[0].path;

export class FileBuilder {
  constructor(private readonly building: Building) {}

  async build(files: readonly PlacedFile[], isRetry = false): Promise<void> {
    const { building } = this, missing: PlacedFile[] = [], ready: PlacedFile[] = [];
    const found = await building.find(files.flatMap(({ places }) => places));
    let next = 0;
    const cases = files.map((file) => ({
      file,
      found: found.slice(next, next += file.places.length),
    }));
    await building.each(cases, ({ file }) => pathOf(file), async ({ file, found }) => {
      const isNew = file.item.pieces !== null && found.every((one) => one === null);
      const rest = isNew ? file : await this.#completeExisting(file, found);
      if (rest !== null) missing.push(rest);
    });
    // Only now: comparing can take longer than a pardon lasts.
    await building.each(missing, pathOf, async (file) => {
      await this.#requirePacks(file.item.pieces!);
      ready.push(file);
    });
    const taken = await this.#make(ready, isRetry);
    if (taken.length > 0) await this.build(taken, true);
  }

  /** Returns the names that need a new inode, if there are any. */
  async #completeExisting(
    { item, places }: PlacedFile,
    found: readonly Found[],
  ): Promise<PlacedFile | null> {
    const { building } = this, missing: Place[] = [];
    let same: InodeInfo | undefined;
    await building.pause();
    for (const [i, place] of places.entries()) {
      const info = found[i];
      if (info instanceof FsError) throw info;
      if (info === null && item.pieces !== null) {
        missing.push(place);
        continue;
      }
      building.forgo(item);
      if (info === null) building.tell("no-copy", place.path, "not restored: it has no copy");
      else if (info !== "unreachable" && await this.#compare(place.path, info, item)) same ??= info;
    }
    if (same === undefined) return missing.length === 0 ? null : { item, places: missing };
    await this.#link(same.ino, item, missing);
    if (same.xattrs.has(UNFINISHED)) {
      await building.orders.workshop?.finishFile(same.ino, item.record);
    }
    return null;
  }

  /** Returns those whose name somebody has taken since it was looked up, such as another node. */
  async #make(files: readonly PlacedFile[], isRetry: boolean): Promise<PlacedFile[]> {
    const { building } = this,
      { workshop, isNewVolume } = building.orders,
      taken: PlacedFile[] = [];
    const isFinished = ({ item, places }: PlacedFile) => !needsFinishing(item, places.length);
    const made = workshop === null ? files.map(() => IMAGINED) : await building.env.volume.make(
      files.map((file) =>
        newFile(linkOf(file.places[0]), file.item, isFinished(file), isNewVolume)
      ),
    );
    await building.each(files.entries(), ([, file]) => pathOf(file), async ([i, file]) => {
      const { item, places: [first, ...others] } = file;
      const isInSteps = needsSteps(made[i]);
      const ino = isInSteps ? await this.#makeInSteps(file) : made[i]!;
      if (ino instanceof FsError) {
        if (ino.errno !== EEXIST || isRetry) throw ino;
        return void taken.push(file);
      }
      this.#countRestored(first.path, item);
      if (!isInSteps && isFinished(file)) return;
      await building.pause();
      await this.#link(ino, item, others);
      await workshop?.finishFile(ino, item.record);
    });
    return taken;
  }

  async #makeInSteps({ item, places }: PlacedFile): Promise<number | FsError> {
    await this.building.pause();
    await this.#requirePacks(item.pieces!);
    const inode = newFile(linkOf(places[0]), item, false, this.building.orders.isNewVolume);
    const onRefusal = (why: string) => this.building.tell("failed", places[0].path, why);
    return await this.building.orders.workshop!.makeInSteps(inode, onRefusal).catch(survivable);
  }

  async #link(ino: number, item: Item, places: readonly Place[]): Promise<void> {
    const { env: { volume }, orders: { workshop } } = this.building;
    for (const place of places) {
      try {
        if (workshop !== null) await volume.link(ino, linkOf(place));
      } catch (e) {
        // Another node may have given it this name, and may even have retained it since.
        const isRefusal = errnoOf(e) === EEXIST || errnoOf(e) === EPERM;
        if (!isRefusal || await volume.lookup(linkOf(place)) !== ino) throw e;
        this.building.forgo(item);
        continue;
      }
      this.#countRestored(place.path, item);
    }
  }

  async #requirePacks(pieces: readonly Piece[]): Promise<void> {
    const { packs, pardon } = this.building.orders,
      stranded = pieces.find((p) => packs.stranded.has(p.pack));
    if (stranded === undefined) return await pardon?.require(pieces);
    const advice = "restore it when and where all targets can be read";
    throw new FsError(
      EIO,
      `pack ${stranded.pack} was repacked, and the new one cannot be read: ${advice}`,
    );
  }

  /** Whether the inode is the item, so that its other names can be links to it. */
  async #compare(path: string, found: InodeInfo, item: Item): Promise<boolean> {
    const { building } = this, { env, orders: { packs, workshop }, counts } = building;
    const info = workshop !== null && isCopiedImport(found, item)
      ? await this.#stamp(found, item)
      : found;
    const likeness = await compareExisting(env, packs, info, item);
    if (likeness.is === "different") {
      building.tell("differs", path, likeness.why);
      if (likeness.isDamaged && workshop !== null) {
        await changeAll(env.volume, [markingDamaged(info)]);
      }
    } else if (likeness.is === "uncompared") {
      counts.uncompared++;
      building.tell("note", path, `exists, and was not compared: ${likeness.why}`);
    } else {
      const needsPacks = item.wanted !== undefined || info.offlineBlocks > 0;
      const isUnreadable = needsPacks && this.#tellFlaws(path, item) && info.offlineBlocks > 0;
      if (!isUnreadable) counts.present++;
    }
    return likeness.is !== "different";
  }

  /** A snapshot can be older than an imported file's copy, and its source may be gone by now. */
  async #stamp(info: InodeInfo, { pieces }: Item): Promise<InodeInfo> {
    const { volume } = this.building.env, { ino, size, dataVersion, dataSeq } = info;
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

  #countRestored(path: string, item: Item): void {
    this.building.countRestored(path, bytesOf(item));
    this.#tellFlaws(path, item);
  }

  /** Returns whether one of its packs is lost or bad. */
  #tellFlaws(path: string, { wanted, pieces }: Item): boolean {
    const { building } = this, { packs } = building.orders;
    const lost = packs.isListComplete &&
      pieces?.find(({ pack }) => packs.get(pack).locations.length === 0);
    if (lost) building.tell("damage", path, `it cannot be read: no target has pack ${lost.pack}`);
    const bad = !lost && pieces?.find(({ pack }) => packs.isBad(pack));
    if (bad) {
      const what = `it may be unreadable: pack ${bad.pack} has no good copy`;
      building.tell("damage", path, `${what}; \`scoutfs archive verify\` searches the other packs`);
    }
    if (wanted) building.tell("outdated", path, "has earlier contents: the last ones have no copy");
    if (isChanging(pieces ?? [])) {
      building.tell("outdated", path, "was copied while it was being changed: check its contents");
    }
    return Boolean(lost || bad);
  }
}
