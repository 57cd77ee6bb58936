/**
 * Where the copies of each pack are: attributes of `.archive/packs/XX/ID`.
 *
 * Invariants:
 * - A copy is recorded after it was verified, by the id on its target's label: a name in the
 *   configuration can come to mean another place.
 * - Each copy is an attribute of its own, so that processes do not undo each other's findings.
 */

import { HOME_NAME } from "../../../format/archive_names.ts";
import { ENOENT, ENOSPC } from "../../../format/errno.ts";
import { errnoOf, FsError } from "../../../fs/io/errors.ts";
import { nullFor } from "../../../fs/live/descriptor.ts";
import type { InodeChange, InodeInfo, Volume } from "../../../fs/live/volume.ts";
import { NotUnderstoodError } from "../../base/errors.ts";
import { parseJson } from "../../base/json.ts";
import type { PackHead } from "../pack/manifest.ts";
import { ensureRecordFile, type Home, PREFIX, PRIVATE_DIRECTORY } from "./home.ts";
import { changeAll, changeOne, describePresent, ensure } from "./inodes.ts";
import { INCOMPLETE, NEW_PACKS } from "./queues.ts";
import { hasFingerprint, RecordFolders } from "./record_folders.ts";
import { packTag } from "./stamp.ts";

export interface PackFacts {
  readonly id: string;
  readonly size: number;
  /** Stands for all of its bytes (archive/stored/pack/manifest.ts). */
  readonly seal: string;
  /** Names of the targets that it was made for. */
  readonly targets: readonly string[];
  /** How many it holds; unknown for a record that was made from a manifest. */
  readonly pieces?: number | undefined;
  readonly repacked?: PackHead["repacked"];
}

export interface Copy {
  readonly key: string;
  readonly state: "verified" | "bad";
  /** When that was found. */
  readonly at: number;
  /** When this key was first recorded, where that is not `at`. */
  readonly stored?: number | undefined;
  /** Since when reading it fails without proving it bad, and when that was last tried. */
  readonly failure?: { readonly since: number; readonly at: number } | undefined;
}

export interface PackRecord extends PackFacts {
  readonly ino: number;
  /** By the id of the target. */
  readonly copies: Map<string, Copy>;
  /** Once no copy is whole: whether it held earlier or deleted versions then. */
  hadHistory?: boolean | undefined;
  /** The bytes that seemed needed when repacking it turned out to gain too little. */
  readonly leanAt?: number | undefined;
  /** Names of the targets on which a restore saw it without a recorded copy, until that is read. */
  readonly unread?: readonly string[] | undefined;
}

const FACTS = `${PREFIX}pack`;
const COPY = `${PREFIX}copy.`;
const HISTORY = `${PREFIX}history`;
const LEAN = `${PREFIX}lean`;
const UNREAD = `${PREFIX}unread.`;
const QUEUED = INCOMPLETE.entry(0);

function parsed<T>(ino: number, text: string): T {
  const value = parseJson<T>(text, (value) => typeof value === "object");
  if (value !== null) return value;
  const what = `the record of a pack (inode ${ino}) cannot be understood`;
  throw new NotUnderstoodError(`${what}: it needs a newer scoutfs, or is damaged`);
}

export const hasFacts = ({ xattrs }: InodeInfo): boolean => xattrs.has(FACTS);

/** Null for an inode that is no record. */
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

/** Null also for a record that has been removed. */
export function recordIn(info: InodeInfo | FsError): PackRecord | null {
  if (!(info instanceof FsError)) return recordOf(info);
  if (info.errno === ENOENT) return null;
  throw info;
}

export const factsOf = ({ id, size, seal, targets, pieces, repacked }: PackFacts): PackFacts => (
  { id, size, seal, targets, pieces, ...repacked && { repacked } }
);

const namesOf = (id: string): string[] => ["packs", id.slice(0, 2), id];

/** From the volume's root. */
export const recordPathOf = (id: string): string => [HOME_NAME, ...namesOf(id)].join("/");

/** Remembers what it has read: make one for each batch of work. */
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

  /** As it is now, and so from now on. */
  reread(id: string): Promise<PackRecord | null> {
    this.#known.delete(id);
    return this.get(id);
  }

  async *all(): AsyncIterable<PackRecord> {
    for (const folder of (await this.#folders.list()).values()) yield* this.allIn(folder);
  }

  /** `folder`: the inode of one of `RecordFolders`. */
  async *allIn(folder: number): AsyncIterable<PackRecord> {
    for await (const infos of this.inodesIn(folder)) {
      for (const info of infos) {
        const record = recordIn(info);
        if (record !== null) yield record;
      }
    }
  }

  /** Batches of what is in a folder, without what is removed meanwhile. */
  async *inodesIn(folder: number): AsyncIterable<(InodeInfo | FsError)[]> {
    for await (const entries of this.#volume.list(folder)) {
      const infos = await this.#volume.describe(entries.map((entry) => entry.ino));
      yield infos.filter((info) => !(info instanceof FsError && info.errno === ENOENT));
    }
  }

  /** It counts as incomplete until `setComplete`. */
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
   * A copy that turns bad or good makes its pack incomplete, until somebody has looked at all. News of
   * one that was drained meanwhile is dropped.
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

  /** It changes no record that is incomplete already: each change would go into the catalog. */
  async ensureIncomplete(id: string): Promise<void> {
    const ino = await this.#inodeOf(id);
    const infos = ino === null ? [] : await describePresent(this.#volume, [ino]);
    const complete = infos.filter((info) => !INCOMPLETE.has(info));
    await changeAll(this.#volume, complete.map(({ ino }) => ({ ino, set: [QUEUED] })));
  }

  /** The pack has no copy on that target any more, and is to get none. */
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

  /** Spares the keeper a search of the folder for lost records, unless files still name the pack. */
  async #excuseRemoval(id: string): Promise<void> {
    for await (const inos of this.#volume.search(packTag(id))) if (inos.length > 0) return;
    await this.#folders.forget(id).catch(nullFor(ENOSPC));
  }

  /** The pack may have been reclaimed meanwhile. */
  #change({ ino }: PackRecord, change: Omit<InodeChange, "ino">): Promise<void> {
    return changeAll(this.#volume, [{ ino, ...change }]);
  }
}
