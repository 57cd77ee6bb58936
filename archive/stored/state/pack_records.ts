/**
 * Reads and writes the records of packs. A pack's record lists its copies, in attributes of the
 * file `.archive/packs/XX/ID`.
 *
 * Invariants:
 * - A copy is recorded only after it has been verified. It is recorded under the id in its target's
 *   label, because a name in the configuration can be reused for another target.
 * - Each copy is a separate attribute, so that processes cannot overwrite each other's findings
 *   about other copies.
 */

import { HOME_NAME } from "../../../format/archive_names.ts";
import { ENOENT, ENOSPC } from "../../../format/errno.ts";
import { errnoOf, FsError, nullFor } from "../../../fs/io/errors.ts";
import type { InodeChange, InodeInfo, Volume } from "../../../fs/live/volume.ts";
import { NotUnderstoodError } from "../../base/errors.ts";
import { ANY_OBJECT, parseJson } from "../../base/json.ts";
import type { PackHead } from "../pack/manifest.ts";
import { ensureRecordFile, type Home, PREFIX, PRIVATE_DIRECTORY } from "./home.ts";
import { changeAll, changeOne, describePresent, ensure } from "./inodes.ts";
import { INCOMPLETE, NEW_PACKS } from "./queues.ts";
import { hasFingerprint, RecordFolders } from "./record_folders.ts";
import { packTag } from "./stamp.ts";

export interface PackFacts {
  readonly id: string;
  readonly size: number;
  /** A checksum that covers all of the pack's bytes (archive/stored/pack/manifest.ts). */
  readonly seal: string;
  /** The names of the targets that should have the pack. Names can be added and removed later. */
  readonly targets: readonly string[];
  /** The number of pieces in the pack, if it is known. */
  readonly pieces?: number | undefined;
  readonly repacked?: PackHead["repacked"];
}

export interface Copy {
  readonly key: string;
  readonly state: "verified" | "bad";
  /** When the copy was last found to be in this state. */
  readonly at: number;
  /** When this key was first recorded. If absent, that time is `at`. */
  readonly stored?: number | undefined;
  /** Set while reads fail without proving the copy bad: the times of the first and last failure. */
  readonly failure?: { readonly since: number; readonly at: number } | undefined;
}

export interface PackRecord extends PackFacts {
  readonly ino: number;
  /** The pack's copies, by the id of the target. */
  readonly copies: Map<string, Copy>;
  /**
   * True if the pack may have held earlier versions or deleted files. The field is set only after
   * the pack has lost its last good copy.
   */
  hadHistory?: boolean | undefined;
  /**
   * The estimated number of needed bytes in the pack when repacking was last found not to be
   * worthwhile.
   */
  readonly leanAt?: number | undefined;
  /**
   * The names of the targets whose listing has shown a copy that is not in `copies`, and has yet to
   * be read back.
   */
  readonly unread?: readonly string[] | undefined;
}

const FACTS = `${PREFIX}pack`;
const COPY = `${PREFIX}copy.`;
const HISTORY = `${PREFIX}history`;
const LEAN = `${PREFIX}lean`;
const UNREAD = `${PREFIX}unread.`;
const QUEUED = INCOMPLETE.entry(0);

function parsed<T>(ino: number, text: string): T {
  const value = parseJson<T>(text, ANY_OBJECT);
  if (value !== null) return value;
  const what = `the record of a pack (inode ${ino}) cannot be understood`;
  throw new NotUnderstoodError(`${what}: it needs a newer scoutfs, or is damaged`);
}

export const hasFacts = ({ xattrs }: InodeInfo): boolean => xattrs.has(FACTS);

