/**
 * Stages one file, or the part `options.range` of it: fetches the offline data, checks it, and
 * writes it back to the volume. `stageFile` first tries run.ts for a small file, so `StageTask` and
 * `StageWriter` normally see only large, sparse, partly online or imported files.
 *
 * Invariant: no byte is staged before its checksum was checked, since readers get staged bytes at
 * once. A chunk or a small piece is kept in memory until the check. A large piece without a table
 * is kept in a scratch file, whose blocks are then moved into the file. If a quota or a full
 * metadata device prevents a scratch file, the spool is used instead. As an exception, an imported
 * file that has no checksum yet is staged unchecked.
 */

import { SM_SIZE } from "../../../format/constants.ts";
import { EDQUOT, EINVAL, ENOSPC, EPERM, ETXTBSY } from "../../../format/errno.ts";
import { errnoOf, FsError, nullFor } from "../../../fs/io/errors.ts";
import type {
  FileVersion,
  InodeInfo,
  Range,
  ScratchFile,
  VolumeFile,
} from "../../../fs/live/volume.ts";
import { DamageError, rethrowIfFatal, SpoolError } from "../../base/errors.ts";
import type { Agent } from "../../agent.ts";
import type { Piece } from "../../stored/pack/manifest.ts";
import { clipped, endOf, within } from "../../stored/pack/sparse_map.ts";
import type { Archive } from "../../stored/state/home.ts";
import { isDamaged, unmarkingDamaged } from "../../stored/state/damage.ts";
import { changeAll, describeOne } from "../../stored/state/inodes.ts";
import { type Origin, originOf } from "../../stored/state/origin.ts";
import { DAMAGED, RELEASABLE } from "../../stored/state/queues.ts";
import { type Stamp, stampForStaging, trustedStamp } from "../../stored/state/stamp.ts";
import { readChunks } from "../read/chunk_reader.ts";
import { blocksOf, without } from "../read/compare.ts";
import { Copies } from "../../stored/copies/copies.ts";
import type { Fetcher, ScheduleRead } from "../read/fetch.ts";
import { fetcherOf } from "../read/recorded.ts";
import { makeRoomAgain, type Room, roomFor } from "../space/room.ts";
import { smallPieceOf, stageRun } from "./run.ts";
import { copyFirst, stageImported } from "./stage_imported.ts";
import type { SurveyedFile } from "../../stored/copies/survey.ts";
import { inTapeOrder, rotated } from "../read/tape_order.ts";
import { thawFile } from "../read/thaw.ts";
import { headOf } from "../space/obstacle.ts";
import { stagingNote } from "../space/rereads.ts";
import { GRACE_MS } from "../space/release_queue.ts";
import type { Fetched } from "../read/piece.ts";

export const IN_MEMORY_BYTES = 4 << 20;
const TRIES = 4;
const ZEROS = new Uint8Array(1 << 20);

export const roundUp = (bytes: number): number => Math.ceil(bytes / SM_SIZE) * SM_SIZE;

/**
 * Returns the space that staging the file needs on the data device. A restored file's holes count
 * as offline blocks, but need no space.
 */
export function bytesLacking(info: InodeInfo, stamp = stampForStaging(info)): number {
  if (stamp === null && originOf(info) !== null) return info.offlineBlocks * SM_SIZE;
  const data = stamp?.pieces.reduce((sum, { length }) => sum + roundUp(length), 0) ?? 0;
  return Math.max(0, Math.min(info.offlineBlocks * SM_SIZE, data - info.onlineBlocks * SM_SIZE));
}

export function requireStamp(info: InodeInfo): Stamp {
  const stamp = stampForStaging(info);
  if (stamp === null) throw new DamageError("it is offline, and the archive has no copy of it");
  return stamp;
}

export const pieceAt = ({ pieces }: Stamp, byte: number): Piece =>
  pieces.findLast((piece) => piece.offset <= byte)!;

/** The size of the chunks in which a piece is staged; null if it is staged whole. */
export const chunkBytesOf = ({ table }: Piece): number | null =>
  table !== undefined && table.chunkBytes <= IN_MEMORY_BYTES ? table.chunkBytes : null;

