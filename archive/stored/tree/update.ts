/**
 * Brings the tree index up to date, by following the volume's changes rather than scanning all
 * files.
 *
 * The volume's meta_seq index lists the changed inodes, but not the deleted ones. Deletions are
 * found by the sizes of directories: a directory's size is the sum of its names' lengths, so the
 * update lists each directory whose size differs from the total length of its names in the index.
 *
 * Invariants:
 * - An update can be interrupted anywhere, and the next update resumes there.
 * - An inode that was read with uncommitted changes is read again by the next update, because a
 *   crash can undo those changes.
 */

import { EDQUOT, ENOENT, ENOSPC } from "../../../format/errno.ts";
import { bytesOfText } from "../../../format/text.ts";
import { FsError, nullFor } from "../../../fs/io/errors.ts";
import type { MeasuredInode, Position } from "../../../fs/live/volume.ts";
import { loadedAhead } from "../../base/ahead.ts";
import { rethrowIfFatal } from "../../base/errors.ts";
import { batchesOf, InodeSet } from "../catalog/inode_set.ts";
import { sha256Of } from "../pack/manifest.ts";
import { awaitCommits } from "../state/barrier.ts";
import type { Archive } from "../state/home.ts";
import { isDirectory } from "../state/inodes.ts";
import { FOREVER, START } from "../state/queues.ts";
import { TreeChanges } from "./changes.ts";
import { entriesOf, isNameless } from "./entry.ts";
import type { TreeIndex } from "./tree_index.ts";

const PROGRESS_MS = 10_000;
const BATCH = 1024;

type MeasuredInodes = readonly (readonly [ino: number, MeasuredInode | FsError])[];

class TreeUpdate {
  /** The first failure to read an inode. The next update tries that inode again. */
  doubt: string | null = null;

  /** `seq` is a meta_seq up to which all transactions are committed. */
  constructor(
    private readonly archive: Archive,
    private readonly tree: TreeIndex,
    private readonly seq: number,
  ) {}

  async run(): Promise<void> {
    const { tree } = this;
    tree.db.change(() => tree.carryOver());
    await this.#walkChanged();
    await this.#walkChanging();
    while (await this.#lookAtDue() || await this.#checkDue());
  }

  async #walkChanged(): Promise<void> {
    const { tree, archive: { volume, clock, monitor } } = this, from = tree.state.next;
    const describe = (entries: Position[]) => this.#describe(entries.map(({ ino }) => ino));
    const walk = loadedAhead(volume.walk("meta_seq", from, this.seq), describe);
    let toldAt = clock.monotonic();
    for await (const [entries, described] of walk) {
      const { seq, ino } = entries.at(-1)!;
      this.#apply(described, () => tree.setState({ next: { seq, ino: ino + 1 } }));
      if (clock.monotonic() - toldAt < PROGRESS_MS) continue;
      toldAt = clock.monotonic();
      monitor.log(`indexing the tree: ${Math.floor(100 * seq / (this.seq + 1))}%`);
    }
  }

