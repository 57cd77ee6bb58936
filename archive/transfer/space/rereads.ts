/**
 * Reads a file's data from one of its copies before the file is released, unless a copy was read
 * recently. A copy can rot after its verification, and the online data is then the last good one.
 * obstacle.ts calls this for each file, and release.ts first calls it for many files together.
 *
 * Invariants:
 * - A sole copy counts as recently read for a day. One of several copies counts for `verify.every`.
 *   Staging reads a copy too, so a file that was staged in the last day is not read again.
 * - No cartridge is loaded and no thaw is ordered. Such copies count by their last verification.
 * - The cost follows the release: of a partly offline file only the online chunks are read, and
 *   neighbours in a pack share one request.
 */

import { LOCAL_PREFIX } from "../../../format/archive_names.ts";
import type { Range } from "../../../fs/live/volume.ts";
import type { Agent } from "../../agent.ts";
import { isColdFailure, rethrowIfFatal } from "../../base/errors.ts";
import { inFlight } from "../../base/in_flight.ts";
import { DAY_MS } from "../../base/policy/units.ts";
import { isAtHand } from "../../base/target.ts";
import type { Copies } from "../../stored/copies/copies.ts";
import type { CopyLocation } from "../../stored/copies/listing.ts";
import type { SurveyedFile } from "../../stored/copies/survey.ts";
import { type ChunkPiece, chunksOf } from "../../stored/pack/chunks.ts";
import type { Piece } from "../../stored/pack/manifest.ts";
import { clipped, endOf } from "../../stored/pack/sparse_map.ts";
import { SKEW_MS } from "../../stored/state/clock.ts";
import type { PackRecord } from "../../stored/state/pack_records.ts";
import { blocksOf, without } from "../read/compare.ts";
import { ForwardReader } from "../read/forward_reader.ts";
import { dataOf, dataSpan, GAP_BYTES, readRanges, readTable, uncachedOn } from "../read/piece.ts";
import { type Doubt, doubtAbout, keyOf, unreadShared } from "./proofs.ts";

const RUNS_AT_ONCE = 4;

/**
 * The attribute `TIME HEAD`: a staging began at that time, when only the file's first `HEAD` bytes
 * were online. All other data that is online now was read from a copy, or written, after that time.
 */
export const STAGED = `${LOCAL_PREFIX}staged`;

/** Returns the attributes for a staging that begins at `now`, while only `head` bytes are online. */
export const stagingNote = (now: number, head = 0): [string, string][] => [
  [STAGED, `${Math.floor(now)} ${head}`],
];

/** Returns the time since which all that a release would free was staged, or NaN if unknown. */
function stagedSince({ info, rule }: SurveyedFile): number {
  const [time, head] = (info.xattrs.get(STAGED) ?? "").split(" ").map(Number);
  return head <= blocksOf({ offset: 0, bytes: rule!.keepOnline ?? 0 }).length ? time : NaN;
}

/** The outcomes of reading, by `resultKey`. Null means that the data is good. */
export type ReadResults = Map<string, Doubt | null>;

const resultKey = ({ info: { ino, dataSeq, dataVersion }, rule }: SurveyedFile): string =>
  `${ino} ${dataSeq} ${dataVersion} ${rule!.copies}`;

/** A piece of `file` to read. `online` is null if all of the file is online. */
interface Wanted {
  readonly file: SurveyedFile;
  readonly piece: Piece;
  readonly online: readonly Range[] | null;
}

/** Returns the targets whose copies of the file can be read at once, in the order of its rule. */
const atHandFor = ({ targets }: Agent, { rule }: SurveyedFile): string[] =>
  rule!.copies.filter((name) => isAtHand(targets.get(name)!));

/** Divides the pieces into runs, whose pieces lie side by side in one pack. */
function runsOf(agent: Agent, all: readonly Wanted[]): Wanted[][] {
  const runs: Wanted[][] = [];
  const groups = Map.groupBy(all, ({ file, piece }) => `${piece.pack} ${atHandFor(agent, file)}`);
  for (const group of groups.values()) {
    let end = -Infinity;
    for (const one of group.sort((a, b) => a.piece.at - b.piece.at)) {
      const { at, length } = one.piece;
      if (one.online !== null || at < end || at > end + GAP_BYTES) runs.push([]);
      runs.at(-1)!.push(one);
      end = one.online === null ? at + length : -Infinity;
    }
  }
  return runs;
}

/** Returns the chunks of the piece that have online data. A piece without a table is one chunk. */
async function onlineChunks(copy: CopyLocation, piece: Piece, online: readonly Range[]) {
  if (piece.table === undefined) return [piece];
  const found = { ...copy, piece, source: uncachedOn(copy.target) };
  const checksums = await readTable(found), ranges = await readRanges(found);
  return chunksOf({ piece, ranges }, checksums).map((chunk) => chunk.piece)
    .filter((chunk) => clipped(online, blocksOf(chunk)).length > 0);
}

/**
 * The records must show every copy that a file's rule asks for as verified.
 */
export class Rereads {
  constructor(
    private readonly agent: Agent,
    private readonly copies: Copies,
    private readonly results: ReadResults,
  ) {}

