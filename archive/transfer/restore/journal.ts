/**
 * The journal of a recovery lists the paths that `restore --all` has created or found in this
 * volume, with their inodes. A repeated restore uses it to decide whether a file is missing or
 * stale, or whether users have deleted, renamed or changed it (docs/spec/archive-format.md).
 *
 * Invariants:
 * - An entry is written after its inode, on the same node. So no crash leaves an entry without its
 *   file.
 * - If a repair by fsck may have dropped files, the entries from before that repair are ignored.
 * - An emptied volume means that the administrator wants to start over, so the next restore
 *   discards all entries. It first marks the volume as partial again, and forgets which nodes have
 *   ended their shares (shares.ts).
 * - A path without an entry counts as missing, so losing the journal loses no file.
 */

import { LOCAL_PREFIX } from "../../../format/archive_names.ts";
import { ROOT_INO } from "../../../format/constants.ts";
import type { Volume } from "../../../fs/live/volume.ts";
import type { ArchiveEnv } from "../../base/env.ts";
import type { Tables } from "../../base/tables.ts";
import type { InodeRecord } from "../../stored/catalog/record.ts";
import { ensureRecordFile, type Home, PRIVATE_DIRECTORY } from "../../stored/state/home.ts";
import { changeOne, describeOne, ensure, isDirectory } from "../../stored/state/inodes.ts";
import { rightsOf } from "../../stored/state/rights.ts";
import { sha256OfText } from "../../base/text_checksum.ts";
import type { Item } from "../history/inventory.ts";
import { contentsKeyOf } from "../history/late_history.ts";
import type { RestoreRequest } from "../history/results.ts";
import { LOST } from "../restore_plan/planner.ts";
import { forgetShares } from "./shares.ts";

const FOLDER = "restored", PREFIX = `${LOCAL_PREFIX}restored.`;
const ENTRIES_PER_BATCH = 512, ENTRIES_PER_FILE = 4096, BATCHES_PER_FILE = 256;

export interface JournalEntry {
  /** The inode number in this volume. */
  readonly ino: number;
  /** The inode number in the archive. */
  readonly archivedIno: number;
  readonly contents: string;
  /**
   * The result of `stateOf` for the file when it was restored. Empty if the administrator chose
   * this version with `--at`. For a directory, a hash of the rights that the archive had for it.
   */
  readonly state: string;
}

interface JournalBatch {
  readonly at: number | null;
  readonly repairAt: number;
  readonly entries: [key: string, ino: number, archived: number, contents: string, state: string][];
}

/** Returns a 96-bit hash. */
const digestOf = (...values: unknown[]): string =>
  sha256OfText(JSON.stringify(values)).slice(0, 16);

export const contentsOf = (item: Item): string => digestOf(contentsKeyOf(item));

/**
 * Returns a hash of the size, version, mtime, ctime, mode and owner, to detect changes by users.
 */
export const stateOf = ({ size, version, mtime, ctime, mode, uid, gid }: InodeRecord): string =>
  digestOf(size, size > 0 && version, mtime, ctime, mode, uid, gid);

const rightsDigestOf = ({ record }: Item): string => {
  const { mode, uid, gid, acl } = rightsOf(record);
  return digestOf(mode, uid, gid, acl);
};

/**
 * Whether the root has only dot files and `lost+found`, as after an administrator has emptied it.
 */
async function isEmptied(volume: Volume): Promise<boolean> {
  for await (const entries of volume.list(ROOT_INO)) {
    if (entries.some(({ name }) => !name.startsWith(".") && name !== LOST)) return false;
  }
  return true;
}

export class Journal {
  #isEmpty = true;
  readonly #pending: JournalBatch["entries"] = [];
  #file: { ino: number; entries: number; batches: number } | null = null;

  private constructor(
    private readonly env: ArchiveEnv,
    private readonly home: Home | null,
    private readonly tables: Tables,
    private readonly head: Omit<JournalBatch, "entries">,
  ) {}

