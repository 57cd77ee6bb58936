/**
 * Refreshes two facts that the kernel uses without ever asking the mount: the size of a file
 * (kernel_sizes.ts), and the location of a directory, which getcwd(2) and `..` depend on.
 *
 * Both are recorded when the mount loses the inode's lock. If another mount then moves a directory
 * or resizes an open file, the kernel is normally told within a second of that mount's commit,
 * unless it has learned of the change sooner. To detect such changes, this file reads the committed
 * trees without a lock, so the other mount is not disturbed.
 */

import { INODE_GROUP_SIZE, ROOT_INO, TYPE_LINK_BACKREF } from "../../format/constants.ts";
import { backrefKey, inodeKey, lastInodeKey } from "../../format/item_keys.ts";
import { Inode } from "../../format/items.ts";
import type { SuperBlock } from "../../format/super.ts";
import { LOCK_READ } from "../../format/wire.ts";
import type { Fs } from "../engine/fs.ts";
import type { Op } from "../engine/op.ts";
import { sleep } from "../io/env.ts";
import { asCorrupt, FsError } from "../io/errors.ts";
import { TimeSlice } from "../io/time_slice.ts";
import { MAX_FILE_SIZE } from "../ops/file.ts";
import { findInode } from "../ops/inode.ts";
import { inoPath, nextBackref } from "../ops/paths.ts";
import { forEachLogTree } from "../trees/forest.ts";
import { ItemTrees } from "../trees/resolve.ts";
import * as abi from "./abi.ts";
import { type HandlerTable, keepData, type ServeContext } from "./handler.ts";
import type { SizeRaiser } from "./kernel_sizes.ts";
import type { Handler } from "./session.ts";
import type { SizeReader } from "./size_probes.ts";

const LOOK_MS = 1000;
/**
 * The most inodes that one check examines. There can be many more, because before Linux 6.18 every
 * directory that the kernel caches counts as in use.
 */
const INODES_PER_LOOK = 256;

/** The ways of updating the kernel's sizes and directory locations. */
export interface Refresher extends SizeRaiser, SizeReader {
  /**
   * Looks up these paths, relative to the root. That makes the kernel move its cached directory.
   * Returns false if a lookup has failed.
   */
  lookUp(paths: readonly Uint8Array[]): Promise<boolean>;
}

/**
 * For a directory, the location that the kernel believes it has, as `placeOf` encodes it. For an
 * open file, the constant OPEN_FILE.
 */
type Belief = string;

const placeOf = (dir: number, pos: number): string => `${dir} ${pos}`;
/** The `Belief` for a directory that is known to have moved. It equals no real location. */
const ELSEWHERE = "";
const OPEN_FILE = "file";

export class InodesInUse {
  /**
   * The directories in use and the open files whose lock the mount has lost. The most recently
   * checked ones come last.
   */
  readonly #beliefs = new Map<number, Belief>();
  #isWatching = false;
  /** The fingerprint of the item trees (`#rootsOf`) at the last check. */
  #roots = "";
  /** The number of inodes that have not been checked since the trees last changed. */
  #unseen = 0;
  private readonly fs: Fs;

  constructor(private readonly context: ServeContext, private readonly kernel: Refresher) {
    this.fs = context.fs;
  }

  begin(handlers: HandlerTable): void {
    const { fs } = this, takeBack = fs.onInvalidateInodes;
    for (const opcode of [abi.READ, abi.GETATTR, abi.STATX]) {
      handlers[opcode] = this.#refreshing(handlers[opcode]!);
    }
    fs.onInvalidateInodes = (first, last, mode) =>
      mode === LOCK_READ
        ? takeBack(first, last, mode)
        : this.#lose(first, () => takeBack(first, last, mode));
  }

