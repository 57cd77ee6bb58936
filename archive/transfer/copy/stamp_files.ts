/**
 * Gives the files of a pack their stamps, which is the last step of copying. `closed_packs.ts`
 * calls it once the pack has a verified copy and a record.
 */

import { ENOENT, ETIMEDOUT } from "../../../format/errno.ts";
import { FsError } from "../../../fs/io/errors.ts";
import type { InodeChange, Link, Volume } from "../../../fs/live/volume.ts";
import { noteRulesUsed } from "../../stored/state/rules.ts";
import type { Agent } from "../../agent.ts";
import { resultsInFlight } from "../../base/in_flight.ts";
import { batchesOf } from "../../stored/catalog/inode_set.ts";
import { dataKeyOf } from "../../stored/pack/editions.ts";
import { changeAll, describeReadable } from "../../stored/state/inodes.ts";
import { originNames } from "../../stored/state/origin.ts";
import { CHANGED, CHANGING, RELEASABLE, TO_COPY } from "../../stored/state/queues.ts";
import {
  currentStamp,
  isChanging,
  newestStamp,
  replaceableNames,
  type Stamp,
  stamping,
  type StampPiece,
  unfinishedAttributes,
} from "../../stored/state/stamp.ts";
import { retryNames } from "../../stored/copies/retries.ts";
import type { Outcome, TellOutcome } from "../../stored/copies/survey.ts";
import { noteChangedDuringCopy } from "./ages.ts";
import { forgetNames } from "./names.ts";

/** The time that a file's copy is always allowed to take, however short `catalog.keep` is. */
const LEAST_PATIENCE_MS = 86_400_000;
const STAMP_BATCH = 1024;
/** While the mount changes one batch of files, this process prepares the other. */
const BATCHES_AT_ONCE = 2;

/** A file whose last piece is in a pack, and that waits for its stamp. */
export interface FileToStamp {
  readonly outcome: Outcome;
  readonly stamp: Stamp;
  /**
   * True if the file had no trusted stamp when it was copied. In that case there may have been no
   * checksum to verify its data against. Always false for a copy of a changing file.
   */
  readonly isFirst: boolean;
  /**
   * The bytes that were newly stored for the file. Pieces shared with earlier copies do not count.
   */
  readonly storedBytes: number;
  /** The names of the file's attributes that stamping may replace or remove. */
  readonly had: readonly string[];
  /** Further attributes to set together with the stamp, unless the stamp is `changing`. */
  readonly marks: readonly (readonly [string, string])[];
  /**
   * The position at which the file enters the queue for releasing. The file does not enter if this is
   * null or the stamp is `changing`.
   */
  readonly place: number | null;
  /** When the pack of the file's first newly stored piece was begun. */
  readonly begun: number;
  /** The file's ctime before it was read. */
  readonly changedAt: number;
  /** The file's names before it was read. */
  readonly links: readonly Link[];
}

/** The files that have data in one pack. */
export interface PackedContents {
  readonly files: FileToStamp[];
  /** The pieces of files that continue in a later pack, by inode. */
  readonly unfinished: Map<number, StampPiece[]>;
}

export interface StampOptions {
  readonly tell: TellOutcome;
  /** All of the files were read after this time. */
  readonly readAfter: number;
  /**
   * True if `noteChanges` (ages.ts) might run between reading and stamping the files. It could then
   * miss a change, so stamping checks the files again.
   */
  isBesideLooks(): boolean;
}

/**
 * Stamps the files, even those that have changed since they were read. A restore then gives such a
 * file its last copied contents.
 */
