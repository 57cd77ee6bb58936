/**
 * Where the copies of each pack are: attributes of `.archive/packs/XX/ID`.
 *
 * Invariants:
 * - A copy is recorded after it was verified, by the id on its target's label: a name in the
 *   configuration can come to mean another place.
 * - Each copy is an attribute of its own, so that processes do not undo each other's findings.
 */

import { FsError } from "../../fs/io/errors.ts";
import type { InodeInfo, Volume } from "../../fs/live/volume.ts";
import { ensureRecordFile, type Home, PREFIX, PRIVATE_DIRECTORY } from "./home.ts";
import { changeOne, describeOne, ensure } from "./inodes.ts";
import { INCOMPLETE } from "./queues.ts";

export interface PackFacts {
  readonly id: string;
  readonly size: number;
  /** Stands for all of its bytes (archive/pack/manifest.ts). */
  readonly seal: string;
  /** Names of the targets that it was made for. */
  readonly targets: readonly string[];
  /** How many it holds; unknown for a record that was made from a manifest. */
  readonly pieces?: number | undefined;
}

export interface Copy {
  readonly key: string;
  readonly state: "verified" | "bad";
  /** When that was found. */
  readonly at: number;
}

export interface PackRecord extends PackFacts {
  readonly ino: number;
  /** By the id of the target. */
  readonly copies: Map<string, Copy>;
  /** Once no copy is whole: whether it held earlier or deleted versions then. */
  hadHistory?: boolean | undefined;
}

const FACTS = `${PREFIX}pack`;
const COPY = `${PREFIX}copy.`;
const HISTORY = `${PREFIX}history`;
const QUEUED = INCOMPLETE.entry(0);

/** Null for an inode that is no record. */
export function recordOf({ ino, xattrs }: Pick<InodeInfo, "ino" | "xattrs">): PackRecord | null {
  const facts = xattrs.get(FACTS), copies = new Map<string, Copy>();
  if (facts === undefined) return null;
  for (const [name, value] of xattrs) {
    if (name.startsWith(COPY)) copies.set(name.slice(COPY.length), JSON.parse(value));
  }
  const history = xattrs.get(HISTORY), record = { ...JSON.parse(facts) as PackFacts, ino, copies };
  return history === undefined ? record : { ...record, hadHistory: history === "true" };
}

/** Remembers what it has read: make one for each batch of work. */
export class PackRecords {
  readonly #volume: Volume;
  readonly #home: Home;
  readonly #known = new Map<string, Promise<PackRecord | null>>();

  constructor({ volume, home }: { volume: Volume; home: Home }) {
    this.#volume = volume;
    this.#home = home;
  }

  get(id: string): Promise<PackRecord | null> {
    if (!this.#known.has(id)) this.#known.set(id, this.#read(id));
    return this.#known.get(id)!;
  }

  async #read(id: string): Promise<PackRecord | null> {
    let ino: number | null = this.#home.ino;
    for (const name of ["packs", id.slice(0, 2), id]) {
      ino = await this.#volume.lookup({ parent: ino, name });
      if (ino === null) return null;
    }
    return recordOf(await describeOne(this.#volume, ino));
  }

  async *all(): AsyncIterable<PackRecord> {
    const volume = this.#volume;
    const top = await volume.lookup({ parent: this.#home.ino, name: "packs" });
    if (top === null) return;
    for (const folder of (await Array.fromAsync(volume.list(top))).flat()) {
      for await (const entries of volume.list(folder.ino)) {
        for (const info of await volume.describe(entries.map((entry) => entry.ino))) {
          if (info instanceof FsError) throw info;
          const record = recordOf(info);
          if (record !== null) yield record;
        }
      }
    }
  }

  /** It counts as incomplete until `setComplete`. */
  async add({ id, size, seal, targets, pieces }: PackFacts): Promise<PackRecord> {
    const facts = { id, size, seal, targets, pieces };
    let parent = this.#home.ino;
    for (const name of ["packs", id.slice(0, 2)]) {
      parent = await ensure(this.#volume, { parent, name }, PRIVATE_DIRECTORY);
    }
    const ino = await ensureRecordFile(this.#volume, { parent, name: id });
    await changeOne(this.#volume, { ino, set: [QUEUED, [FACTS, JSON.stringify(facts)]] });
    this.#known.delete(id);
    return { ...facts, ino, copies: new Map() };
  }

  /** A copy that turns bad or good makes its pack incomplete, until somebody has looked at all. */
  async setCopy(record: PackRecord, targetId: string, copy: Copy): Promise<void> {
    const entry = [COPY + targetId, JSON.stringify(copy)] as const;
    const set = copy.state !== record.copies.get(targetId)?.state ? [QUEUED, entry] : [entry];
    await changeOne(this.#volume, { ino: record.ino, set });
    record.copies.set(targetId, copy);
  }

  setHadHistory(record: PackRecord, hadHistory: boolean): Promise<void> {
    record.hadHistory = hadHistory;
    return changeOne(this.#volume, { ino: record.ino, set: [[HISTORY, `${hadHistory}`]] });
  }

  setComplete({ ino }: PackRecord, isComplete = true): Promise<void> {
    const change = isComplete ? { ino, remove: [QUEUED[0]] } : { ino, set: [QUEUED] };
    return changeOne(this.#volume, change);
  }
}