export interface StageOptions {
  /** The byte that somebody waits for. Staging begins there. */
  readonly wanted?: number;
  readonly scheduleRead?: ScheduleRead;
  /** Called as bytes arrive. It can throw to end the staging. */
  readonly onData?: OnStaged;
  /**
   * If set, only the chunks that overlap this range are staged. An overlapping piece that has no
   * table of chunk checksums is staged whole.
   */
  readonly range?: Range;
  /**
   * Space on the data device that the caller has already reserved. The caller must have called
   * `copyFirst` before reserving it.
   */
  readonly room?: Room;
  /** True if a stage request will keep the file online. */
  readonly isHeld?: boolean;
}

type OnStaged = (bytes: number) => void;

/**
 * Stages the file's offline data. Throws a DamageError if there is no good copy. Throws a
 * NoRoomError, before fetching anything, if the file does not fit.
 */
export async function stageFile(
  agent: Agent,
  file: SurveyedFile,
  copies: Copies,
  options: StageOptions = {},
): Promise<void> {
  const { info } = file, { ino } = info, now = () => describeOne(agent.volume, ino);
  const origin = originOf(info), stamp = origin === null ? requireStamp(info) : undefined;
  // Read the inode again. From tape, each piece is staged by a separate call, and `info` does not
  // show the pieces that earlier calls staged.
  const hasParts = stamp && (stamp.pieces.length > 1 || stamp.pieces[0].table !== undefined);
  const current = hasParts ? await now() : info;
  const bytesNow = async () => bytesLacking(await now(), stamp);
  if (!options.room) await copyFirst(agent, info);
  using own = options.room
    ? null
    : await roomFor(agent, ino, bytesLacking(current, stamp), bytesNow, options.isHeld);
  const room = options.room ?? own!;
  if (!options.range && smallPieceOf(file) !== null) {
    // If the mount refuses this shortcut, the steps below find the cause and handle it.
    if ((await stageRun(agent, [file], copies, { ...options, room })).length > 0) return;
  }
  const task = new StageTask(agent, file, current, copies, room, options);
  try {
    await (origin === null ? task.fromPacks(stamp!) : task.fromSource(origin));
  } catch (e) {
    if (origin === null) throw e;
    rethrowIfFatal(e);
    // The imported file may have been copied meanwhile, and its source may then have been removed.
    const copied = await now();
    if (stampForStaging(copied) === null) throw e;
    return await stageFile(agent, { ...file, info: copied, stamp: trustedStamp(copied) }, copies, {
      ...options,
      room,
    });
  }
  const isWhole = origin === null && options.range === undefined;
  if (isWhole || (await now()).offlineBlocks === 0) agent.monitor.done.staged.files++;
}

/** The staging of one file, or of a part of it. */
class StageTask {
  readonly #fetcher: Fetcher;
  /** The attribute names of the file's entries in the queue for releasing. */
  #entries: readonly string[];
  /** The attributes that the next call of `#enqueue` sets too. */
  #note: [string, string][] = [];
  /** True if data was staged since `#enqueue` last ran. */
  #hasStaged = false;

  /**
   * `current` describes the same file as `file`, but with its present attributes and queue entries.
   */
  constructor(
    private readonly agent: Agent,
    private readonly file: SurveyedFile,
    private readonly current: InodeInfo,
    private readonly copies: Copies,
    private readonly room: Room,
    private readonly options: StageOptions,
  ) {
    this.#fetcher = fetcherOf(copies, file, options.scheduleRead);
    this.#entries = RELEASABLE.entriesOf(current);
  }

