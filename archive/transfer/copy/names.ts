/**
 * Tracks how long a name has been waiting for a copy, since a file that is saved by rename is a new
 * inode each time. A new inode under a waiting name counts as that name's next version, and
 * inherits the waiting time. The notes are stored on the directory (state/name_notes.ts).
 *
 * Invariant: a name's note stays until a file with that name is copied, or the name has no file
 * that needs a copy. Notes are dropped earlier only if a directory's notes exceed their size limit.
 */

import { FsError } from "../../../fs/io/errors.ts";
import type { InodeChange, InodeInfo, Link } from "../../../fs/live/volume.ts";
import { POLL, pollAfter } from "../../base/pauses.ts";
import { Copies } from "../../stored/copies/copies.ts";
import { MAX_PAUSE_MS } from "../../stored/copies/retries.ts";
import { type SurveyedFile, surveyFiles } from "../../stored/copies/survey.ts";
import { SKEW_MS } from "../../stored/state/clock.ts";
import type { Archive } from "../../stored/state/home.ts";
import { changeAll } from "../../stored/state/inodes.ts";
import {
  type HeldName,
  heldNames,
  type NameNote,
  notesOf,
  noting,
} from "../../stored/state/name_notes.ts";
import { NAMED } from "../../stored/state/queues.ts";

/** A file that needs a copy, and the time since which the file or its name has waited for one. */
export interface WaitingFile {
  readonly file: SurveyedFile;
  readonly since: number;
}

/**
 * Returns when to check the notes next. The interval grows with the age of the oldest note, so that
 * the notes are seldom read while many files wait for an unreachable target.
 */
function reviewTime({ clock, policy }: Archive, notes: readonly NameNote[]): number {
  const now = clock.now(), waited = now - Math.min(now, ...notes.map(({ since }) => since));
  return now + pollAfter(POLL.uncopiedFile, Math.max(policy.settleMs, waited));
}

export async function noteNames(archive: Archive, waiting: readonly WaitingFile[]): Promise<void> {
  if (waiting.length === 0) return;
  const named = waiting.flatMap(({ file: { info: { ino, links } }, since }) =>
    links.map(({ parent, name }) => ({ parent, note: { name, ino, since: Math.floor(since) } }))
  );
  const byParent = Map.groupBy(named, ({ parent }) => parent), changes: InodeChange[] = [];
  for (const dir of await archive.volume.describe([...byParent.keys()])) {
    if (dir instanceof FsError) continue;
    const notes = new Map(notesOf(dir).map((note) => [note.name, note]));
    let isChanged = false;
    for (const { note } of byParent.get(dir.ino)!) {
      const had = notes.get(note.name);
      // Keep the time of the earlier note, unless it is from a clock that was ahead.
      const since = had && had.since <= archive.clock.now() + SKEW_MS ? had.since : note.since;
      const ino = had === undefined || had.ino === note.ino ? note.ino : null;
      if (had?.ino === ino && had.since === since) continue;
      notes.set(note.name, { ...note, ino, since });
      isChanged = true;
    }
    const reviewAt = Math.min(NAMED.timeOf(dir), reviewTime(archive, []));
    if (isChanged) changes.push(noting(dir, [...notes.values()], reviewAt));
  }
  await changeAll(archive.volume, changes);
}

/**
 * Removes the notes for the names of copied files. `links` should also include the names of files
 * that were replaced during the copy.
 */
export async function forgetNames(archive: Archive, links: readonly Link[]): Promise<void> {
  const byParent = Map.groupBy(links, ({ parent }) => parent), changes: InodeChange[] = [];
  for (const dir of await archive.volume.describe([...byParent.keys()])) {
    if (dir instanceof FsError) continue;
    const copied = new Set(byParent.get(dir.ino)!.map(({ name }) => name));
    const had = notesOf(dir), left = had.filter(({ name }) => !copied.has(name));
    const reviewAt = Math.min(NAMED.timeOf(dir), reviewTime(archive, []));
    if (left.length < had.length) changes.push(noting(dir, left, reviewAt));
  }
  await changeAll(archive.volume, changes);
}

/**
 * Returns, by inode, the files that have these names and need a copy. A file that was just deleted
 * or cannot be read maps to null.
 */
async function needyAmong(archive: Archive, names: readonly HeldName[]) {
  const inos = names.flatMap(({ holder }) => typeof holder === "number" ? [holder] : []);
  const needy = new Map<number, SurveyedFile | null>();
  if (inos.length === 0) return needy;
  const infos = await archive.volume.describe(inos), copies = await Copies.of(archive);
  for (const [i, info] of infos.entries()) if (info instanceof FsError) needy.set(inos[i], null);
  const readable = infos.filter((info): info is InodeInfo => !(info instanceof FsError));
  for (const file of (await surveyFiles(archive, readable)).files) {
    if (await copies.needsPacking(file)) needy.set(file.info.ino, file);
  }
  return needy;
}

/**
 * Reviews the directories that are due. Drops the notes of names that need no copy any more, and
 * marks the names that have passed to another inode.
 */
export async function reviewNames(archive: Archive, isOver: () => boolean): Promise<void> {
  const { volume, clock } = archive, due = NAMED.due(volume, clock.now(), MAX_PAUSE_MS);
  for await (const dirs of heldNames(volume, due)) {
    const needy = await needyAmong(archive, dirs.flatMap(({ names }) => names));
    const changes = dirs.flatMap(({ dir, names }) => {
      const notes = names.flatMap(({ note, holder }) => {
        if (holder instanceof FsError) return [note];
        if (holder === null || !needy.has(holder)) return [];
        return [holder === note.ino ? note : { ...note, ino: null }];
      });
      const isSame = notes.length === names.length && notes.some(({ ino }) => ino === null) &&
        notes.every(({ ino }, i) => ino === names[i].note.ino);
      return isSame ? [] : [noting(dir, notes, reviewTime(archive, notes))];
    });
    await changeAll(volume, changes);
    if (isOver()) return;
  }
}

/**
 * Yields the files that need a copy and have replaced another uncopied file of the same name, each
 * with the time since which the name has waited. It reads the directories that are in the queue
 * `NAMED` up to the time `until`. If `until` is `REPLACED`, it yields all such files that the last
 * pass found.
 */
export async function* replacementsUpTo(
  archive: Archive,
  until: number,
): AsyncIterable<WaitingFile[]> {
  const { volume } = archive;
  for await (const dirs of heldNames(volume, NAMED.walk(volume, until))) {
    const replaced = dirs.flatMap(({ names }) => names).filter(({ note, holder }) =>
      holder !== note.ino
    );
    const needy = await needyAmong(archive, replaced);
    yield replaced.flatMap(({ note: { since }, holder }) => {
      const file = typeof holder === "number" && needy.get(holder);
      return file ? [{ file, since }] : [];
    });
  }
}