  /** Returns the pieces of the file that have no recently read copy, and one that can be read. */
  async unreadPieces(file: SurveyedFile): Promise<Piece[]> {
    const { agent, copies } = this, { stamp, rule } = file, now = agent.clock.now();
    const isWithin = (ms: number, at: number) => at > now - ms && at <= now + SKEW_MS;
    if (isWithin(DAY_MS, stagedSince(file))) return [];
    const names = rule!.copies, pauseMs = names.length > 1 ? agent.policy.verify.everyMs : 0;
    const wasRead = (record: PackRecord | null) =>
      names.some((name) =>
        isWithin(Math.max(pauseMs, DAY_MS), copies.on(name, record)?.at ?? -Infinity)
      );
    const records = await copies.packsOf(stamp!);
    const unread = stamp!.pieces.filter((_, i) => !wasRead(records[i]));
    if (unread.length === 0 || atHandFor(agent, file).length === 0) return [];
    // `Proofs.readShared` is about to read the shared pieces from every copy.
    return unreadShared(file).length > 0 ? unread.filter(({ within }) => !within) : unread;
  }

  async doubtAbout(file: SurveyedFile): Promise<Doubt | null> {
    if (!this.results.has(resultKey(file))) await this.read([file]);
    return this.results.get(resultKey(file))!;
  }

  /** Reads what these files need, and marks the damaged copies as bad. */
  async read(files: readonly SurveyedFile[]): Promise<void> {
    const { agent, agent: { progress } } = this, wanted: Wanted[] = [];
    for (const file of files) {
      this.results.set(resultKey(file), null);
      const pieces = await this.unreadPieces(file);
      if (pieces.length > 0) wanted.push(...await this.#onlineAmong(file, pieces));
    }
    // Begin with the pieces that failed last time, so that a lasting fault costs few bytes.
    const hasFailed = ({ file, piece }: Wanted) =>
      progress.failedChecks.get(file.info.ino)?.member === keyOf(piece);
    const { failed = [], other = [] } = Object.groupBy(
      wanted,
      (one) => hasFailed(one) ? "failed" : "other",
    );
    for (const { file } of failed) progress.failedChecks.delete(file.info.ino);
    for (const some of [failed, other]) {
      await inFlight(RUNS_AT_ONCE, runsOf(agent, some), (run) => this.#readRun(run));
    }
  }

  async #onlineAmong(file: SurveyedFile, pieces: readonly Piece[]): Promise<Wanted[]> {
    const { ino, offlineBlocks, size } = file.info, all = blocksOf({ offset: 0, bytes: size });
    const offlineRanges = async () => {
      await using open = await this.agent.volume.open(ino);
      return await open.offlineRanges(all);
    };
    // Read everything if the extents cannot be read. That costs more, but proves no less.
    const offline = offlineBlocks === 0 ? null : await offlineRanges().catch(rethrowIfFatal);
    const online = Array.isArray(offline) ? without([all], offline) : null;
    return pieces.filter((piece) => online === null || clipped(online, blocksOf(piece)).length > 0)
      .map((piece) => ({ file, piece, online }));
  }

  /** Reads a run from the first copy that needs no thaw. A failure holds up only unread files. */
  async #readRun(all: readonly Wanted[]): Promise<void> {
    const { agent, copies } = this,
      run = all.filter(({ file }) => !this.results.get(resultKey(file)));
    if (run.length === 0) return;
    const record = (await copies.records.get(run[0].piece.pack))!;
    for (const name of atHandFor(agent, run[0].file)) {
      const doubt = await doubtAbout(copies, name, record, (copy) =>
        // A bucket's lifecycle rule can make any pack cold.
        this.#readFrom(copy, run).catch((e) => isColdFailure(e) ? null : Promise.reject(e)));
      if (run.length === 0) return;
      if (doubt === null) continue;
      agent.progress.noteFailedCheck(run[0].file.info.ino, name, keyOf(run[0].piece));
      return run.forEach(({ file }) => this.results.set(resultKey(file), doubt));
    }
  }

  /** Checks the pieces of `run` in one copy, and removes each good one from `run`. */
  async #readFrom(copy: CopyLocation, run: Wanted[]): Promise<void> {
    const { hashers, progress, signal } = this.agent;
    await using source = new ForwardReader(uncachedOn(copy.target));
    for (; run.length > 0; run.shift()) {
      const { file: { info: { ino, dataSeq, size } }, piece, online } = run[0];
      const parts: ChunkPiece[] = online ? await onlineChunks(copy, piece, online) : [piece];
      source.aheadTo = () => online ? 0 : endOf(dataSpan(run.at(-1)!.piece));
      if (online === null || piece.table === undefined) {
        await readRanges({ ...copy, piece, source });
      }
      for (const part of parts) {
        for await (const { length } of dataOf({ ...copy, piece: part, source }, hashers)) {
          signal.throwIfAborted();
          progress.noteWorkOn({ ino, dataSeq, freeableBytes: size }, length / size / 2);
        }
      }
    }
  }
}
