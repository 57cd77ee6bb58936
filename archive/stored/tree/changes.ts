/**
 * Replaces the tree index's entries for a batch of inodes, and updates the directories' totals.
 * update.ts uses one `TreeChanges` for each transaction, and calls `save` at its end.
 *
 * The stored totals do not change before `save`. So when a directory moves, its stored totals are
 * subtracted from the old parent and added to the new one. `save` then adds the batch's changes
 * within that directory to its new ancestors.
 */

import { bytesOfText } from "../../../format/text.ts";
import { unescaped } from "../../base/tables.ts";
import { NO_PARENT, type TreeEntry } from "./entry.ts";
import { Totals, VOLUME } from "./totals.ts";
import type { TreeIndex } from "./tree_index.ts";

const placeOf = ({ parent, isDir, name }: TreeEntry): string => `${parent} ${isDir} ${name}`;

const projectOfDirectory = (entry?: TreeEntry): string => entry?.isDir ? entry.project : "0";

export class TreeChanges {
  readonly #entries: Map<number, TreeEntry[]>;
  /**
   * For each directory, the change to its totals that comes from the entries directly in it. `save`
   * adds the changes from its subdirectories.
   */
  readonly #changes = new Map<number, Totals>();
  /** For each directory, the change in the total length of its names. */
  readonly #growths = new Map<number, number>();
  readonly #ofVolume = new Totals();

  /** `home` is the inode of `.archive`, whose contents are not added to the root's totals. */
  constructor(
    private readonly tree: TreeIndex,
    private readonly home: number,
    inos: readonly number[],
  ) {
    const known = tree.entriesOf(inos);
    this.#entries = new Map(inos.map((ino) => [ino, known.get(ino) ?? []]));
  }

  /** Replaces the inode's entries. An empty list removes the inode from the index. */
  set(ino: number, entries: readonly TreeEntry[]): void {
    const before = this.#entriesOf(ino), [entry] = entries;
    const isMoved = entry?.parent !== before[0]?.parent;
    if (isMoved && entry?.isDir) this.#openCircle(entry);
    const [had, has] = [before, entries].map((all) => new Set(all.map(placeOf)));
    for (const [all, others, sign] of [[before, has, -1], [entries, had, 1]] as const) {
      for (const one of all) {
        if (ino !== this.home) this.#count(one, sign, isMoved);
        if (others.has(placeOf(one))) continue;
        this.#grow(one.parent, sign * bytesOfText(unescaped(one.name)).length);
        if (sign < 0) this.tree.entries.removeRow(one);
      }
    }
    for (const one of entries) this.tree.entries.put(one);
    const project = projectOfDirectory(entry);
    if (project !== projectOfDirectory(before[0])) {
      if (project === "0") this.tree.finish("join", [ino]);
      else this.tree.schedule("join", [ino]);
    }
    if (before.length > 0) this.#countInVolume(before[0], -1);
    if (entries.length > 0) this.#countInVolume(entry, 1);
    this.#entries.set(ino, [...entries]);
  }

  save(): void {
    const { tree } = this;
    for (const dir of this.#fromBelow(this.#changes.keys())) {
      const change = this.#changeOf(dir), parent = this.#parentOf(dir);
      tree.totals.add(dir, change);
      if (parent !== NO_PARENT) this.#changeOf(parent).addAll(change);
    }
    tree.totals.add(VOLUME, this.#ofVolume);
    for (const [dir, growth] of this.#growths) tree.grow(dir, growth);
    tree.schedule("check", this.#growths.keys());
  }

  #countInVolume(entry: TreeEntry, sign: 1 | -1): void {
    this.#ofVolume.addEntry(entry, sign);
    this.#ofVolume.addHoldings(entry, sign);
  }

  #count(entry: TreeEntry, sign: 1 | -1, isMoved: boolean): void {
    if (entry.parent === NO_PARENT) return;
    const change = this.#changeOf(entry.parent);
    change.addEntry(entry, sign);
    if (entry.isDir && isMoved) change.addAll(this.tree.totals.of(entry.ino), sign);
  }

  /**
   * Prevents a cycle when a directory moves. Inodes are read at different times, so the index can
   * still show the new parent below the moving directory. Some directory on that path must then
   * have moved too. To break the cycle, the entry of the moving directory's child on that path is
   * removed until the child is read again.
   */
  #openCircle({ ino, parent }: TreeEntry): void {
    if (this.tree.sizeByNames(ino) === 0 && !this.#growths.has(ino)) return;
    for (let dir = parent; dir !== NO_PARENT; dir = this.#parentOf(dir)) {
      if (this.#parentOf(dir) !== ino) continue;
      this.set(dir, []);
      return this.tree.schedule("later", [dir]);
    }
  }

  /** Returns the directories and all their ancestors, each before its parent. */
  #fromBelow(dirs: Iterable<number>): number[] {
    const fromAbove = new Set<number>();
    for (let dir of dirs) {
      const path: number[] = [];
      for (; dir !== NO_PARENT && !fromAbove.has(dir); dir = this.#parentOf(dir)) path.push(dir);
      for (const one of path.reverse()) fromAbove.add(one);
    }
    return [...fromAbove].reverse();
  }

  #entriesOf(ino: number): TreeEntry[] {
    if (!this.#entries.has(ino)) this.#entries.set(ino, this.tree.entries.select("ino = ?", ino));
    return this.#entries.get(ino)!;
  }

  #parentOf(dir: number): number {
    return dir === this.home ? NO_PARENT : this.#entriesOf(dir)[0]?.parent ?? NO_PARENT;
  }

  #changeOf(dir: number): Totals {
    if (!this.#changes.has(dir)) this.#changes.set(dir, new Totals());
    return this.#changes.get(dir)!;
  }

  #grow(dir: number, bytes: number): void {
    if (dir !== NO_PARENT) this.#growths.set(dir, (this.#growths.get(dir) ?? 0) + bytes);
  }
}
