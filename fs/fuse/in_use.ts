/**
 * What the kernel believes of inodes in use without ever asking: the size of an open file, beyond
 * which a mapping gives SIGBUS, and the place of a directory, which getcwd(2) and `..` go by.
 *
 * Both are noted when the inode's lock goes, and the kernel is told when they are seen to differ: a
 * size before the reply to any read of the file; both within a second of the other mount's commit.
 * For that the committed trees are read without a lock, so the other mount is not disturbed.
 *
 * Invariants:
 * - The kernel is told only sizes that the file has, under its lock. A larger one would spare
 *   mappings every SIGBUS, but lseek(2) would return it.
 * - It is told only of growth. Telling makes it ignore the replies that are under way, by which it
 *   would learn that a file is shorter.
 */

import { INODE_GROUP_SIZE, ROOT_INO, TYPE_LINK_BACKREF } from "../../format/constants.ts";
import { backrefKey, inodeKey, lastInodeKey } from "../../format/item_keys.ts";
import { Inode } from "../../format/items.ts";
import type { SuperBlock } from "../../format/super.ts";
import { LOCK_READ } from "../../format/wire.ts";
import { readable } from "../engine/cluster_lock.ts";
import type { Fs } from "../engine/fs.ts";
import type { Op } from "../engine/op.ts";
import { sleep, waitAtMost } from "../io/env.ts";
import { asCorrupt, FsError } from "../io/errors.ts";
import { TimeSlice } from "../io/time_slice.ts";
import { MAX_FILE_SIZE } from "../ops/file.ts";
import { findInode, isReg } from "../ops/inode.ts";
import { inoPath, nextBackref } from "../ops/paths.ts";
import { forEachLogTree } from "../trees/forest.ts";
import { ItemTrees } from "../trees/resolve.ts";
import * as abi from "./abi.ts";
import type { HandlerTable, ServeContext } from "./handler.ts";
import type { Handler } from "./session.ts";

/** Telling a size takes no longer, unless it waits for a page; on a host that stalls, the second. */
const GROW_MS = 10, MAX_GROW_MS = 1000;
const LOOK_MS = 1000;
/** Before Linux 6.18 all cached directories are in use, for all that we can know. */
const INODES_PER_LOOK = 256;

/** How the kernel is told. */
export interface Refresher {
  /** Resolves no sooner than an unanswered READ of the file's last page is answered. */
  growTo(ino: number, size: number): Promise<void>;
  /** Has these paths, from the root, looked up: that moves a directory which the kernel knows. */
  lookUp(paths: readonly Uint8Array[]): Promise<void>;
}

/** A file's size, or a directory's place: its parent and its position there. */
type Belief = number | string;

const placeOf = (dir: number, pos: number): string => `${dir} ${pos}`;
/** The place of a directory that is known to have moved. */
const ELSEWHERE = "";

export class InodesInUse {
  /** Of inodes whose lock has gone since; those that were looked at last are at the end. */
  readonly #beliefs = new Map<number, Belief>();
  #isWatching = false;
  /** The roots of the trees that were looked at last, and how many inodes are yet to be. */
  #roots = "";
  #unseen = 0;

  /** Sizes that the kernel is being told. */
  readonly #growths = new Map<number, { size: number; told: Promise<void> }>();
  private readonly fs: Fs;

  constructor(private readonly context: ServeContext, private readonly kernel: Refresher) {
    this.fs = context.fs;
  }

  begin(handlers: HandlerTable): void {
    const { fs } = this, takeBack = fs.onInvalidateInodes;
    handlers[abi.READ] = this.#refreshing(handlers[abi.READ]!);
    fs.onInvalidateInodes = (first, last, mode) =>
      mode === LOCK_READ
        ? takeBack(first, last, mode)
        : this.#lose(first, () => takeBack(first, last, mode));
  }