/** Parses a pack's record. Returns null if the inode is not a record. */
export function recordOf({ ino, xattrs }: Pick<InodeInfo, "ino" | "xattrs">): PackRecord | null {
  const facts = xattrs.get(FACTS);
  if (facts === undefined) return null;
  const copies = new Map<string, Copy>();
  for (const [name, value] of xattrs) {
    if (name.startsWith(COPY)) copies.set(name.slice(COPY.length), parsed(ino, value));
  }
  const unread = [...xattrs.keys()].flatMap((n) =>
    n.startsWith(UNREAD) ? n.slice(UNREAD.length) : []
  );
  const history = xattrs.get(HISTORY), record = { ...parsed<PackFacts>(ino, facts), ino, copies };
  return {
    ...record,
    ...unread.length > 0 && { unread },
    ...history !== undefined && { hadHistory: history === "true" },
    ...xattrs.has(LEAN) && { leanAt: Number(xattrs.get(LEAN)) },
  };
}

export const storedAt = (copy: Copy): number => copy.stored ?? copy.at;

/**
 * Like `recordOf` for a result of `describe`. Returns null for a deleted inode, and throws other
 * errors.
 */
export function recordIn(info: InodeInfo | FsError): PackRecord | null {
  if (!(info instanceof FsError)) return recordOf(info);
  if (info.errno === ENOENT) return null;
  throw info;
}

export const factsOf = ({ id, size, seal, targets, pieces, repacked }: PackFacts): PackFacts => (
  { id, size, seal, targets, pieces, ...repacked && { repacked } }
);

const namesOf = (id: string): string[] => ["packs", id.slice(0, 2), id];

/** Returns the path of the pack's record, relative to the volume's root. */
export const recordPathOf = (id: string): string => [HOME_NAME, ...namesOf(id)].join("/");

/** Caches the records that it has read, so create a new instance for each batch of work. */
export class PackRecords {
  readonly #volume: Volume;
  readonly #home: Home;
  readonly #folders: RecordFolders;
  readonly #known = new Map<string, Promise<PackRecord | null>>();

  constructor({ volume, home }: { volume: Volume; home: Home }) {
    this.#volume = volume;
    this.#home = home;
    this.#folders = new RecordFolders({ volume, home });
  }

  get(id: string): Promise<PackRecord | null> {
    if (!this.#known.has(id)) this.#known.set(id, this.#read(id));
    return this.#known.get(id)!;
  }

  async #read(id: string): Promise<PackRecord | null> {
    const ino = await this.#inodeOf(id);
    return ino === null ? null : await this.#at(ino);
  }

