/**
 * A volume's inodes in memory, with transactions: what users do to it, commits and crashes. As on a
 * real one, a crash takes versions back, so that their numbers come again.
 */

import { NO_DAMAGE } from "../../../format/damage_record.ts";
import {
  EDQUOT,
  EEXIST,
  EINVAL,
  ENODATA,
  ENOENT,
  ENOSPC,
  ENOTDIR,
  ENOTEMPTY,
  EPERM,
} from "../../../format/errno.ts";
import { S_IFDIR, S_IFREG } from "../../../format/linux.ts";
import type { QuotaRuleVal } from "../../../format/items.ts";
import { bytesOfText } from "../../../format/text.ts";
import { errnoError } from "../../../fs/io/errors.ts";
import type { InodeInfo, Link, NewInode, Time } from "../../../fs/live/volume.ts";
import { isDirectory, isFile } from "../../../archive/stored/state/inodes.ts";

export const BLOCK = 4096;
export const OFFLINE = null;

type Writable<T> = { -readonly [K in keyof T]: T[K] };

export interface Node extends Writable<Omit<InodeInfo, "onlineBlocks" | "offlineBlocks">> {
  xattrs: Map<string, string>;
  /** Holes are absent. Blocks are replaced, never changed. */
  blocks: Map<number, Uint8Array | typeof OFFLINE>;
  entries: Map<string, number>;
  /** Preallocated bytes before the end, and behind it. Only a release or `freeBehindEnd` frees them. */
  unwritten?: number;
  behindEnd?: number;
}

export interface Reader {
  readonly ino: number;
  readonly offset: number;
  readonly uid: number;
  /** A read, unless this says otherwise. A write needs the whole file. */
  readonly op?: "write" | "change_size";
  errno?: number;
}

export function onlineBlocks(node: Node): number {
  let count = 0;
  for (const block of node.blocks.values()) if (block) count++;
  return count;
}

export const offlineBlocks = (node: Node) => node.blocks.size - onlineBlocks(node);
export const allocatedBytes = (node: Node) =>
  onlineBlocks(node) * BLOCK + (node.unwritten ?? 0) + (node.behindEnd ?? 0);

export class ModelDisk {
  nodes = new Map<number, Node>();
  /** The open transaction. */
  seq = 1;
  /** Counts crashes: mounts of an earlier life are lost. */
  life = 0;
  capacity = 2 ** 40;
  /** The metadata device is full: new names, writes and changes of attributes get ENOSPC. */
  isMetaFull = false;
  damageRecord = NO_DAMAGE;
  /** No inode can be made (EDQUOT), as under a quota that does not spare the archive's own files. */
  isOverQuota = false;
  /** Files that a program needs whole, and the errors that waiting programs got. */
  readonly waiting = new Set<number>();
  /** Programs that wait for one block. They leave when it is online, or with an `errno`. */
  readonly reading = new Set<Reader>();
  readonly failed: number[] = [];
  /** Files that a program has open. They outlast their last name, until `close`. */
  readonly opened = new Set<number>();
  /** For each node, the files that its programs have open or mapped for writing. */
  readonly writers = new Set<Set<number>>();
  /** As `SCOPE.INO.BYTE`. */
  readonly locks = new Set<{ readonly place: string }>();
  /** Called with what each commit makes durable. */
  /** By their bytes. They refuse nothing here. */
  readonly quotaRules = new Map<string, QuotaRuleVal>();
  onCommit: (changed: Node[]) => void = () => {};
  #nextIno = 1;
  /** What the inodes that the open transaction changed were before. */
  readonly #before = new Map<number, Node | undefined>();

  constructor(readonly fsid: string, private readonly now: () => number) {
    this.#newNode({ mode: S_IFDIR | 0o755 });
    this.commit();
  }

  get time(): Time {
    return { sec: Math.floor(this.now() / 1000), nsec: Math.floor(this.now() % 1000) * 1e6 };
  }

  get usedBytes(): number {
    return this.nodes.values().reduce((n, node) => n + allocatedBytes(node), 0);
  }

  get openForWriting(): Set<number> {
    return new Set(this.writers.values().flatMap((files) => files));
  }

