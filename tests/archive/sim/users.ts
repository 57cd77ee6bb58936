/** Programs that change a model volume at random, and what each file must contain by that. */

import assert from "node:assert/strict";
import { Buffer } from "node:buffer";
import { S_IFLNK } from "../../../format/linux.ts";
import { FsError } from "../../../fs/io/errors.ts";
import { sha256Of } from "../../../archive/stored/pack/manifest.ts";
import { isFile } from "../../../archive/stored/state/inodes.ts";
import { stampedPieces } from "../../../archive/stored/state/stamp.ts";
import { BLOCK, type Node, OFFLINE, offlineBlocks, type Reader } from "../model/disk.ts";
import type { Site } from "../model/site.ts";

const DIRS = ["", "d/", "d/e/", "solo/", "scratch/", "\udcff\n/"];
const SIZES = [0, 1, 100, 4096, 5000, 20_000, 50_000];

export class Users {
  /** The sums of all contents that a file ever had. */
  readonly everWritten = new Set<string>();
  /** By inode and data_seq, which no crash brings back with other bytes. */
  readonly #contents = new Map<string, Uint8Array>();
  /** By inode: all its contents so far. */
  readonly #history = new Map<number, Uint8Array[]>();

  constructor(private readonly site: Site) {}

  pick<T>(all: readonly T[]): T {
    return all[this.site.random.below(all.length)];
  }

  expected({ ino, dataSeq, size }: Node): Uint8Array {
    const bytes = new Uint8Array(size);
    bytes.set(this.#contents.get(`${ino} ${dataSeq}`) ?? []);
    return bytes;
  }

  /** Whatever a reader can get of the file without waiting is right. */
  check(node: Node): void {
    if (!isFile(node) || node.size === 0) return;
    const expected = this.expected(node);
    for (let at = 0; at < node.size; at += BLOCK) {
      const block = node.blocks.get(at / BLOCK), want = expected.subarray(at, at + BLOCK);
      if (block === OFFLINE) continue;
      const same =
        Buffer.compare((block ?? new Uint8Array(BLOCK)).subarray(0, want.length), want) === 0;
      assert.ok(same, `inode ${node.ino} has wrong bytes at ${at}`);
    }
  }

  /** One call, which may fail as real ones do. */
  act(): void {
    const { disk, random } = this.site;
    const path = `${this.pick(DIRS)}f${random.below(5)}`,
      old = this.pick([...disk.tree().values()]);
    try {
      if (old === undefined || random.oneIn(3)) this.#replace(path);
      else if (isFile(old) && random.oneIn(2)) this.#useData(old);
      else this.#changeNames(old, path);
    } catch (e) {
      if (!(e instanceof FsError)) throw e;
    }
  }

  /**
   * Changes a few bytes of a large file, or appends some: if there is one, of a file whose copy has
   * not got to its end. Returns whether a file was changed.
   */
  edit(): boolean {
    const { site } = this, { disk, random } = site;
    const large = [...disk.tree().values()].filter((node) =>
      isFile(node) && node.size > 4 * BLOCK && offlineBlocks(node) === 0 && !node.retention
    );
    const node = large.find(({ xattrs }) => stampedPieces(xattrs).some((p) => p.isUnfinished)) ??
      this.pick(large);
    if (node === undefined) return false;
    try {
      disk.write(node.ino, random.oneIn(4) ? node.size : random.below(node.size), site.bytes(20));
    } catch (e) {
      if (e instanceof FsError) return false;
      throw e;
    }
    this.#wrote(node.ino);
    return true;
  }

  /** Creates a file with random contents, in a directory that may have been renamed away. */
  put(path: string): void {
    const { site } = this;
    this.#wrote(site.disk.put(path, site.bytes(this.pick(SIZES))));
  }

  /** Appends to a file that hardly ever rests. */
  log(): void {
    const { site } = this, { disk } = site;
    try {
      let ino = disk.lookup(disk.at("log"));
      if (ino === null) this.#wrote(ino = disk.put("log", new Uint8Array(0)));
      disk.write(ino, disk.get(ino).size, site.bytes(20));
      this.#wrote(ino);
    } catch (e) {
      if (!(e instanceof FsError)) throw e;
    }
  }

  /** Whether one file has had each of these bytes in its place, at some time. */
  isMixOfVersions(bytes: Uint8Array): boolean {
    return this.#history.values().some((versions) =>
      bytes.every((byte, at) => versions.some((version) => (version[at] ?? 0) === byte))
    );
  }

  /** A program begins to wait for one offline block. Returns null if there is none. */
  read(): Reader | null {
    const { disk, random } = this.site;
    const blocks = [...disk.tree().values()].flatMap(({ ino, blocks }) =>
      [...blocks].filter(([, block]) => block === OFFLINE).map(([nr]) => ({
        ino,
        offset: nr * BLOCK,
      }))
    );
    if (blocks.length === 0) return null;
    const reader = { ...this.pick(blocks), uid: random.below(3) };
    disk.reading.add(reader);
    return reader;
  }

  #wrote(ino: number): void {
    const { disk } = this.site, bytes = disk.read(ino);
    this.#contents.set(`${ino} ${disk.get(ino).dataSeq}`, bytes);
    this.everWritten.add(sha256Of(bytes));
    this.#history.set(ino, [...this.#history.get(ino) ?? [], bytes]);
  }

  #replace(path: string): void {
    const { site } = this, { disk } = site, there = disk.lookup(disk.at(path));
    if (there !== null && !isFile(disk.get(there))) return;
    this.#wrote(disk.put(path, new Uint8Array(0)));
    this.#wrote(disk.put(path, site.bytes(this.pick(SIZES))));
  }

  #useData(node: Node): void {
    const { site } = this, { disk, random } = site, { ino } = node;
    this.check(node);
    if (random.oneIn(10)) {
      disk.growSilently(ino, 1 + random.below(9000));
      return void this.everWritten.add(sha256Of(this.expected(disk.get(ino))));
    }
    if (offlineBlocks(node) > 0) return void disk.waiting.add(ino);
    if (random.oneIn(3)) disk.truncate(ino, random.below(60_000));
    else disk.write(ino, random.below(60_000), site.bytes(1 + random.below(6000)));
    this.#wrote(ino);
  }

  #changeNames(node: Node, path: string): void {
    const { disk, random } = this.site, { ino } = node, link = this.pick(node.links);
    this.pick([
      () => disk.rename(link, disk.at(path)),
      () => disk.rename(link, disk.at(path)),
      () => disk.remove(link),
      () => disk.remove(link),
      () => isFile(node) && disk.link(ino, disk.at(path)),
      () => disk.create(disk.at(`${path}.l`), { mode: S_IFLNK | 0o777, target: "/etc" }),
      () => isFile(node) && (disk.editUnretained(ino).mode ^= 0o111),
      () => disk.editUnretained(ino).xattrs.set("trusted.x", `\udc80${random.below(9)}`),
      () => isFile(node) && random.oneIn(3) && (disk.edit(ino).retention = true),
    ])();
  }
}