  #refreshing(read: Handler): Handler {
    return (req) => {
      const { ino } = req, bytes = req.u32(16);
      const locksUpTo = (req.u32(20) & abi.READ_LOCKOWNER) === 0 ? req.position(8) + bytes : 0;
      const answer = read(req);
      if (answer instanceof Promise) {
        return answer.then((length) =>
          this.#afterRead(ino, locksUpTo)?.then(() => length) ?? length
        );
      }
      const told = this.#beliefs.size > 0 ? this.#afterRead(ino, locksUpTo) : undefined;
      if (told === undefined) return answer;
      // The reply's windows of the caches are not good for later.
      req.parts.moveTo(req.dataBuffer ?? this.context.takeData(req, bytes));
      return told.then(() => answer);
    };
  }

  /** The READ may keep pages locked, so its reply waits for no cluster lock: it has just had it. */
  #afterRead(ino: number, locksUpTo: number): Promise<void> | undefined {
    if (this.#beliefs.has(ino) && readable(this.fs.locks.inode(ino).mode)) void this.#refresh(ino);
    const growth = this.#growths.get(ino);
    // Telling waits for the last page. If this READ has locked it, the kernel knows of it anyway.
    return growth !== undefined && growth.size > locksUpTo ? growth.told : undefined;
  }

  /** Sizes come first: a reply that is under way is ignored once the attributes are taken back. */
  async #lose(first: number, takeBack: () => void | Promise<void>): Promise<void> {
    const { refs } = this.fs, open: number[] = [], others: number[] = [];
    for (let ino = Math.max(first, ROOT_INO + 1); ino < first + INODE_GROUP_SIZE; ino++) {
      if (refs.isUsed(ino)) (refs.openCount(ino) > 0 ? open : others).push(ino);
    }
    for (const ino of open) await this.#note(ino);
    for (const ino of open) await this.#growths.get(ino)?.told;
    await takeBack();
    for (const ino of others) if (refs.isUsed(ino)) await this.#note(ino);
    if (this.#beliefs.size > 0 && !this.#isWatching) void this.#watch();
  }

  #note(ino: number): Promise<unknown> {
    return this.#run((op) => {
      op.writeOut = true;
      const present = this.#present(op, ino), before = this.#beliefs.get(ino);
      op.apply();
      this.#tellGrowth(ino, present);
      const hasMoved = typeof before === "string" && before !== present;
      if (present === null) this.#beliefs.delete(ino);
      else this.#beliefs.set(ino, hasMoved ? ELSEWHERE : present);
    });
  }

  /** Brings the kernel's size up to date; gives the path of a directory that is to be looked up. */
  #refresh(ino: number): Promise<Uint8Array | null> {
    return this.#run((op) => {
      const before = this.#beliefs.get(ino);
      // What has nothing else to wait for may use a lock that is about to go.
      op.writeOut = typeof before === "number";
      const present = this.#present(op, ino);
      const hasMoved = typeof present === "string" && before !== present;
      const path = hasMoved ? inoPath(op, this.fs, ino, 0, 0).path : null;
      op.apply();
      this.#tellGrowth(ino, present);
      if (present !== null && this.fs.locks.inode(ino).working) this.#beliefs.set(ino, present);
      else this.#beliefs.delete(ino);
      return path;
    });
  }

  #tellGrowth(ino: number, size: Belief | null): void {
    const before = this.#beliefs.get(ino);
    if (typeof before !== "number" || typeof size !== "number" || size <= before) return;
    if (size > MAX_FILE_SIZE) return;
    const told = this.#grow(ino, size).then(() => {
      if (this.#growths.get(ino)?.told === told) this.#growths.delete(ino);
    });
    this.#growths.set(ino, { size, told });
  }

  /** The kernel raises the size and then waits for the last page, which may stay locked for long. */
  async #grow(ino: number, size: number): Promise<void> {
    let isDone = false;
    // A notification that fails has ended the mount.
    const done = this.kernel.growTo(ino, size).catch(() => {}).then(() => void (isDone = true));
    for (let waited = 0; !isDone && waited < MAX_GROW_MS; waited += GROW_MS) {
      await waitAtMost(this.fs.clock, GROW_MS, done);
      if (this.context.cache.hasLockedPages(ino)) return;
    }
  }

  /** Null where the kernel relies on nothing. */
  #present(op: Op, ino: number): Belief | null {
    const { fs } = this, found = findInode(op, fs, ino, LOCK_READ);
    if (found === null) return null;
    if (isReg(found.inode.mode)) return fs.refs.openCount(ino) > 0 ? found.inode.size : null;
    const link = found.isDir ? nextBackref(op, fs, ino, 0, 0) : null;
    return link === null ? null : placeOf(link.dir, link.pos);
  }

  /** Null for what is damaged or gone, which is reported to those who use it. */
  async #run<T>(act: (op: Op) => T): Promise<T | null> {
    try {
      return await this.fs.runner.run(act);
    } catch (e) {
      if (!(e instanceof FsError)) throw e;
      return null;
    }
  }

  async #watch(): Promise<void> {
    const { fs } = this;
    this.#isWatching = true;
    while (this.#beliefs.size > 0) {
      await sleep(fs.clock, LOOK_MS);
      if (fs.trans.state === "none" || fs.trans.state === "dead") return;
      await this.#look().catch((e) => {
        const error = asCorrupt(e, "an inode in use");
        if (!(error instanceof FsError)) throw error;
        fs.reportIoError(error);
      });
    }
    this.#isWatching = false;
  }

  /** Compares some inodes with the committed trees, if those have changed since. */
  async #look(): Promise<void> {
    const { fs } = this, beliefs = this.#beliefs, slice = new TimeSlice(fs.clock);
    const [sb, roots] = await fs.committed.read((sb) => [sb, this.#rootsOf(sb)] as const);
    if (roots !== this.#roots) this.#unseen = beliefs.size;
    this.#roots = roots;
    const inos = [...beliefs.keys().take(Math.min(this.#unseen, INODES_PER_LOOK))];
    const paths: Uint8Array[] = [];
    this.#unseen -= inos.length;
    for (const ino of inos) {
      const before = beliefs.get(ino);
      beliefs.delete(ino);
      if (before === undefined || !fs.refs.isUsed(ino)) continue;
      if (typeof before === "number" && fs.refs.openCount(ino) === 0) continue;
      beliefs.set(ino, before);
      const isDue = fs.locks.readableInode(ino) !== null ||
        await fs.committed.read((sb) => isOutdated(new ItemTrees(fs.cache, sb), ino, before), sb);
      const path = isDue ? await this.#refresh(ino) : null;
      if (path !== null) paths.push(path);
      await slice.pause();
    }
    if (paths.length > 0) await this.kernel.lookUp(paths);
  }

  /** Stays the same over commits that change no item. */
  #rootsOf(sb: SuperBlock): string {
    const seqs = [sb.fsRoot.ref.seqLo];
    forEachLogTree(this.fs, sb.logsRoot, (lt) => void seqs.push(lt.itemRoot.ref.seqLo));
    return seqs.join();
  }
}

function isOutdated(trees: ItemTrees, ino: number, belief: Belief): boolean {
  if (typeof belief === "number") {
    const item = trees.item(inodeKey(ino));
    return item !== null && Inode.at(item.val).size > belief;
  }
  const [link] = trees.items(backrefKey(ino, 0, 0), lastInodeKey(ino, TYPE_LINK_BACKREF));
  return link !== undefined && placeOf(link.key.second, link.key.third) !== belief;
}