  commit(): void {
    if (this.#before.size === 0) return;
    this.onCommit([...this.#before.keys()].flatMap((ino) => this.nodes.get(ino) ?? []));
    this.#before.clear();
    this.seq++;
  }

  crash(): void {
    for (const [ino, node] of this.#before) {
      if (node) this.nodes.set(ino, node);
      else this.nodes.delete(ino);
    }
    this.#before.clear();
    this.waiting.clear();
    this.reading.clear();
    this.locks.clear();
    for (const files of this.writers) files.clear();
    this.seq++;
    this.life++;
  }

  /** A copy of both devices, with the same fsid. */
  snapshot(): ModelDisk {
    this.commit();
    const copy = new ModelDisk(this.fsid, this.now);
    [copy.nodes, copy.seq, copy.#nextIno] = [new Map(this.nodes), this.seq, this.#nextIno];
    return copy;
  }

  get(ino: number): Node {
    const node = this.nodes.get(ino);
    if (node === undefined) throw errnoError(ENOENT);
    return node;
  }

  /** The inode as the last commit left it, if that had it. */
  committed(ino: number): Node | undefined {
    return this.#before.has(ino) ? this.#before.get(ino) : this.nodes.get(ino);
  }

  /** The inode, to be changed in the open transaction. */
  edit(ino: number): Node {
    const node = this.get(ino);
    if (this.#before.has(ino)) return node;
    this.#before.set(ino, node);
    const { xattrs, blocks, entries } = node;
    const maps = { xattrs: new Map(xattrs), blocks: new Map(blocks), entries: new Map(entries) };
    this.nodes.set(ino, { ...node, ...maps, metaSeq: this.seq });
    return this.get(ino);
  }

  /** The inode, to be changed behind the filesystem's back: no transaction or index tells of it. */
  damage(ino: number): Node {
    this.commit();
    const node = this.get(ino);
    this.nodes.set(ino, { ...node, xattrs: new Map(node.xattrs), blocks: new Map(node.blocks) });
    return this.get(ino);
  }

  /** What `fsck -y` makes of a file whose inode item is lost. It keeps its blocks and attributes. */
  remakeInode(ino: number): void {
    const node = this.edit(ino), { time } = this;
    Object.assign(node, {
      ...{ mode: S_IFREG | 0o600, uid: 0, gid: 0, retention: false },
      ...{ atime: time, mtime: time, ctime: time, crtime: time },
      ...{ dataVersion: 1n, dataSeq: this.seq },
      size: (Math.max(-1, ...node.blocks.keys()) + 1) * BLOCK,
    });
  }

  editUnretained(ino: number): Node {
    if (this.get(ino).retention) throw errnoError(EPERM);
    return Object.assign(this.edit(ino), { ctime: this.time });
  }

  // ---- names ----

  #newNode({ mode, rdev = 0, target }: NewInode): number {
    const ino = this.#nextIno++, { time, seq } = this;
    this.#before.set(ino, undefined);
    this.nodes.set(ino, {
      ...{ ino, mode, rdev, uid: 0, gid: 0, size: target?.length ?? 0, target: target ?? null },
      ...{ atime: time, mtime: time, ctime: time, crtime: time, metaSeq: seq, dataSeq: seq },
      ...{ dataVersion: 0n, project: 0n, retention: false, links: [] },
      ...{ xattrs: new Map(), blocks: new Map(), entries: new Map() },
    });
    return ino;
  }

  lookup({ parent, name }: Link): number | null {
    if (/^\.{0,2}$|[/\0]/.test(name)) throw errnoError(EINVAL);
    if (!isDirectory(this.get(parent))) throw errnoError(ENOTDIR);
    return this.get(parent).entries.get(name) ?? null;
  }

  requireMetaRoom(): void {
    if (this.isMetaFull) throw errnoError(ENOSPC);
  }

  requireNewInode(): void {
    if (this.isOverQuota) throw errnoError(EDQUOT);
    this.requireMetaRoom();
  }

  create(link: Link, inode: NewInode): number {
    if (this.lookup(link) !== null) throw errnoError(EEXIST);
    this.requireNewInode();
    const ino = this.#newNode(inode);
    this.link(ino, link);
    return ino;
  }

  link(ino: number, { parent, name }: Link): void {
    if (this.lookup({ parent, name }) !== null) throw errnoError(EEXIST);
    this.requireMetaRoom();
    const node = this.editUnretained(ino);
    node.links = [...node.links, { parent, name }];
    this.#editDirectory(parent, bytesOfText(name).length).entries.set(name, ino);
  }

  /** A directory's size is the sum of its names' lengths. */
  #editDirectory(ino: number, growth: number): Node {
    const node = this.edit(ino);
    return Object.assign(node, { mtime: this.time, size: node.size + growth });
  }

  #unlink(ino: number, { parent, name }: Link): void {
    const node = this.editUnretained(ino);
    node.links = node.links.filter((link) => link.parent !== parent || link.name !== name);
    this.#editDirectory(parent, -bytesOfText(name).length).entries.delete(name);
    if (node.links.length === 0 && !this.opened.has(ino)) this.nodes.delete(ino);
  }

  close(ino: number): void {
    this.opened.delete(ino);
    if (this.get(ino).links.length === 0) this.nodes.delete(this.edit(ino).ino);
  }

  remove(link: Link): void {
    const { ino, entries } = this.get(this.lookup(link) ?? 0);
    if (entries.size > 0) throw errnoError(ENOTEMPTY);
    this.#unlink(ino, link);
  }

  rename(from: Link, to: Link): void {
    const { ino } = this.get(this.lookup(from) ?? 0);
    for (let up = to.parent; up !== 1; up = this.get(up).links[0].parent) {
      if (up === ino) throw errnoError(EINVAL);
    }
    this.link(ino, to);
    this.#unlink(ino, from);
  }

  /** The place of a path; directories above it are made. */
  at(path: string): Link {
    return path.split("/").reduce<Link | null>((above, name) => ({
      parent: above ? this.lookup(above) ?? this.create(above, { mode: S_IFDIR | 0o755 }) : 1,
      name,
    }), null)!;
  }

  /** Every path but the archive's own, sorted. */
  tree(dir = 1, prefix = "", found = new Map<string, Node>()): Map<string, Node> {
    for (const [name, ino] of [...this.get(dir).entries].sort(([a], [b]) => a < b ? -1 : 1)) {
      if (prefix + name === ".archive") continue;
      const node = this.get(ino);
      found.set(prefix + name, node);
      if (node.entries.size > 0) this.tree(ino, `${prefix}${name}/`, found);
    }
    return found;
  }

  // ---- contents ----

  requireRoom(bytes: number): void {
    if (this.capacity < 2 ** 40 && this.usedBytes + bytes > this.capacity) throw errnoError(ENOSPC);
  }

  /** Replaces or makes the file. */
  put(path: string, data: Uint8Array): number {
    const link = this.at(path),
      ino = this.lookup(link) ?? this.create(link, { mode: S_IFREG | 0o644 });
    if (this.get(ino).size > 0) this.truncate(ino, 0);
    if (data.length > 0) this.write(ino, 0, data);
    return ino;
  }

  #editData(ino: number): Node {
    const node = this.editUnretained(ino);
    node.dataVersion++;
    return Object.assign(node, { dataSeq: this.seq, mtime: this.time });
  }

  /** ENODATA where a real call would wait. */
  write(ino: number, offset: number, data: Uint8Array): void {
    if (offlineBlocks(this.get(ino)) > 0) throw errnoError(ENODATA);
    this.requireMetaRoom();
    this.requireRoom(data.length);
    const node = this.#editData(ino);
    store(node.blocks, offset, data);
    node.size = Math.max(node.size, offset + data.length);
  }

  /** Reserves whole blocks after the file's last one. */
  fallocate(ino: number, bytes: number, { keepsSize }: { keepsSize: boolean }): void {
    this.requireRoom(bytes);
    if (!keepsSize) this.truncate(ino, this.get(ino).size + bytes);
    const node = this.edit(ino), where = keepsSize ? "behindEnd" : "unwritten";
    node[where] = (node[where] ?? 0) + bytes;
  }

  /** Whole blocks from the file's start. One that is not reserved and finds no space is silently lost. */
  storeToMapping(ino: number, data: Uint8Array): void {
    if (offlineBlocks(this.get(ino)) > 0) throw errnoError(ENODATA);
    const node = this.#editData(ino);
    for (let at = 0; at < data.length; at += BLOCK) {
      const isNew = !node.blocks.has(at / BLOCK);
      if (isNew && node.unwritten) node.unwritten -= BLOCK;
      else if (isNew && this.usedBytes + BLOCK > this.capacity) continue;
      store(node.blocks, at, data.subarray(at, at + BLOCK));
    }
  }

  truncate(ino: number, size: number): void {
    if (size > 0 && offlineBlocks(this.get(ino)) > 0) throw errnoError(ENODATA);
    const { blocks } = Object.assign(this.#editData(ino), { size });
    for (const [nr, block] of blocks) {
      if (nr * BLOCK >= size) blocks.delete(nr);
      else if ((nr + 1) * BLOCK > size) blocks.set(nr, block!.slice().fill(0, size % BLOCK));
    }
  }

  /** The reference's fallocate: also of an offline file, and without moving data_seq. */
  growSilently(ino: number, by: number): void {
    const node = this.editUnretained(ino);
    node.size += by;
    node.dataVersion++;
  }

  read(ino: number, offset = 0, length = Infinity): Uint8Array {
    const node = this.get(ino), end = Math.min(node.size, offset + length);
    if (!isFile(node)) throw errnoError(EINVAL);
    const bytes = new Uint8Array(Math.max(0, end - offset));
    for (let at = offset; at < end; at += BLOCK - at % BLOCK) {
      const block = node.blocks.get(Math.floor(at / BLOCK));
      if (block === OFFLINE) throw errnoError(ENODATA);
      if (block) bytes.set(block.subarray(at % BLOCK, at % BLOCK + end - at), at - offset);
    }
    return bytes;
  }
}

export function store(blocks: Node["blocks"], offset: number, data: Uint8Array): void {
  for (let at = offset; at < offset + data.length; at += BLOCK - at % BLOCK) {
    const nr = Math.floor(at / BLOCK), block = blocks.get(nr)?.slice() ?? new Uint8Array(BLOCK);
    block.set(data.subarray(at - offset, at - offset + BLOCK - at % BLOCK), at % BLOCK);
    blocks.set(nr, block);
  }
}
