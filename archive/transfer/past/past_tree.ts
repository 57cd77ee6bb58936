/**
 * Presents the archive's past as a read-only tree that can be mounted: a directory for each restore
 * point, and the link `latest`. Names and attributes come from the host's index, so only the
 * contents of files need a target.
 */

import { ROOT_INO } from "../../../format/constants.ts";
import { ENOENT, ESTALE } from "../../../format/errno.ts";
import { S_IFDIR, S_IFLNK } from "../../../format/linux.ts";
import { bytesOfText } from "../../../format/text.ts";
import { parseTags, TAG_HIDE } from "../../../format/xattr_tags.ts";
import { errnoOf, FsError } from "../../../fs/io/errors.ts";
import type {
  Guard,
  NodeAttributes,
  ReadOnlyTree,
  TreeEntry,
  TreeFile,
  User,
} from "../../../fs/io/read_only_tree.ts";
import type { ReadingEnv } from "../../base/env.ts";
import type { InodeRecord } from "../../stored/catalog/record.ts";
import { IndexError } from "../../base/database.ts";
import { type EffectiveRule, effectiveRule, limitsStaging } from "../../base/policy/policy.ts";
import { join } from "../history/paths.ts";
import type { Allowances } from "../read/allowances.ts";
import { type RefusalError, RefusalLog } from "../read/refusals.ts";
import { isDirectory, isFile } from "../../stored/state/inodes.ts";
import { ChunkCache } from "./chunk_cache.ts";
import { type Allowed, ReadTurns } from "./read_turns.ts";
import { ownPieces, PastFile } from "./file.ts";
import { LATEST_NODE, NodeNumbers, ROOT_NODE } from "./nodes.ts";
import type { NamedPoint, View } from "./view.ts";
import { Views } from "./views.ts";

export interface PastOptions extends Allowed {
  /** The time after which the targets are due to be checked again for new points. */
  readonly refreshMs: number;
  readonly allowances: Allowances;
}

const LATEST = "latest";
const BLOCK_BYTES = 4096;
const MOST_PLAIN = 16_384, MOST_GUARDS = 16_384;
/**
 * A log line is dropped if it repeats the previous line within this time. The kernel and programs
 * retry failed reads, which would flood the log.
 */
const SAME_LINE_MS = 10_000;

/**
 * Whether the attribute has the tag `hide`. The first test avoids parsing the archive's own
 * attributes, which nearly every file has.
 */
const isHidden = (name: string): boolean =>
  name.startsWith("scoutfs.hide.") ||
  name.startsWith("scoutfs.") && (parseTags(bytesOfText(name)) & TAG_HIDE) !== 0;

function dataBytesOf(record: InodeRecord): number {
  if (!isFile(record)) return 0;
  // For a file of one block, reading the stamp is not worth the time.
  const pieces = record.size > BLOCK_BYTES ? ownPieces(record) : null;
  return pieces?.reduce((bytes, { length }) => bytes + length, 0) ?? record.size;
}

function attributesOf(node: number, record: InodeRecord): NodeAttributes {
  const { mode, uid, gid, rdev = 0, size, atime, mtime, ctime, crtime } = record;
  // A link count of 1 tells find(1) and similar tools that the number of subdirectories is unknown.
  const nlink = isDirectory(record) ? 1 : record.links.length, dataBytes = dataBytesOf(record);
  return { node, mode, nlink, uid, gid, rdev, size, dataBytes, atime, mtime, ctime, crtime };
}

const directoryEntry = (name: string, node: number): TreeEntry => ({ name, node, mode: S_IFDIR });

export class PastTree implements ReadOnlyTree, Disposable {
  readonly #nodes = new NodeNumbers();
  readonly #turns: ReadTurns;
  readonly #cache: ChunkCache;
  readonly #refusals: RefusalLog;
  readonly #openedAt: number;
  /** Recently listed or looked-up nodes that are known to have no visible extended attributes. */
  readonly #plain = new Set<number>();
  #lastLine = { line: "", at: 0 };

  private constructor(private readonly views: Views, options: PastOptions) {
    const { env } = views;
    this.#turns = new ReadTurns(views, options, options.allowances);
    this.#refusals = new RefusalLog(env);
    this.#cache = new ChunkCache({ create: () => views.env.spool.create() });
    this.#openedAt = env.clock.now();
  }

