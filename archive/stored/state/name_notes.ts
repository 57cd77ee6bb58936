/**
 * Stores *notes* that say how long a file name has waited for a copy (copy/names.ts). A program
 * that saves by renaming creates a new inode with each save, so the inode alone would always look
 * too new to copy. All notes of a directory are stored in one attribute of the directory, so a
 * batch of new files costs one change.
 *
 * Invariants:
 * - A directory with notes is in the queue `NAMED`. Its position is `REPLACED` if one of its names
 *   is known to have passed to another inode, and otherwise the time of its next review.
 * - No release and no removal depends on the notes.
 */

import * as v from "valibot";
import { LOCAL_PREFIX } from "../../../format/archive_names.ts";
import { bytesOfText } from "../../../format/text.ts";
import type { FsError } from "../../../fs/io/errors.ts";
import type { InodeChange, InodeInfo, Position, Volume } from "../../../fs/live/volume.ts";
import { COUNT, parseJson } from "../../base/json.ts";
import { NAME } from "../catalog/record.ts";
import { describeReadable } from "./inodes.ts";
import { NAMED } from "./queues.ts";

export interface NameNote {
  readonly name: string;
  /**
   * The inode that had the name when it was noted. Null once another inode was seen with the name.
   */
  readonly ino: number | null;
  /** A time no later than the first uncopied change of any file that has had this name. */
  readonly since: number;
}

/** A note, and the inode that currently has the noted name. */
export interface HeldName {
  readonly note: NameNote;
  readonly holder: number | null | FsError;
}

export const REPLACED = 0;
const NOTES = `${LOCAL_PREFIX}names`;
/** The size limit for a directory's notes, which are read whenever a path below it is resolved. */
const MAX_BYTES = 32 << 10;
const DIRECTORIES_AT_ONCE = 32;

const NOTE_LIST = v.array(v.object({ name: NAME, ino: v.nullish(COUNT), since: COUNT }));

export const notesOf = ({ xattrs }: Pick<InodeInfo, "xattrs">): NameNote[] =>
  parseJson<NameNote[]>(xattrs.get(NOTES) ?? "[]", NOTE_LIST) ?? [];

/**
 * Ranks a note, to decide which notes are dropped if they exceed `MAX_BYTES`. Names that have
 * passed to another inode rank first. The others are ranked by a hash of the inode number, so that
 * no name is dropped after every save.
 */
const rankOf = ({ ino }: NameNote): number => ino === null ? -1 : Math.imul(ino, 0x9e3779b1) >>> 0;

function fitting(notes: readonly NameNote[]): NameNote[] {
  let bytes = 1;
  return notes.toSorted((a, b) => rankOf(a) - rankOf(b) || a.since - b.since)
    .filter((note) => (bytes += bytesOfText(JSON.stringify(note)).length + 1) <= MAX_BYTES);
}

/** Returns the change that replaces the directory's notes and its entry in the queue. */
export function noting(dir: InodeInfo, notes: readonly NameNote[], reviewAt: number): InodeChange {
  const { ino } = dir, entries = NAMED.entriesOf(dir);
  if (notes.length === 0) return { ino, remove: [NOTES, ...entries] };
  const entry = NAMED.entry(notes.some((note) => note.ino === null) ? REPLACED : reviewAt);
  return {
    ino,
    set: [entry, [NOTES, JSON.stringify(fitting(notes))]],
    remove: entries.filter((name) => name !== entry[0]),
  };
}

/**
 * Yields the directories from a walk of `NAMED`, each with its notes and the inodes that have the
 * noted names. The calls are batched, because each call can take cluster locks away from a writer.
 */
export async function* heldNames(volume: Volume, walk: AsyncIterable<Position[]>) {
  for await (const entries of walk) {
    for (let at = 0; at < entries.length; at += DIRECTORIES_AT_ONCE) {
      const inos = entries.slice(at, at + DIRECTORIES_AT_ONCE).map(({ ino }) => ino);
      const dirs = (await describeReadable(volume, inos)).map((dir) =>
        [dir, notesOf(dir)] as const
      );
      const links = dirs.flatMap(([{ ino }, all]) =>
        all.map(({ name }) => ({ parent: ino, name }))
      );
      const holders = await volume.lookupAll(links);
      let next = 0;
      const held = (note: NameNote): HeldName => ({ note, holder: holders[next++] });
      yield dirs.map(([dir, notes]) => ({ dir, names: notes.map(held) }));
    }
  }
}

/**
 * Yields batches of inodes: the current inode of each noted name whose file has been replaced.
 * These inodes are so short-lived that a walk of the volume's indexes can miss them every time.
 */
export async function* replacingInodes(volume: Volume): AsyncIterable<number[]> {
  for await (const dirs of heldNames(volume, NAMED.walk(volume, REPLACED))) {
    yield dirs.flatMap(({ names }) => names).flatMap(({ note, holder }) =>
      note.ino === null && typeof holder === "number" ? [holder] : []
    );
  }
}
