/**
 * Caches which files each stage request *holds* (keeps online), or is going to hold. shares.ts can
 * then add up the space that the requests use without reading every list of files each time. A
 * request's list is read again when its user cancels some of its files, or when a held file is
 * written to. Deleting a file cannot be detected in these ways, so each cache entry also expires.
 *
 * Invariant: the cache can only overstate what an admitted request holds, since such a request
 * never gains further files.
 */

import { ENOENT } from "../../../format/errno.ts";
import { FsError, nullFor } from "../../../fs/io/errors.ts";
import type { InodeInfo } from "../../../fs/live/volume.ts";
import { rereadAfter } from "../../base/pauses.ts";
import { InodeSet } from "../../stored/catalog/inode_set.ts";
import type { Archive } from "../../stored/state/home.ts";
import { FOREVER } from "../../stored/state/queues.ts";
import { heldVersionOf, holdName, type RequestRecord } from "../../stored/state/requests.ts";
import { spaceToHold, spaceTotal } from "./limits.ts";
import { readPart } from "./list.ts";

/**
 * The cost of reading one part of a request's list (list.ts), expressed as the number of inodes
 * that could be read in the same time.
 */
const PART_FILES = 20;

export const awaitsAdmission = ({ head, progress, isAdmitted, cancelledAt }: RequestRecord) =>
  head.hasShare && progress === undefined && !isAdmitted && cancelledAt === undefined;

/** A set of files. `spaces[i]` is the space that `inos[i]` needs on the data device, in bytes. */
export interface FileSpaces {
  readonly inos: readonly number[];
  readonly spaces: readonly number[];
}

interface RequestSpaces extends FileSpaces {
  readonly at: number;
  readonly record: RequestRecord;
}

const holdsTheSame = (a: RequestRecord, b: RequestRecord): boolean =>
  a.letGo === b.letGo && awaitsAdmission(a) === awaitsAdmission(b) &&
  a.progress?.failed.files === b.progress?.failed.files;

/**
 * Whether the file counts toward the space that the request uses. For a request that is still
 * waiting to start, any version of the file counts, because the request will keep online whichever
 * version exists when it starts.
 */
function isHeld(record: RequestRecord, info: InodeInfo, askedVersion: string): boolean {
  if (awaitsAdmission(record)) return true;
  const toHold = record.progress?.completedAt ? undefined : askedVersion;
  return `${info.dataVersion}` === (heldVersionOf(info, record.info.ino) ?? toHold);
}

/**
 * Adjusts `spaces` for a request that is waiting to start: a file that has shrunk is counted at its
 * earlier size. A program that rewrites a file truncates it first. The request must not start
 * because of that brief gain, since the program's next write would end the request's hold on the
 * file.
 *
 * `shrunk` maps an index in `spaces` to the bytes that the file has lost. Those bytes may have been
 * holes, so the total is raised only up to the space that the request originally needed.
 */
function keepAskedSpace(
  { info, head }: RequestRecord,
  spaces: number[],
  shrunk: Map<number, number>,
) {
  const asked = Number(info.xattrs.get(spaceTotal(head.uid)) ?? 0);
  let spare = Math.max(0, spaces.reduce((left, bytes) => left - bytes, asked));
  for (const [i, lost] of shrunk) {
    const kept = Math.min(lost, spare);
    spaces[i] += kept;
    spare -= kept;
  }
}

export class HeldFiles {
  /** The cache, keyed by the inode of the request's record. */
  readonly #readings = new Map<number, RequestSpaces>();
  /** The cache reflects all writes up to this data_seq. */
  #seq = 0;

  forgetExpired(now: number): void {
    const files = this.#readings.values()
      .reduce((sum, { inos, record }) => sum + inos.length + record.head.parts * PART_FILES, 0);
    this.#forget(({ at }) => now - at >= rereadAfter(files));
  }

  /**
   * Drops the outdated cache entries. Call this before adding up the space that requests use.
   * `records` must include every request that will be counted.
   */
  async forgetChanged({ volume, signal }: Archive, records: readonly RequestRecord[]) {
    const present = new Map(records.map((record) => [record.info.ino, record]));
    this.#forget(({ record }) => {
      const now = present.get(record.info.ino);
      return now === undefined || !holdsTheSame(record, now);
    });
    const seq = await volume.committedSeq(), written = new InodeSet();
    if (this.#readings.size > 0) {
      const from = { seq: this.#seq + 1, ino: 0 };
      for await (const entries of volume.walk("committed_data_seq", from, FOREVER)) {
        signal.throwIfAborted();
        for (const { ino } of entries) written.add(ino);
      }
    }
    this.#forget(({ record, inos }) =>
      !awaitsAdmission(record) && inos.some((ino) => written.has(ino))
    );
    this.#seq = seq;
  }

  #forget(isOutdated: (reading: RequestSpaces) => boolean): void {
    for (const [ino, reading] of this.#readings) {
      if (isOutdated(reading)) this.#readings.delete(ino);
    }
  }

  remembered(record: RequestRecord): FileSpaces | undefined {
    return this.#readings.get(record.info.ino);
  }

  /**
   * Reads the request's list, and caches the result. In the result, `rewritten` holds the current
   * data_version of each file in `inos` that has changed since the request was made.
   */
  async read(archive: Archive, record: RequestRecord, deviceBytes: number) {
    const inos: number[] = [], spaces: number[] = [], rewritten = new Map<number, string>();
    const hold = holdName(record.info.ino),
      seen = new InodeSet(),
      shrunk = new Map<number, number>();
    for (let nr = 0; nr < record.head.parts; nr++) {
      archive.signal.throwIfAborted();
      // Treat a missing part as empty, because the request may have been removed since its record
      // was read.
      const part = await readPart(archive, record, nr).catch(nullFor(ENOENT));
      const entries = part?.entries.filter((_, i) => !part.notes.has(i)) ?? [];
      const infos = await archive.volume.describe(entries.map(({ ino }) => ino), hold);
      entries.forEach(({ ino, version, bytes }, i) => {
        const info = infos[i], isUnread = info instanceof FsError;
        const space = isUnread ? bytes : spaceToHold(info);
        const counts = isUnread ? info.errno !== ENOENT : isHeld(record, info, version);
        // A file that is larger than the device will fail on its own, so it needs no space.
        if (!counts || seen.has(ino) || space > deviceBytes) return;
        seen.add(ino);
        inos.push(ino);
        spaces.push(space);
        const present = isUnread ? version : `${info.dataVersion}`;
        if (present !== version) rewritten.set(ino, present);
        if (!isUnread && info.size < bytes) shrunk.set(spaces.length - 1, bytes - info.size);
      });
    }
    if (awaitsAdmission(record)) keepAskedSpace(record, spaces, shrunk);
    this.#readings.set(record.info.ino, { inos, spaces, record, at: archive.clock.monotonic() });
    return { inos, spaces, rewritten };
  }
}