  static async open(env: ReadingEnv, options: PastOptions): Promise<PastTree> {
    return new PastTree(await Views.open(env, options.refreshMs), options);
  }

  /** Works like `Views.reconfigure`. Open files continue reading from the new targets. */
  reconfigure(env: ReadingEnv): Promise<void> {
    return this.views.reconfigure(env);
  }

  get archiveId(): string {
    return this.views.current.inventory.sources.archive;
  }

  get pointCount(): number {
    return this.views.current.points.byId.size;
  }

  refresh(): Promise<void> {
    return this.views.refreshBriefly();
  }

  guardOf(dir: number): Guard | null {
    if (dir === ROOT_NODE) return null;
    const { guards } = this.views.current;
    if (!guards.has(dir)) {
      if (guards.size === MOST_GUARDS) guards.clear();
      guards.set(dir, this.#read(dir, (view, point, ino) => view.guardOf(point, ino)));
    }
    return guards.get(dir)!;
  }

  mayOpen(node: number, user: User): boolean {
    return this.#read(
      node,
      (view, point, ino) => view.mayStillRead(user, point, view.recordAt(point, ino)),
    );
  }

  attributes(node: number): NodeAttributes {
    if (node > LATEST_NODE) return attributesOf(node, this.#recordOf(node));
    const time = [Math.floor(this.#openedAt / 1000), 0] as const;
    const [mode, size] = node === ROOT_NODE
      ? [S_IFDIR | 0o555, 0]
      : [S_IFLNK | 0o777, this.views.current.points.latest?.name.length ?? 0];
    const times = { atime: time, mtime: time, ctime: time, crtime: time };
    return { node, mode, nlink: 1, uid: 0, gid: 0, rdev: 0, size, dataBytes: 0, ...times };
  }

  lookup(dir: number, name: string): NodeAttributes | null | Promise<NodeAttributes | null> {
    if (dir === ROOT_NODE) {
      return this.#inRoot(name) ?? this.views.refreshBriefly().then(() => this.#inRoot(name));
    }
    return this.#read(dir, (view, point, ino) => {
      const child = view.child(point, ino, name);
      return child && this.#attributesOfChild(point.id, child);
    });
  }

  #inRoot(name: string): NodeAttributes | null {
    const { byName, latest } = this.views.current.points, point = byName.get(name);
    if (name === LATEST && latest !== undefined) return this.attributes(LATEST_NODE);
    try {
      return point === undefined ? null : this.attributes(this.#nodes.nodeOf(point.id, ROOT_INO));
    } catch (e) {
      if (errnoOf(e) === ESTALE) return null;
      throw e;
    }
  }

  async readLink(node: number): Promise<string> {
    if (node !== LATEST_NODE) return this.#recordOf(node).target!;
    await this.views.refreshBriefly();
    const { latest } = this.views.current.points;
    if (latest === undefined) throw new FsError(ENOENT);
    return latest.name;
  }

  xattrs(node: number): ReadonlyMap<string, string> {
    if (node <= LATEST_NODE || this.#plain.has(node)) return new Map();
    return new Map(this.#recordOf(node).xattrs.filter(([name]) => !isHidden(name)));
  }

  /**
   * Returns the child's attributes. If the child has no visible extended attributes, it is added to
   * `#plain`. That saves lookups, since `ls -l` and the kernel will next ask for its ACL or
   * security label.
   */
  #attributesOfChild(pointId: string, child: InodeRecord): NodeAttributes {
    const node = this.#nodes.nodeOf(pointId, child.ino);
    if (this.#plain.size === MOST_PLAIN) this.#plain.clear();
    if (child.xattrs.every(([name]) => isHidden(name))) this.#plain.add(node);
    return attributesOf(node, child);
  }

  async list(dir: number): Promise<() => Iterator<readonly TreeEntry[]>> {
    if (dir !== ROOT_NODE) return () => this.#entriesOf(dir);
    await this.views.refreshBriefly();
    const { points } = this.views.current;
    return () => this.#entriesOfRoot(points.byName.values());
  }

  *#entriesOfRoot(points: Iterable<NamedPoint>): Generator<TreeEntry[]> {
    const entries = [directoryEntry(".", ROOT_NODE), directoryEntry("..", ROOT_NODE)];
    for (const { name, id } of points) {
      entries.push(directoryEntry(name, this.#nodes.nodeOf(id, ROOT_INO)));
    }
    if (entries.length > 2) entries.push({ name: LATEST, node: LATEST_NODE, mode: S_IFLNK });
    yield entries;
  }

  *#entriesOf(dir: number): Generator<TreeEntry[]> {
    const { pointId } = this.#nodes.inodeOf(dir), [parent] = this.#recordOf(dir).links[0] ?? [];
    const above = parent === undefined ? ROOT_NODE : this.#nodes.nodeOf(pointId, parent);
    yield [directoryEntry(".", dir), directoryEntry("..", above)];
    for (let after: string | null = ""; after !== null;) {
      const from: string = after;
      const batch = this.#read(dir, (view, point, ino) => view.children(point, ino, from));
      after = batch.next;
      yield batch.children.map(([name, child]) => {
        const attributes = this.#attributesOfChild(pointId, child);
        return { name, node: attributes.node, mode: child.mode, attributes };
      });
    }
  }

  async open(node: number, uid: number): Promise<TreeFile> {
    const { point, record, rule } = this.#read(node, (view, point, ino) => {
      const record = view.recordAt(point, ino);
      return { point, record, rule: this.#ruleOf(view, point, record) };
    });
    const log = (kind: string, message: string) =>
      this.#log(`${kind}: ${this.#pathOf(point, record)}: ${message}`);
    const parts = {
      views: this.views,
      turns: this.#turns,
      cache: this.#cache,
      log,
      logRefusal: (refusal: RefusalError) =>
        this.#refusals.log(refusal, () => `${this.#pathOf(point, record)} is not read`),
    };
    const info = { ino: record.ino, dataVersion: BigInt(record.version), xattrs: new Map() };
    return await PastFile.open(parts, point, record, { user: uid, info, rule });
  }

  /**
   * Returns the current configuration's rule for the file, using the fields and paths that it had
   * at the restore point. Returns null if no rule limits staging.
   */
  #ruleOf(
    { inventory: { history } }: View,
    point: NamedPoint,
    record: InodeRecord,
  ): EffectiveRule | null {
    const { policy } = this.views.env, { size, uid, project = "0" } = record;
    if (!limitsStaging(policy)) return null;
    const paths = record.links.map((link) => history.pathOf(point, { ...record, links: [link] }));
    return effectiveRule(policy, { size, uid, project: BigInt(project) }, paths);
  }

  /**
   * Returns the file's path for the log, or only its last name if the directories cannot be read
   * any more.
   */
  #pathOf(point: NamedPoint, record: InodeRecord): string {
    const view = this.views.current;
    try {
      return join(
        point.name,
        view.read(point.id, (now) => view.inventory.history.pathOf(now, record)),
      );
    } catch (e) {
      if (!(e instanceof FsError)) throw e;
      return `${point.name}/…/${record.links[0][1]}`;
    }
  }

  #recordOf(node: number): InodeRecord {
    return this.#read(node, (view, point, ino) => view.recordAt(point, ino));
  }

  #read<T>(node: number, work: (view: View, point: NamedPoint, ino: number) => T): T {
    const view = this.views.current, { pointId, ino } = this.#nodes.inodeOf(node);
    try {
      return view.read(pointId, (point) => work(view, point, ino));
    } catch (e) {
      if (!(e instanceof IndexError)) throw e;
      this.#log(`error: ${e.message}`);
      if (e.kind === "damaged") this.views.noteDamage(view, e);
      throw e;
    }
  }

  #log(line: string): void {
    const now = this.views.env.clock.monotonic(), last = this.#lastLine;
    if (line === last.line && now - last.at < SAME_LINE_MS) return;
    this.#lastLine = { line, at: now };
    this.views.env.monitor.log(line);
  }

  [Symbol.dispose](): void {
    this.#cache[Symbol.dispose]();
    this.views[Symbol.dispose]();
  }
}