  /**
   * Indexes the inodes that keep changing. They are always in an open transaction, so a walk of
   * meta_seq omits them.
   */
  async #walkChanging(): Promise<void> {
    const { tree, archive: { volume } } = this, from = { seq: tree.state.seq + 1, ino: 0 };
    const sql = `SELECT value ->> 'ino' FROM json_each(?) WHERE NOT EXISTS
      (SELECT 1 FROM entries WHERE ino = value ->> 'ino' AND metaSeq >= value ->> 'seq')`;
    for await (const entries of volume.walk("committed_meta_seq", from, FOREVER)) {
      const inos = tree.db.lists(sql, JSON.stringify(entries)).map(([ino]) => ino as number);
      if (inos.length > 0) this.#apply(await this.#describe(inos));
    }
  }

  async #lookAtDue(): Promise<boolean> {
    const inos = this.tree.due("look");
    if (inos.length === 0) return false;
    this.#apply(await this.#describe(inos), () => this.tree.finish("look", inos));
    return true;
  }

  async #checkDue(): Promise<boolean> {
    const { tree } = this, inos = tree.due("check");
    if (inos.length === 0) return false;
    const described = await this.#describe(inos);
    const dirs = this.#differing(described);
    this.#apply(described, () => {
      tree.finish("check", inos);
      tree.schedule("listed", dirs);
    });
    for (const dir of dirs) await this.#list(dir).catch((e) => this.#warn(dir, rethrowIfFatal(e)));
    return true;
  }

  /**
   * Returns the directories whose indexed names do not add up to their size, except `.archive` and
   * those that this update has already listed.
   */
  #differing(described: MeasuredInodes): number[] {
    const { tree, archive: { home } } = this;
    return described.filter(([ino, info]) =>
      !(info instanceof FsError) && isDirectory(info) && ino !== home.ino &&
      info.size !== tree.sizeByNames(ino) && !tree.isDue("listed", ino)
    ).map(([ino]) => ino);
  }

  async #list(dir: number): Promise<void> {
    const { tree } = this, present = new InodeSet(), known = new InodeSet();
    for await (const entries of this.archive.volume.list(dir)) {
      for (const { ino } of entries) present.add(ino);
    }
    for (const inos of tree.inodesIn(dir)) for (const ino of inos) known.add(ino);
    tree.db.change(() => {
      for (const inos of [known.without(present), present.without(known)]) {
        for (const batch of batchesOf(inos, BATCH)) tree.schedule("look", batch);
      }
    });
  }

  async #describe(all: readonly number[]): Promise<MeasuredInodes> {
    const { volume, home, signal } = this.archive;
    signal.throwIfAborted();
    const inos = [...new Set(all)].filter((ino) => ino !== home.stateIno);
    return (await volume.measure(inos)).map((info, i) => [inos[i], info]);
  }

  /** Stores the inodes' entries in one transaction, which begins by calling `first`. */
  #apply(described: MeasuredInodes, first = () => {}): void {
    const { tree } = this, later: number[] = [];
    tree.db.change(() => {
      first();
      const changes = new TreeChanges(tree, this.archive.home.ino, described.map(([ino]) => ino));
      const gone: number[] = [];
      for (const [ino, info] of described) {
        if (info instanceof FsError && info.errno !== ENOENT) {
          this.#warn(ino, info);
          later.push(ino);
          continue;
        }
        const entries = info instanceof FsError ? [] : entriesOf(info);
        changes.set(ino, entries);
        if (entries.length === 0) gone.push(ino);
        // The next update must also read the inodes with uncommitted changes again, and the
        // unlinked files, whose deletion leaves no trace in any index or directory.
        const mayChange = !(info instanceof FsError) && info.metaSeq > this.seq;
        if (mayChange || entries.some(isNameless)) later.push(ino);
      }
      changes.save();
      tree.schedule("later", later);
      tree.schedule("check", this.#differing(described));
      for (const dir of gone.filter((ino) => tree.sizeByNames(ino) > 0)) {
        for (const inos of tree.inodesIn(dir)) tree.schedule("look", inos);
      }
    });
  }

  #warn(ino: number, { errno, message }: FsError): void {
    if (errno === ENOENT || this.doubt !== null) return;
    this.doubt = `cannot read inode ${ino}: ${message}`;
    this.archive.monitor.log(`warning: the index of the tree is incomplete: ${this.doubt}`);
  }
}

/**
 * Detects that the volume was rolled back to a snapshot, which loses indexed changes without any
 * walk showing it. Both the volume and the index count the index's updates. If the volume's count
 * is lower, this throws, and the index is rebuilt.
 */
async function countUpdate({ home, volume }: Archive, tree: TreeIndex, place: string) {
  const key = `tree.${sha256Of(bytesOfText(place)).slice(0, 16)}` as const;
  const counted = await home.get(key) ?? 0;
  if (counted < tree.state.serial) throw tree.db.damage("the volume has gone back in time");
  // Skip the counting on a full metadata device, which is no reason to refuse a query.
  if (await home.set(key, counted + 1).catch(nullFor(ENOSPC, EDQUOT)) === null) return;
  await volume.sync();
  tree.db.change(() => tree.setState({ serial: counted + 1 }));
}

/**
 * Throws if `fsck` has made a lossy repair since the index was begun, so that the index is rebuilt.
 * No walk shows the changes of such a repair. If the record of damage cannot be read, the check is
 * left to a later update.
 */
async function checkRepairs({ volume }: Archive, tree: TreeIndex): Promise<void> {
  const record = await volume.damage().catch(rethrowIfFatal);
  if (record === null || record instanceof FsError) return;
  const { next, repairedAt = 0 } = tree.state;
  if (record.lossyRepairAt === repairedAt) return;
  if (next.seq > START.seq) throw tree.db.damage("fsck has repaired the volume");
  tree.db.change(() => tree.setState({ repairedAt: record.lossyRepairAt }));
}

/**
 * Updates the index. `place` identifies the host and folder of the index's database. Returns why the
 * index may differ from the volume, or null.
 */
export async function updateTree(
  archive: Archive,
  tree: TreeIndex,
  place: string,
): Promise<string | null> {
  const { volume, clock, spool, monitor } = archive;
  using _lock = await spool.lock(`tree-${archive.id}`);
  const began = clock.now(), { asOf } = tree.state;
  if (asOf === null) {
    monitor.log("building this host's index of the tree; if interrupted, it resumes next time");
  }
  await checkRepairs(archive, tree);
  await countUpdate(archive, tree, place);
  const isCommitted = await awaitCommits(archive).catch(nullFor(ENOSPC, EDQUOT));
  if (!isCommitted) monitor.log("warning: the latest changes of other nodes may be left out");
  const seq = await volume.committedSeq();
  const update = new TreeUpdate(archive, tree, seq);
  await update.run();
  await countUpdate(archive, tree, place);
  tree.db.change(() => tree.setState({ seq, asOf: isCommitted ? began : asOf ?? began }));
  return update.doubt ?? (isCommitted === false ? "a node has not committed its changes" : null);
}
