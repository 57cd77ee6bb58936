/**
 * Stages small files in runs. A *run* is a series of files that lie side by side in one pack. A run
 * needs only one request to the target, which matters because buckets bill each request, and one
 * call to the mount. On tape it takes one turn (recalls.ts), and in a cold class it orders one
 * thaw.
 *
 * Invariants:
 * - No byte is staged before its file's checksum was checked.
 * - A file that fails drops out of its run. Unless it has to wait for a thaw, the caller retries it
 *   as a run of one, for which all copies are searched. So a longer run fails no file, and a wrong
 *   checksum in it marks no copy as bad.
 */

import { MAX_BATCH_FILE_BYTES } from "../../../format/ioctl_batch.ts";
import type { InodeChange } from "../../../fs/live/volume.ts";
import { isColdFailure, nullIfDamaged, TargetError } from "../../base/errors.ts";
import { SpareBuffers } from "../../../fs/live/buffers.ts";
import { filledFrom } from "../../base/target.ts";
import type { Copies } from "../../stored/copies/copies.ts";
import type { CopyLocation } from "../../stored/copies/listing.ts";
import { PackReader } from "../../stored/copies/pack_reader.ts";
import type { SurveyedFile } from "../../stored/copies/survey.ts";
import type { Piece } from "../../stored/pack/manifest.ts";
import { DAMAGED, RELEASABLE } from "../../stored/state/queues.ts";
import type { Agent } from "../../agent.ts";
import { blocksOf } from "../read/compare.ts";
import { readAtOnce, type ScheduleRead } from "../read/fetch.ts";
import { GAP_BYTES } from "../read/piece.ts";
import { fetcherOf } from "../read/recorded.ts";
import { GRACE_MS } from "../space/release_queue.ts";
import { stagingNote } from "../space/rereads.ts";
import type { Room } from "../space/room.ts";

export const RUN_FILES = 512;
const RUN_BYTES = 2 << 20;
/** Keeps one buffer for each run that a user can have in progress (scheduler.ts). */
const buffers = new SpareBuffers(16);

/**
 * Returns the file's only piece if a run can stage the file, and otherwise null. The file must be
 * small, wholly offline and without holes.
 */
export function smallPieceOf({ info, stamp }: Pick<SurveyedFile, "info" | "stamp">): Piece | null {
  const piece = stamp?.pieces[0], { size, onlineBlocks, offlineBlocks } = info;
  const isSmall = size <= MAX_BATCH_FILE_BYTES && piece?.length === size && !piece.table;
  return isSmall && onlineBlocks === 0 && offlineBlocks > 0 && !DAMAGED.has(info) ? piece : null;
}

const pieceOf = ({ stamp }: SurveyedFile): Piece => stamp!.pieces[0];

/** The space that the run's files will occupy on the data device. */
export const spaceOfRun = (run: readonly SurveyedFile[]): number =>
  run.reduce((sum, file) => sum + blocksOf(pieceOf(file)).length, 0);

/**
 * Divides files into runs, keeping the order in which their packs first appear. A file that cannot
 * be staged in a run gets a list of its own.
 */
export function runsOf<T extends { readonly file: SurveyedFile }>(items: readonly T[]): T[][] {
  const runs: T[][] = [];
  for (const group of Map.groupBy(items, (one) => smallPieceOf(one.file)?.pack ?? one).values()) {
    if (group.length === 1) {
      runs.push(group);
      continue;
    }
    let begin = 0, end = -Infinity;
    for (const one of group.sort((a, b) => pieceOf(a.file).at - pieceOf(b.file).at)) {
      const { at, length } = pieceOf(one.file);
      const goesOn = at >= end && at <= end + GAP_BYTES && at + length <= begin + RUN_BYTES;
      if (!goesOn || runs.at(-1)!.length === RUN_FILES) {
        runs.push([]);
        begin = at;
      }
      runs.at(-1)!.push(one);
      end = at + length;
    }
  }
  return runs;
}