  /**
   * Wraps `handler` so that its answer waits until the kernel's size of an open file has been
   * raised. GETATTR and STATX need this as well as READ. If the attributes were invalidated during
   * the request, the kernel passes our answer to fstat(2) but does not update its own size.
   */
  #refreshing(handler: Handler): Handler {
    const { sizes, fs: { refs } } = this.context;
    return (req) => {
      const { ino } = req, isRead = req.opcode === abi.READ;
      if (!isRead && refs.openCount(ino) === 0) return handler(req);
      const fillsPages = isRead && (req.u32(20) & abi.READ_LOCKOWNER) === 0;
      const locksUpTo = fillsPages ? req.position(8) + req.u32(16) : 0;
      const answer = handler(req);
      if (answer instanceof Promise) {
        return answer.then((length) =>
          sizes.afterRead(ino, locksUpTo)?.then(() => length) ?? length
        );
      }
      const told = sizes.afterRead(ino, locksUpTo);
      if (told === undefined) return answer;
      keepData(this.context, req);
      return told.then(() => answer);
    };
  }

  /**
   * Runs when the mount loses the lock of an inode group. It records the size and the location of
   * each inode that is in use. Invalidating an inode's attributes (`takeBack`) makes the kernel
   * ignore the size in any reply that is under way, so the sizes of open files are raised first.
   */
  async #lose(first: number, takeBack: () => void | Promise<void>): Promise<void> {
    const { refs } = this.fs, open: number[] = [], others: number[] = [];
    for (let ino = Math.max(first, ROOT_INO + 1); ino < first + INODE_GROUP_SIZE; ino++) {
      if (refs.isUsed(ino)) (refs.openCount(ino) > 0 ? open : others).push(ino);
    }
    this.context.sizes.late.losing(first);
    for (const ino of open) await this.#note(ino);
    for (const ino of open) await this.context.sizes.growthOf(ino);
    await takeBack();
    for (const ino of others) if (refs.isUsed(ino)) await this.#note(ino);
    if (this.#beliefs.size > 0 && !this.#isWatching) void this.#watch();
  }

  async #note(ino: number): Promise<void> {
    const { fs } = this, { sizes } = this.context;
    const noted = await this.#run((op) => {
      op.writeOut = true;
      const found = findInode(op, fs, ino, LOCK_READ), before = this.#beliefs.get(ino);
      const place = found?.isDir ? this.#placeOf(op, ino) : null;
      op.apply();
      if (found?.isReg) sizes.losing(ino, found.inode.size);
      if (found?.isReg && fs.refs.openCount(ino) > 0) this.#beliefs.set(ino, OPEN_FILE);
      else if (place === null) this.#beliefs.delete(ino);
      else this.#beliefs.set(ino, (before ?? place) === place ? place : ELSEWHERE);
    });
    if (noted !== null) return;
    // The inode cannot be read, so record that the kernel's size could be anything.
    sizes.doubt(ino, MAX_FILE_SIZE);
    sizes.losing(ino, 0);
  }

  /**
   * Returns the directory's path if it has moved, or else null. The directory stays in `#beliefs`,
   * with its present location, only if the mount is about to lose its lock again.
   */
  #refreshPlace(ino: number): Promise<Uint8Array | null> {
    const { fs } = this;
    return this.#run((op) => {
      const place = findInode(op, fs, ino, LOCK_READ) === null ? null : this.#placeOf(op, ino);
      const hasMoved = place !== null && this.#beliefs.get(ino) !== place;
      const path = hasMoved ? inoPath(op, fs, ino, 0, 0).path : null;
      op.apply();
      if (place !== null && fs.locks.inode(ino).working) this.#beliefs.set(ino, place);
      else this.#beliefs.delete(ino);
      return path;
    });
  }

  async #refreshSize(ino: number): Promise<null> {
    // Delete the entry before waiting. If the lock is lost again during the wait, `#note` adds a
    // new entry, which must survive.
    this.#beliefs.delete(ino);
    await this.context.sizes.learn(ino);
    return null;
  }

  /** Returns the directory's present location, or null if the directory was removed. */
  #placeOf(op: Op, ino: number): Belief | null {
    const link = nextBackref(op, this.fs, ino, 0, 0);
    return link === null ? null : placeOf(link.dir, link.pos);
  }

  /**
   * Runs `act`, and returns null on any FsError, such as a damaged inode. The programs that use the
   * inode get the error from their own calls.
   */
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

  /** Compares a batch of inodes with the committed trees, if the trees have changed. */
  async #look(): Promise<void> {
    const { fs } = this, beliefs = this.#beliefs, slice = new TimeSlice(fs.clock);
    const [sb, roots] = await fs.committed.read((sb) => [sb, this.#rootsOf(sb)] as const);
    if (roots !== this.#roots) this.#unseen = beliefs.size;
    this.#roots = roots;
    const inos = [...beliefs.keys().take(Math.min(this.#unseen, INODES_PER_LOOK))];
    const moved = new Map<number, Uint8Array>();
    this.#unseen -= inos.length;
    for (const ino of inos) {
      const before = beliefs.get(ino);
      beliefs.delete(ino);
      if (before === undefined || !fs.refs.isUsed(ino)) continue;
      if (before === OPEN_FILE && fs.refs.openCount(ino) === 0) continue;
      beliefs.set(ino, before);
      const isOutdated = (sb: SuperBlock) => this.#isOutdated(sb, ino, before);
      const isDue = fs.locks.readableInode(ino) !== null || await fs.committed.read(isOutdated, sb);
      const refresh = () => before === OPEN_FILE ? this.#refreshSize(ino) : this.#refreshPlace(ino);
      const path = isDue ? await refresh() : null;
      if (path !== null) moved.set(ino, path);
      await slice.pause();
    }
    if (moved.size === 0 || await this.kernel.lookUp([...moved.values()])) return;
    // The kernel cannot move a directory while a call is changing its old parent. Try again after
    // the next commit, which that change will cause.
    for (const ino of moved.keys()) beliefs.set(ino, ELSEWHERE);
  }

  /** Returns a fingerprint of the item trees, which stays the same if a commit changes no item. */
  #rootsOf(sb: SuperBlock): string {
    const seqs = [sb.fsRoot.ref.seqLo];
    forEachLogTree(this.fs, sb.logsRoot, (lt) => void seqs.push(lt.itemRoot.ref.seqLo));
    return seqs.join();
  }

  #isOutdated(sb: SuperBlock, ino: number, belief: Belief): boolean {
    const trees = new ItemTrees(this.fs.cache, sb);
    if (belief === OPEN_FILE) {
      const item = trees.item(inodeKey(ino));
      return item !== null && this.context.sizes.mayDiffer(ino, Inode.at(item.val).size);
    }
    const [link] = trees.items(backrefKey(ino, 0, 0), lastInodeKey(ino, TYPE_LINK_BACKREF));
    return link !== undefined && placeOf(link.key.second, link.key.third) !== belief;
  }
}
