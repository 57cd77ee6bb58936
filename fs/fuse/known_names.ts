/**
 * Records the names under which the kernel caches inodes, so that it can be told to forget them.
 * The volume cannot supply a name that another node has removed. The names of directories are
 * needed after a move (name_handlers.ts). The names of other files are needed only on kernels
 * before Linux 6.18, because these kernels cannot be told to forget an inode (kept_orphans.ts).
 *
 * Invariant: a name that is recorded for an inode leads to no other inode in the kernel.
 */

import { Buffer } from "node:buffer";
import type { KernelFeatures } from "./init.ts";

/**
 * The most names that are recorded, at about 200 bytes each. Further names are not recorded, and
 * the kernel forgets them only when its memory is short.
 */
const MAX_NAMES = 1 << 19;

export interface KnownName {
  readonly dir: number;
  readonly name: Uint8Array;
}

/**
 * Lookups call this often. Spreading the name into `String.fromCharCode` would take almost twice as
 * long as `Reflect.apply`.
 */
const keyOf = (dir: number, name: Uint8Array): string =>
  `${dir}/${Reflect.apply(String.fromCharCode, null, name)}`;

function nameOf(key: string): KnownName {
  const [dir, name] = key.split("/");
  return { dir: Number(dir), name: Buffer.from(name, "latin1") };
}

export class KnownNames {
  readonly #inos = new Map<string, number>();
  readonly #keys = new Map<number, string[]>();
  /**
   * The number of recorded names in each directory. If a directory has none, no key needs to be
   * built to remove one of its names.
   */
  readonly #counts = new Map<number, number>();

  constructor(private readonly kernel: Pick<KernelFeatures, "prunes">) {}

  /**
   * Records that the kernel's name leads to `ino`, or to nothing if `ino` is 0. If the kernel can
   * be told to forget inodes, only a directory's name is recorded. Any other name then only removes
   * the earlier record of that name.
   */
  set(dir: number, name: Uint8Array, ino: number, isDirectory = false): void {
    const recorded = isDirectory || !this.kernel.prunes ? ino : 0;
    if (recorded !== 0 || this.#counts.has(dir)) this.#set(keyOf(dir, name), recorded);
  }

  moved(dir: number, name: Uint8Array, newDir: number, newName: Uint8Array): void {
    if (!this.#counts.has(dir) && !this.#counts.has(newDir)) return;
    this.#set(keyOf(newDir, newName), this.#set(keyOf(dir, name), 0));
  }

  /** Forgets the names of `ino`, and returns them. */
  take(ino: number): KnownName[] {
    const keys = this.#keys.get(ino) ?? [];
    this.forget(ino);
    return keys.map(nameOf);
  }

  /**
   * If this name is already recorded for `ino`, forgets the inode's other names, and returns those
   * that are in other directories.
   */
  takeOthers(dir: number, name: Uint8Array, ino: number): KnownName[] {
    const keys = this.#keys.get(ino);
    if (keys === undefined || keys.length === 1) return [];
    const own = keyOf(dir, name), others = keys.filter((key) => key !== own);
    if (others.length === keys.length) return [];
    for (const key of others) this.#set(key, 0);
    return others.map(nameOf).filter((other) => other.dir !== dir);
  }

  forget(ino: number): void {
    const keys = this.#keys.get(ino);
    if (keys === undefined) return;
    for (const key of keys) this.#delete(key);
    this.#keys.delete(ino);
  }

  /** Maps the name `key` to `ino`. Returns the inode that the name led to before, or 0. */
  #set(key: string, ino: number): number {
    const before = this.#inos.get(key) ?? 0;
    if (before === ino) return before;
    if (before !== 0) {
      const keys = this.#keys.get(before)!;
      keys.splice(keys.lastIndexOf(key), 1);
      if (keys.length === 0) this.#keys.delete(before);
      this.#delete(key);
    }
    if (ino !== 0 && this.#inos.size < MAX_NAMES) {
      this.#inos.set(key, ino);
      this.#count(key, 1);
      const keys = this.#keys.get(ino);
      if (keys === undefined) this.#keys.set(ino, [key]);
      else keys.push(key);
    }
    return before;
  }

  #delete(key: string): void {
    this.#inos.delete(key);
    this.#count(key, -1);
  }

  #count(key: string, change: number): void {
    const dir = parseInt(key), count = (this.#counts.get(dir) ?? 0) + change;
    if (count === 0) this.#counts.delete(dir);
    else this.#counts.set(dir, count);
  }
}
