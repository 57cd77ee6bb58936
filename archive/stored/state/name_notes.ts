/**
 * The names in a directory whose contents wait for a copy. A file that is saved by rename is a new inode
 * each time, and only its name has an age (copy/names.ts). The notes are one attribute of the directory,
 * so that a batch of new files costs one change.
 *
 * Invariants:
 * - A directory with notes is in the queue `NAMED`: at `REPLACED` if one of its names is known to have
 *   gone to another inode, else at the time when its notes are looked at again.
 * - Notes only bring a copy forward. No release and no removal rests on them.
 */

import { LOCAL_PREFIX } from "../../../format/archive_names.ts";
import { bytesOfText } from "../../../format/text.ts";
import type { FsError } from "../../../fs/io/errors.ts";
import type { InodeChange, InodeInfo, Position, Volume } from "../../../fs/live/volume.ts";
import { isCount, isListOf, parseJson } from "../../base/json.ts";
import { isName } from "../catalog/record.ts";
import { describeReadable } from "./inodes.ts";
import { NAMED } from "./queues.ts";

export interface NameNote {
  readonly name: string;
  /** The file that had the name when it was noted. Null once another one was seen with it. */
  readonly ino: number | null;
  /** Not later than the first change without a copy, of any file with the name. */
  readonly since: number;
}

/** A note, and the inode that has its name now. */
export interface HeldName {
  readonly note: NameNote;
  readonly holder: number | null | FsError;
}

export const REPLACED = 0;
const NOTES = `${LOCAL_PREFIX}names`;
/** Whoever asks for the path of a file below the directory reads them too. */
const MAX_BYTES = 32 << 10;
const DIRECTORIES_AT_ONCE = 32;

const isNote = ({ name, ino, since }: NameNote): boolean =>
  isName(name) && isCount(ino ?? 0) && isCount(since);

export const notesOf = ({ xattrs }: Pick<InodeInfo, "xattrs">): NameNote[] =>
  parseJson<NameNote[]>(xattrs.get(NOTES) ?? "[]", (all) => isListOf(all, isNote)) ?? [];

/** Replaced names come first. The others draw lots by their inodes, so each save is a new chance. */
const rankOf = ({ ino }: NameNote): number => ino === null ? -1 : Math.imul(ino, 0x9e3779b1) >>> 0;

function fitting(notes: readonly NameNote[]): NameNote[] {
  let bytes = 1;
  return notes.toSorted((a, b) => rankOf(a) - rankOf(b) || a.since - b.since)
    .filter((note) => (bytes += bytesOfText(JSON.stringify(note)).length + 1) <= MAX_BYTES);
}

/** Gives the directory these notes in place of its own. */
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

/** The directories of a walk of `NAMED`, each with its names. Each call can take locks from a writer. */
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

/** Batches of the inodes that have the replaced names now. No walk of an index is sure to meet them. */
export async function* replacingInodes(volume: Volume): AsyncIterable<number[]> {
  for await (const dirs of heldNames(volume, NAMED.walk(volume, REPLACED))) {
    yield dirs.flatMap(({ names }) => names).flatMap(({ note, holder }) =>
      note.ino === null && typeof holder === "number" ? [holder] : []
    );
  }
}