  readonly #count: OnStaged = (bytes) => {
    this.agent.signal.throwIfAborted();
    this.options.onData?.(bytes);
    this.agent.monitor.done.staged.bytes += bytes;
  };

  readonly #onStaged: OnStaged = (bytes) => {
    this.room.bytes = Math.max(0, this.room.bytes - roundUp(bytes));
    this.#hasStaged = true;
  };

  /**
   * Puts the file into the queue for releasing. If that fails, copy/requeue.ts queues the file
   * later.
   */
  #enqueue(): Promise<FsError | null> {
    const { agent, file: { info: { ino } } } = this;
    const entry = RELEASABLE.entry(agent.clock.now() + GRACE_MS);
    const remove = this.#entries.filter((name) => name !== entry[0]);
    [this.#entries, this.#hasStaged] = [[entry[0]], false];
    return agent.change({ ino, set: [entry, ...this.#note.splice(0)], remove });
  }

  async fromSource(origin: Origin): Promise<void> {
    const { agent, file: { info }, options } = this;
    const { wanted = 0, range = { offset: 0, length: info.size } } = options;
    await using open = await agent.volume.open(info.ino);
    const writer = new StageWriter(agent, open, info, this.#fetcher);
    let isInQueue = false;
    const put = async ({ offset, length }: Range, data: Uint8Array) => {
      const chunk = { piece: { offset, bytes: length, length }, ranges: [{ offset: 0, length }] };
      await withRoom(agent, () => length, () => writer.putChecked(chunk, data));
      this.#onStaged(length);
      if (!isInQueue) await this.#enqueue();
      isInQueue = true;
    };
    const clear = (hole: Range) => writer.clear(hole);
    await stageImported(agent, origin, { open, range, wanted, onData: this.#count, clear, put });
  }

  async fromPacks(stamp: Stamp): Promise<void> {
    const { agent, current, file, file: { info }, options: { wanted = 0, range } } = this;
    const { pieces } = stamp, end = roundUp(stamp.size);
    // If the file is marked as damaged but the damaged data has been released, remove the mark.
    // Otherwise the newly staged data would count as damaged.
    if (DAMAGED.has(current) && !isDamaged(current)) {
      await changeAll(agent.volume, [unmarkingDamaged(current)]).catch(nullFor(ENOSPC));
    }
    const inOrder = range
      ? pieces.filter((piece) => clipped([blocksOf(piece)], range).length > 0)
      : await inTapeOrder(
        this.copies,
        file,
        rotated(pieces, pieces.indexOf(pieceAt(stamp, wanted))),
      );
    await using open = await agent.volume.open(info.ino);
    const head = current.onlineBlocks === 0 ? { offset: 0, length: 0 } : headOf(file);
    const hasOnlyHead = current.onlineBlocks * SM_SIZE === head.length &&
      (head.length === 0 || (await open.offlineRanges(head)).length === 0);
    if (hasOnlyHead) this.#note = stagingNote(agent.clock.now(), head.length);
    const writer = new StageWriter(agent, open, info, this.#fetcher, this.#count);
    const demand = { range: range ?? { offset: 0, length: end }, wanted, onStaged: this.#onStaged };
    for (const piece of inOrder) {
      const offline = piece.bytes === 0 ? [] : await open.offlineRanges(blocksOf(piece));
      if (clipped(offline, demand.range).length === 0) continue;
      // Queue the file first. If this process died, the staged data could otherwise not be released
      // until the next restore point.
      if (this.#entries.length === 0) await this.#enqueue();
      try {
        const bytes = () => Math.min(piece.length, this.room.bytes);
        await withRoom(agent, bytes, () => writer.stage(piece, demand));
      } finally {
        // Queue the file after each piece, so that it can be released if its staging gets stuck.
        // Otherwise two files that do not fit together would wait for each other.
        if (this.#hasStaged) await this.#enqueue();
      }
    }
    if (info.size > end) await writer.clear({ offset: end, length: roundUp(info.size) - end });
  }
}

type Keep = (part: Uint8Array, at: number) => unknown;

async function receive(data: Fetched["data"], count: OnStaged, keep: Keep): Promise<void> {
  let at = 0;
  for await (const part of data) {
    count(part.length);
    await keep(part, at);
    at += part.length;
  }
}

/**
 * Runs `stage`, up to `TRIES` times. After ENOSPC, it releases other files and retries. It also
 * retries after EINVAL, which means that another process has staged some of the blocks.
 */
async function withRoom(agent: Agent, bytes: () => number, stage: () => Promise<void>) {
  for (let tries = 1;; tries++) {
    try {
      return await stage();
    } catch (e) {
      const mayPass = [ENOSPC, EINVAL].includes(errnoOf(e)) && !(e instanceof SpoolError);
      if (tries === TRIES || !mayPass) throw e;
      if (errnoOf(e) === ENOSPC) await makeRoomAgain(agent, bytes());
    }
  }
}

/** Punches a restored file's holes. They cannot be punched once the file is under retention. */
export async function punchHoles(archive: Archive, ino: number, stamp: Stamp): Promise<void> {
  const copies = await Copies.of(archive), info = await describeOne(archive.volume, ino);
  const fetcher = fetcherOf(copies, { info });
  await using open = await archive.volume.open(ino);
  const writer = new StageWriter(archive, open, { ino, ...stamp }, fetcher);
  for (const piece of stamp.pieces.filter(({ map }) => map !== undefined)) {
    const ranges = await fetcher.rangesOf(piece).catch((e) => thawFile(copies, info, e));
    await writer.clearHoles(piece, ranges);
  }
}

/**
 * Stages `range` of the file. `from` is the offset of that range's bytes within the piece's checked
 * data.
 */
type Put = (range: Range, from: number) => Promise<void>;

/** The part of a file that some checked data belongs to. */
type PieceSpan = Pick<Piece, "offset" | "bytes" | "length">;
/** A part of a file, with the ranges in it that are not holes. */
type MappedSpan = { readonly piece: PieceSpan; readonly ranges: readonly Range[] };

/** Says which part of a piece to stage, and where to begin. */
interface PieceDemand {
  /**
   * The range of the file to stage. A piece that has no table of chunk checksums is staged whole,
   * whatever the range.
   */
  readonly range: Range;
  readonly wanted: number;
  readonly onStaged: OnStaged;
}

class StageWriter {
  constructor(
    private readonly archive: Archive,
    private readonly open: VolumeFile,
    private readonly file: FileVersion,
    private readonly fetcher: Fetcher,
    private readonly count: OnStaged = () => {},
  ) {}

  async stage(piece: Piece, demand: PieceDemand): Promise<void> {
    if (chunkBytesOf(piece) !== null && await this.#stageChunks(piece, demand)) return;
    await this.#stageWhole(piece);
    demand.onStaged(piece.length);
  }

  /**
   * Stages the piece chunk by chunk. Returns false if the piece's table is damaged in all copies,
   * in which case its data may still be intact.
   */
  #stageChunks(piece: Piece, { range, wanted, onStaged }: PieceDemand): Promise<boolean> {
    return readChunks(this.fetcher, this.archive.hashers, piece, {
      choose: async (chunks, ranges, canJump) => {
        const needed = within(await this.clearHoles(piece, ranges), range);
        const chosen = chunks.filter((chunk) => clipped(needed, blocksOf(chunk.piece)).length > 0);
        const first = chosen.findIndex((chunk) => endOf(blocksOf(chunk.piece)) > wanted);
        return rotated(chosen, canJump ? Math.max(0, first) : 0);
      },
      onData: this.count,
      take: async (chunk, data) => {
        await this.putChecked(chunk, data);
        onStaged(chunk.piece.length);
      },
    });
  }

  /** Stages checked data, which must be padded with zeros to whole blocks. */
  async putChecked({ piece, ranges }: MappedSpan, data: Uint8Array): Promise<void> {
    const { dataVersion } = this.file;
    try {
      const put: Put = ({ offset, length }, from) =>
        this.open.stage(dataVersion, offset, data.subarray(from, from + length));
      await this.#place(piece, ranges, put);
    } catch (e) {
      if (errnoOf(e) !== ETXTBSY) throw e;
      await using scratch = await this.#scratchFile();
      await scratch.write(data.subarray(0, piece.length), 0);
      await this.#moveIn(piece, ranges, scratch);
    }
  }

  #stageWhole(piece: Piece): Promise<void> {
    return this.fetcher.fetch(piece, async ({ ranges, data }) => {
      if (piece.length <= IN_MEMORY_BYTES) {
        const all = new Uint8Array(roundUp(piece.length));
        await receive(data, this.count, (chunk, at) => all.set(chunk, at));
        await this.clearHoles(piece, ranges);
        return await this.putChecked({ piece, ranges }, all);
      }
      await using scratch = await this.#scratchFile().catch(nullFor(EDQUOT, ENOSPC));
      if (scratch === null) return await this.#throughSpool(piece, { ranges, data });
      await receive(data, this.count, (chunk, at) => scratch.write(chunk, at));
      await this.clearHoles(piece, ranges);
      await this.#moveIn(piece, ranges, scratch);
    });
  }

  /**
   * Creates a scratch file. It writes one byte as a test, since a quota may allow a new file but
   * forbid data.
   */
  async #scratchFile(): Promise<ScratchFile> {
    await using stack = new AsyncDisposableStack();
    const scratch = stack.use(await this.archive.volume.scratchFile(this.archive.home.ino));
    await scratch.write(ZEROS.subarray(0, 1), 0);
    stack.move();
    return scratch;
  }

  async #throughSpool(piece: Piece, { ranges, data }: Fetched): Promise<void> {
    const { spool } = this.archive, { dataVersion } = this.file;
    if (spool.freeBytes() < piece.length) {
      throw new SpoolError(ENOSPC, "neither the volume nor the spool has room to check its data");
    }
    using held = spool.create();
    await receive(data, this.count, (chunk, at) => held.write(chunk, at));
    await this.clearHoles(piece, ranges);
    const buffer = new Uint8Array(ZEROS.length);
    await this.#place(piece, ranges, async ({ offset, length }, from) => {
      for (let done = 0; done < length; done += buffer.length) {
        // Pad with zeros: if the file has grown, its old last block must be staged whole.
        const chunk = buffer.subarray(0, length - done).fill(0);
        await held.read(chunk.subarray(0, piece.length - from - done), from + done);
        await this.open.stage(dataVersion, offset + done, chunk);
      }
    });
  }

  /** Stages a piece by moving the blocks of `scratch`, which holds the piece's checked data. */
  async #moveIn(piece: PieceSpan, ranges: readonly Range[], scratch: ScratchFile): Promise<void> {
    const { dataVersion, size } = this.file;
    // Pad with zeros: if the file has grown, its old last block must be staged whole.
    const filler = Math.min(
      roundUp(piece.length) - piece.length,
      size - piece.offset - piece.bytes,
    );
    if (filler > 0) await scratch.write(ZEROS.subarray(0, filler), piece.length);
    const put: Put = (range, from) => this.open.stageFrom(dataVersion, range, scratch, from);
    await this.#place(piece, ranges, put);
  }

  async #place(piece: PieceSpan, ranges: readonly Range[], put: Put): Promise<void> {
    let from = 0;
    for (const { offset, length } of ranges) {
      const blocks = { offset: piece.offset + offset, length: roundUp(length) };
      for (const offline of await this.open.offlineRanges(blocks)) {
        await put(this.#withinFile(offline), from + offline.offset - blocks.offset);
      }
      from += length;
    }
  }

  /**
   * Clears the piece's holes, and returns the ranges that remain offline. Call it before staging
   * any data: staging reserves space ahead, and blocks that have space cannot be punched.
   */
  async clearHoles(piece: Piece, ranges: readonly Range[]): Promise<Range[]> {
    if (ranges.some(({ offset }) => offset % SM_SIZE !== 0)) {
      throw new DamageError("a hole ends within a block");
    }
    const data = ranges.map((r) => blocksOf({ offset: piece.offset + r.offset, bytes: r.length }));
    const offline = await this.open.offlineRanges(blocksOf(piece)), holes = without(offline, data);
    for (const hole of holes) await this.clear(hole);
    return without(offline, holes);
  }

  /**
   * Makes the offline blocks of a range read as zeros. Punches a hole if the volume allows that,
   * and otherwise stages zeros.
   */
  async clear(range: Range): Promise<void> {
    const { open, file: { dataVersion } } = this;
    for (const offline of await open.offlineRanges(range)) {
      try {
        await open.punch(dataVersion, offline);
      } catch (e) {
        if (!(e instanceof FsError) || ![EPERM, EINVAL].includes(e.errno)) throw e;
        const end = endOf(this.#withinFile(offline));
        for (let at = offline.offset; at < end; at += ZEROS.length) {
          await open.stage(dataVersion, at, ZEROS.subarray(0, end - at));
        }
      }
    }
  }

  #withinFile({ offset, length }: Range): Range {
    return { offset, length: Math.min(length, this.file.size - offset) };
  }
}