export async function stampFiles(
  agent: Agent,
  { files, unfinished }: PackedContents,
  options: StampOptions,
): Promise<void> {
  const { volume, monitor, progress } = agent;
  files.sort((a, b) => a.outcome.ino - b.outcome.ino);
  const stamps = files.map(({ stamp }) => stamp);
  await noteRulesUsed(agent, stamps);
  const stamp = async (batch: FileToStamp[]) => {
    requireUnreclaimed(agent, batch);
    const overtaken = await changesOfOvertaken(volume, batch, options.readAfter);
    const changes = batch.map((file) => overtaken.get(file.outcome.ino) ?? changeOf(file));
    return { batch, failures: await volume.change(changes) };
  };
  const results = resultsInFlight(BATCHES_AT_ONCE, batchesOf(files, STAMP_BATCH), stamp);
  for await (const { batch, failures } of results) {
    failures.forEach((failure, k) => {
      if (failure?.errno === ENOENT) return;
      const { outcome, storedBytes, stamp: { dataSeq, size }, place } = batch[k];
      if (failure) {
        throw new FsError(failure.errno, `stamping ${outcome.path}: ${failure.message}`);
      }
      progress.stampedFiles++;
      progress.noteWorkOn({
        ino: outcome.ino,
        dataSeq,
        freeableBytes: place === null ? 0 : size,
      }, 0);
      monitor.done.copied.files++;
      monitor.stampedBytes += storedBytes;
      options.tell(outcome);
    });
    await forgetNames(agent, batch.flatMap(({ links }) => links));
    if (!options.isBesideLooks()) continue;
    await noteChangedDuringCopy(
      agent,
      batch.filter(({ stamp }) => !isChanging(stamp.pieces))
        .map(({ outcome: { ino }, changedAt }) => ({ ino, changedAt })),
    );
  }
  // Check the rules again: a scan for changed rules may have passed these files before they had
  // stamps.
  await noteRulesUsed(agent, stamps);
  await changeAll(
    volume,
    [...unfinished].map(([ino, pieces]) => ({ ino, set: unfinishedAttributes(pieces) })),
  );
  await volume.sync();
}

/**
 * Throws if a file's copy began so long ago that its first pack may be gone. If no file refers to a
 * pack, the pack can be reclaimed after `catalog.keep` plus `reclaim.grace`.
 */
function requireUnreclaimed(agent: Agent, files: readonly FileToStamp[]): void {
  const { clock, policy: { catalog, reclaim } } = agent;
  const oldest = clock.now() - Math.max(catalog.keepMs + reclaim.graceMs, LEAST_PATIENCE_MS);
  const late = files.find(({ begun }) => begun < oldest);
  if (late === undefined) return;
  const why = "was begun too long ago (catalog.keep and reclaim.grace), and is made again";
  throw new FsError(ETIMEDOUT, `the copy of ${late.outcome.path} ${why}`);
}

/**
 * Returns, by inode, the changes that replace the normal stamping in two cases:
 * - Another process has stamped the same version with other checksums. Its stamp stays, because the
 *   data may have rotted between its read and ours.
 * - A new file was written to after it was read. It gets its stamp, and also enters the queue
 *   `CHANGED` (ages.ts). For a stamped file, the creation time does not show how long a change has
 *   waited.
 */
async function changesOfOvertaken(
  volume: Volume,
  files: readonly FileToStamp[],
  readAfter: number,
) {
  const firsts = files.filter(({ isFirst }) => isFirst), changes = new Map<number, InodeChange>();
  const ours = new Map(firsts.map((file) => [file.outcome.ino, file]));
  const keyOf = ({ pieces }: Stamp) => pieces.map(dataKeyOf).join();
  for (const info of await describeReadable(volume, [...ours.keys()])) {
    const { ino } = info, file = ours.get(ino)!, own = file.stamp, rival = currentStamp(info);
    if (info.dataVersion !== own.dataVersion && newestStamp(info.xattrs) === null) {
      const { set = [], remove = [] } = changeOf(file),
        note = CHANGED.entry(Math.max(readAfter, file.changedAt));
      changes.set(ino, {
        ino,
        set: [note, ...set],
        remove: remove.filter((name) => name !== note[0]),
      });
    }
    const isSameVersion = rival?.dataVersion === own.dataVersion && rival.dataSeq === own.dataSeq;
    if (!isSameVersion || keyOf(rival) === keyOf(own)) continue;
    // Queue the file again, since the other process's packs may lack a target that ours have.
    const { remove } = stamping(rival, replaceableNames(info));
    changes.set(ino, { ino, set: [TO_COPY.entry(0)], remove });
  }
  return changes;
}

function changeOf({ outcome, stamp, had, marks, place }: FileToStamp): InodeChange {
  const { set, remove } = stamping(stamp, had);
  const noted = had.filter((name) => CHANGED.isEntry(name)), { ino } = outcome;
  // A file that was copied while changing still needs a consistent copy, so do not remove it from
  // the queue of retries.
  if (isChanging(stamp.pieces)) {
    return { ino, set: [CHANGING.entry(0), ...set], remove: [...remove, ...noted] };
  }
  const changing = had.filter((name) => CHANGING.isEntry(name));
  const entry = place === null ? null : RELEASABLE.entry(place);
  const moved = had.filter((name) => entry && RELEASABLE.isEntry(name) && name !== entry[0]);
  return {
    ino,
    set: [...marks, ...set, ...entry ? [entry] : []],
    remove: [...remove, ...retryNames(had), ...originNames(had), ...noted, ...changing, ...moved],
  };
}