  /**
   * Loads the journal. A restore with `--at` uses only the entries of restores to the same time.
   */
  static async load(env: ArchiveEnv, home: Home | null, tables: Tables, request: RestoreRequest) {
    const { at = null, dryRun } = request;
    const { volume } = env, repairAt = (await volume.damage())?.lossyRepairAt ?? 0;
    const journal = new Journal(env, home, tables, { at, repairAt });
    tables.define(`
      CREATE TABLE journal (key TEXT, ino INT, archivedIno INT, contents TEXT, state TEXT,
        PRIMARY KEY (key, ino, contents)) WITHOUT ROWID`);
    const folder = home && await volume.lookup({ parent: home.ino, name: FOLDER });
    const isVoid = folder !== null && await isEmptied(volume);
    let hasBegunAgain = false;
    const discard = async (ino: number, name: string) => {
      if (!hasBegunAgain) {
        await home!.set("partial", true);
        await forgetShares({ volume, home: home! });
        hasBegunAgain = true;
      }
      // Remove only the attribute and not the journal's file, since another share may be adding to
      // it.
      await changeOne(volume, { ino, remove: [name] });
    };
    for await (const files of folder === null ? [] : volume.list(folder)) {
      for (const { ino } of files) {
        for (const [name, text] of (await describeOne(volume, ino)).xattrs) {
          if (!name.startsWith(PREFIX)) continue;
          if (!isVoid) journal.#insert(JSON.parse(text));
          else if (!dryRun) await discard(ino, name);
        }
        await env.clock.sleep(0);
      }
    }
    return journal;
  }

  #insert({ at, repairAt, entries }: JournalBatch): void {
    if (repairAt !== this.head.repairAt || (this.head.at ?? at) !== at) return;
    this.#isEmpty = false;
    for (const entry of entries) {
      this.tables.run("REPLACE INTO journal VALUES (?, ?, ?, ?, ?)", ...entry);
    }
  }

  /** True if this restore has `--at`, and so may restore older versions than the newest. */
  get goesBack(): boolean {
    return this.head.at !== null;
  }

  /** Returns the entries that earlier restores have written for this path of this era. */
  entriesOf(era: number, path: string): JournalEntry[] {
    if (this.#isEmpty) return [];
    return this.tables.all("SELECT * FROM journal WHERE key = ?", digestOf(era, path));
  }

  /**
   * Whether an earlier restore took the directory when the archive had these same rights for it.
   * If the directory is more open now, then users of this volume have opened it.
   */
  hadRights(era: number, path: string, dir: Item): boolean {
    return this.entriesOf(era, path).some(({ state }) => state === rightsDigestOf(dir));
  }

  /** Adds an entry, which `flush` writes to the volume. Only a file must have an `item`. */
  add(era: number, path: string, ino: number, item: Item | null = null): void {
    const key = digestOf(era, path);
    if (item === null || isDirectory(item.record)) {
      this.#pending.push([key, ino, 0, "", item === null ? "" : rightsDigestOf(item)]);
    } else {
      const state = this.goesBack ? "" : stateOf(item.record);
      this.#pending.push([key, ino, item.record.ino, contentsOf(item), state]);
    }
  }

  async flush(): Promise<void> {
    while (this.#pending.length > 0) {
      const entries = this.#pending.splice(0, ENTRIES_PER_BATCH);
      const text = JSON.stringify({ ...this.head, entries }), name = digestOf(text);
      const file = this.#file ??= { ino: await this.#newFile(name), entries: 0, batches: 0 };
      await changeOne(this.env.volume, { ino: file.ino, set: [[PREFIX + name, text]] });
      file.entries += entries.length;
      if (++file.batches === BATCHES_PER_FILE || file.entries >= ENTRIES_PER_FILE) {
        this.#file = null;
      }
    }
  }

  async #newFile(name: string): Promise<number> {
    const { volume } = this.env;
    const parent = await ensure(
      volume,
      { parent: this.home!.ino, name: FOLDER },
      PRIVATE_DIRECTORY,
    );
    return await ensureRecordFile(volume, { parent, name });
  }
}