export interface RunOptions {
  readonly room: Room;
  readonly scheduleRead?: ScheduleRead | undefined;
  /** Called as bytes arrive. It can throw to end the staging. */
  readonly onData?: ((bytes: number) => void) | undefined;
  /** Returns the attributes to set on the file, in the same call that stages it. */
  readonly attributesOf?: (file: SurveyedFile) => NonNullable<InodeChange["set"]>;
}

type OnRunData = NonNullable<RunOptions["onData"]>;
type Checked = Map<SurveyedFile, Uint8Array>;

/**
 * Stages the files of `run`, and returns those that were staged. It throws if no copy could be read
 * at all.
 */
export async function stageRun(
  agent: Agent,
  run: readonly SurveyedFile[],
  copies: Copies,
  { room, scheduleRead = readAtOnce, onData, attributesOf = () => [] }: RunOptions,
): Promise<SurveyedFile[]> {
  const isLone = run.length === 1;
  const count: OnRunData = (bytes) => {
    agent.signal.throwIfAborted();
    onData?.(bytes);
    agent.monitor.done.staged.bytes += bytes;
  };
  using lent = buffers.lend(RUN_BYTES);
  const began = agent.clock.now();
  const checked = await (isLone ? search : read)(run, copies, count, scheduleRead, lent.bytes);
  const entry = RELEASABLE.entry(agent.clock.now() + GRACE_MS);
  const changes = Array.from(checked, ([file, data]): InodeChange => ({
    ino: file.info.ino,
    stage: { dataVersion: file.info.dataVersion, data },
    set: [...attributesOf(file), ...stagingNote(began), entry],
    remove: RELEASABLE.entriesOf(file.info).filter((name) => name !== entry[0]),
  }));
  const failures = isLone ? [await agent.change(changes[0])] : await agent.changeRun(changes);
  const staged = [...checked.keys()].filter((_, i) => failures[i] === null);
  room.bytes = Math.max(0, room.bytes - spaceOfRun(staged));
  agent.monitor.done.staged.files += staged.length;
  return staged;
}

/** Searches all copies for the only file of a run. */
async function search(
  [file]: readonly SurveyedFile[],
  copies: Copies,
  count: OnRunData,
  scheduleRead: ScheduleRead,
  into: Uint8Array,
): Promise<Checked> {
  const data = into.subarray(0, file.info.size);
  await fetcherOf(copies, file, scheduleRead).fetch(pieceOf(file), async (fetched) => {
    let at = 0;
    for await (const part of fetched.data) {
      count(part.length);
      data.set(part, at);
      at += part.length;
    }
  });
  return new Map([[file, data]]);
}

/** Reads a run from the best copy that answers, and returns the files with a correct checksum. */
async function read(
  run: readonly SurveyedFile[],
  copies: Copies,
  count: OnRunData,
  scheduleRead: ScheduleRead,
  into: Uint8Array,
): Promise<Checked> {
  const { pack: id, at: offset } = pieceOf(run[0]), last = pieceOf(run.at(-1)!);
  const range = { offset, length: last.at + last.length - offset }, checked: Checked = new Map();
  let hasReadError = false;
  const readCopy = ({ target, key }: CopyLocation) => {
    const fill = () => filledFrom(target.read(key, { range }), into);
    return scheduleRead(target, key, range, fill).catch((e: unknown) => {
      hasReadError ||= e instanceof TargetError && e.kind === "unavailable" && !e.isUnanswered;
      return nullIfDamaged(e);
    });
  };
  const bytes = await new PackReader(copies, run[0].rule?.copies)
    .read({ id, record: await copies.records.get(id) }, readCopy)
    // After a read error, such as a bad sector, most files may still be readable from that copy. So
    // return no files, rather than make them all wait for the thaw of another copy.
    .catch((e: unknown) => hasReadError && isColdFailure(e) ? null : Promise.reject(e));
  if (bytes === null) return checked;
  for (const file of run) {
    const { at, length, sha256 } = pieceOf(file);
    const data = bytes.subarray(at - offset, at - offset + length);
    if (await copies.archive.hashers.sha256Of(data) !== sha256) continue;
    count(length);
    checked.set(file, data);
  }
  return checked;
}