  async #inodeOf(id: string): Promise<number | null> {
    let ino: number | null = this.#home.ino;
    for (const name of namesOf(id)) {
      ino = await this.#volume.lookup({ parent: ino, name });
      if (ino === null) return null;
    }
    return ino;
  }

  async #at(ino: number): Promise<PackRecord | null> {
    return recordIn((await this.#volume.describe([ino]))[0]);
  }

  /** Reads the record from the volume again, and replaces the cached record. */
  reread(id: string): Promise<PackRecord | null> {
    this.#known.delete(id);
    return this.get(id);
  }

  async *all(): AsyncIterable<PackRecord> {
    for (const folder of (await this.#folders.list()).values()) yield* this.allIn(folder);
  }

  /** Yields the records in one folder. `folder` is an inode number from `RecordFolders.list`. */
  async *allIn(folder: number): AsyncIterable<PackRecord> {
    for await (const infos of this.inodesIn(folder)) {
      for (const info of infos) {
        const record = recordIn(info);
        if (record !== null) yield record;
      }
    }
  }

  /** Yields batches of a folder's inodes, and omits those that are deleted during the listing. */
  async *inodesIn(folder: number): AsyncIterable<(InodeInfo | FsError)[]> {
    for await (const entries of this.#volume.list(folder)) {
      const infos = await this.#volume.describe(entries.map((entry) => entry.ino));
      yield infos.filter((info) => !(info instanceof FsError && info.errno === ENOENT));
    }
  }

  /**
   * Creates a record without copies, or replaces the facts of an existing record. The record stays
   * in the queue `INCOMPLETE` until `setComplete`. The result lists no copies in either case.
   */
  async add(pack: PackFacts): Promise<PackRecord> {
    const facts = factsOf(pack), { id } = facts;
    let parent = this.#home.ino;
    for (const name of ["packs", id.slice(0, 2)]) {
      parent = await ensure(this.#volume, { parent, name }, PRIVATE_DIRECTORY);
    }
    const ino = await ensureRecordFile(this.#volume, { parent, name: id });
    await changeOne(this.#volume, {
      ino,
      set: [QUEUED, NEW_PACKS.entry(0), [FACTS, JSON.stringify(facts)]],
    });
    this.#known.delete(id);
    return { ...facts, ino, copies: new Map() };
  }

  /**
   * Records a copy. If the target had no copy, or the copy has changed its state or cannot be read,
   * the pack is also queued as incomplete, so that all its copies are reviewed. The volume is not
   * changed if a drain has removed the copy since `record` was read.
   */
  async setCopy(record: PackRecord, targetId: string, found: Copy): Promise<void> {
    const had = record.copies.get(targetId);
    const copy = had?.key === found.key ? { ...found, stored: storedAt(had) } : found;
    record.copies.set(targetId, copy);
    if (had !== undefined && !(await this.#at(record.ino))?.copies.has(targetId)) return;
    const entry = [COPY + targetId, JSON.stringify(copy)] as const;
    await this.#change(record, {
      set: copy.state !== had?.state || copy.failure ? [QUEUED, entry] : [entry],
    });
  }

  setHadHistory(record: PackRecord, hadHistory: boolean): Promise<void> {
    record.hadHistory = hadHistory;
    return this.#change(record, { set: [[HISTORY, `${hadHistory}`]] });
  }

  setLean(record: PackRecord, neededBytes: number): Promise<void> {
    return this.#change(record, { set: [[LEAN, `${neededBytes}`]] });
  }

  setUnread(record: PackRecord, name: string, isUnread: boolean): Promise<void> {
    return this.#change(
      record,
      isUnread ? { set: [QUEUED, [UNREAD + name, ""]] } : { remove: [UNREAD + name] },
    );
  }

  setComplete(record: PackRecord, isComplete = true): Promise<void> {
    return this.#change(record, isComplete ? { remove: [QUEUED[0]] } : { set: [QUEUED] });
  }

  /**
   * Queues the pack as incomplete. A record that is already queued is left alone, because each
   * change would be written to the catalog.
   */
  async ensureIncomplete(id: string): Promise<void> {
    const ino = await this.#inodeOf(id);
    const infos = ino === null ? [] : await describePresent(this.#volume, [ino]);
    const complete = infos.filter((info) => !INCOMPLETE.has(info));
    await changeAll(this.#volume, complete.map(({ ino }) => ({ ino, set: [QUEUED] })));
  }

  /** Records that the pack has no copy on this target, and needs none there. */
  dropCopy(record: PackRecord, name: string, targetId: string): Promise<void> {
    const facts = { ...factsOf(record), targets: record.targets.filter((other) => other !== name) };
    return this.#change(record, {
      set: [[FACTS, JSON.stringify(facts)]],
      remove: [COPY + targetId, UNREAD + name],
    });
  }

  async remove({ id, ino }: PackRecord): Promise<void> {
    const volume = this.#volume;
    try {
      const [info] = await volume.describe([ino]);
      if (info instanceof FsError) throw info;
      await volume.setFields(ino, { retention: false });
      for (const link of info.links) await volume.remove(link);
      if (hasFingerprint(info, id)) await this.#excuseRemoval(id);
    } catch (e) {
      if (errnoOf(e) !== ENOENT) throw e;
    }
    this.#known.delete(id);
  }

  /**
   * Subtracts a removed record's fingerprint from its folder's expected sum, so that the keeper
   * does not search for a lost record. Does nothing if the stamp of some file still refers to the
   * pack.
   */
  async #excuseRemoval(id: string): Promise<void> {
    for await (const inos of this.#volume.search(packTag(id))) if (inos.length > 0) return;
    await this.#folders.forget(id).catch(nullFor(ENOSPC));
  }

  /** Changes the record, and ignores the failure if the pack has been reclaimed meanwhile. */
  #change({ ino }: PackRecord, change: Omit<InodeChange, "ino">): Promise<void> {
    return changeAll(this.#volume, [{ ino, ...change }]);
  }
}
