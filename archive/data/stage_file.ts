/**
 * Brings the offline data of one file back.
 *
 * Invariant: no byte is staged before its piece's sum was checked, since readers get it at once. A
 * small piece waits for that in memory, a large one in a scratch file whose blocks are then moved.
 * Where a quota or a full metadata device allows no scratch file, it waits in the spool.
 */

import { SM_SIZE } from "../../format/constants.ts";
import { EDQUOT, EINVAL, ENOSPC, EPERM, ETXTBSY } from "../../format/errno.ts";
import { errnoOf, FsError } from "../../fs/io/errors.ts";
import { nullFor } from "../../fs/live/descriptor.ts";
import type {
  FileVersion,
  InodeInfo,
  Range,
  ScratchFile,
  VolumeFile,
} from "../../fs/live/volume.ts";
import { DamageError, SpoolError } from "../base/errors.ts";
import type { Piece } from "../pack/manifest.ts";
import { endOf } from "../pack/sparse_map.ts";
import type { Archive } from "../state/home.ts";
import { isDamaged, unmarkingDamaged } from "../state/damage.ts";
import { changeAll, describeOne } from "../state/inodes.ts";
import { DAMAGED, RELEASABLE } from "../state/queues.ts";
import { type Stamp, stampForStaging } from "../state/stamp.ts";
import { blocksOf } from "./compare.ts";
import { Copies } from "./copies.ts";
import type { Agent } from "./destinations.ts";
import { type Fetched, Fetcher, type Via } from "./fetch.ts";
import { idleRoomFor, makeRoomAgain, type Room, roomFor } from "./room.ts";
import type { Subject } from "./survey.ts";
import { thawFile } from "./thaw.ts";

export const IN_MEMORY_BYTES = 4 << 20;
const ONE_CALL_BYTES = 256 << 10;
/** For so long watermarks spare a staged file, so that its reader gets to read it. */
const GRACE_MS = 60_000;
const TRIES = 4;
const ZEROS = new Uint8Array(1 << 20);

const roundUp = (bytes: number): number => Math.ceil(bytes / SM_SIZE) * SM_SIZE;

/** What staging takes of the data device. A restored file's holes are offline too, and take nothing. */
function bytesLacking({ offlineBlocks, onlineBlocks }: InodeInfo, { pieces }: Stamp): number {
  const data = pieces.reduce((sum, { length }) => sum + roundUp(length), 0);
  return Math.max(0, Math.min(offlineBlocks * SM_SIZE, data - onlineBlocks * SM_SIZE));
}

function requireStamp(info: InodeInfo): Stamp {
  const stamp = stampForStaging(info);
  if (stamp === null) throw new DamageError("it is offline, and the archive has no copy of it");
  return stamp;
}

const indexAt = ({ pieces }: Stamp, byte: number): number =>
  Math.max(0, pieces.findLastIndex((piece) => piece.offset <= byte));

/**
 * `wanted`: the byte that somebody waits for; its piece comes first. DamageError: no good copy.
 * NoRoomError: it does not fit, and nothing was fetched.
 */
export async function stageFile(
  agent: Agent,
  file: Subject,
  copies: Copies,
  wanted = 0,
  via?: Via,
) {
  const { info, verdict } = file, { ino } = info, stamp = requireStamp(info);
  const fetcher = new Fetcher(agent, copies, verdict?.copies, via);
  const bytesNow = async () => bytesLacking(await describeOne(agent.volume, ino), stamp);
  // From tape each piece is a call of its own, and `info` is older than the earlier ones.
  const current = stamp.pieces.length > 1 ? await describeOne(agent.volume, ino) : info;
  using room = await roomFor(agent, ino, bytesLacking(current, stamp), bytesNow);
  // The damage went with the data that was released, and its mark would count again from now on.
  if (DAMAGED.has(current) && !isDamaged(current)) {
    await changeAll(agent.volume, [unmarkingDamaged(current)]).catch(nullFor(ENOSPC));
  }
  if (await stageInOneCall(agent, info, stamp, fetcher)) room.bytes = 0;
  else {
    const first = indexAt(stamp, wanted), { pieces } = stamp;
    const inOrder = [...pieces.slice(first), ...pieces.slice(0, first)];
    await stagePieces(agent, { info, stamp, fetcher, room }, inOrder, current);
  }
  agent.monitor.done.staged.files++;
}

/**
 * For a file that does not fit: stages only the piece with the byte `wanted`, provided that this pushes
 * nothing out.
 */
export async function stageOnePiece(
  agent: Agent,
  { info, verdict }: Subject,
  copies: Copies,
  wanted: number,
  via: Via,
): Promise<"staged" | "no room" | "online"> {
  const stamp = requireStamp(info), piece = stamp.pieces[indexAt(stamp, wanted)];
  using room = await idleRoomFor(agent, info.ino, roundUp(piece.length));
  if (room === null) return "no room";
  const fetcher = new Fetcher(agent, copies, verdict?.copies, via);
  await stagePieces(agent, { info, stamp, fetcher, room }, [piece], info);
  return room.bytes === 0 ? "staged" : "online";
}

/** Puts a staged file into the queue for releasing. Should that fail, requeue.ts does it. */
function enqueuing({ clock }: Agent, ino: number, entries: readonly string[]) {
  const entry = RELEASABLE.entry(clock.now() + GRACE_MS);
  return { ino, set: [entry], remove: entries.filter((name) => name !== entry[0]) };
}

/** Of a small file without holes. False leaves it to `stagePieces`, which knows what failures mean. */
async function stageInOneCall(agent: Agent, info: InodeInfo, stamp: Stamp, fetcher: Fetcher) {
  const { size, dataVersion } = info, [piece] = stamp.pieces;
  if (size > ONE_CALL_BYTES || piece.length !== size || info.onlineBlocks > 0) return false;
  const data = new Uint8Array(size);
  await fetcher.fetch(piece, (fetched) => receive(agent, fetched.data, (c, at) => data.set(c, at)));
  const change = enqueuing(agent, info.ino, RELEASABLE.entriesOf(info));
  return await agent.change({ ...change, stage: { dataVersion, data } }) === null;
}

/** `current`: the file with the entries that it has in the queue now. */
async function stagePieces(
  agent: Agent,
  { info, stamp, fetcher, room }: { info: InodeInfo; stamp: Stamp; fetcher: Fetcher; room: Room },
  pieces: readonly Piece[],
  current: InodeInfo,
) {
  await using open = await agent.volume.open(info.ino);
  const staging = new Staging(agent, open, info, fetcher), end = roundUp(stamp.size);
  let entries = RELEASABLE.entriesOf(current);
  for (const piece of pieces) {
    const offline = piece.bytes === 0 ? [] : await open.offlineRanges(blocksOf(piece));
    if (offline.length === 0) continue;
    await withRoom(agent, piece, () => staging.stage(piece));
    room.bytes = Math.max(0, room.bytes - roundUp(piece.length));
    // After each piece: a file that gets stuck must give way, or two that fit only alone both wait.
    const change = enqueuing(agent, info.ino, entries);
    await agent.change(change);
    entries = change.set.map(([name]) => name);
  }
  if (info.size > end) await staging.clear({ offset: end, length: roundUp(info.size) - end });
}

async function receive(
  { signal, monitor }: Archive,
  data: Fetched["data"],
  keep: (chunk: Uint8Array, at: number) => unknown,
) {
  let at = 0;
  for await (const chunk of data) {
    signal.throwIfAborted();
    await keep(chunk, at);
    at += chunk.length;
    monitor.done.staged.bytes += chunk.length;
  }
}

/** Also tries again after EINVAL: another process has staged some of the blocks. */
async function withRoom(agent: Agent, { length }: Piece, stage: () => Promise<void>) {
  for (let tries = 1;; tries++) {
    try {
      return await stage();
    } catch (e) {
      const mayPass = [ENOSPC, EINVAL].includes(errnoOf(e)) && !(e instanceof SpoolError);
      if (tries === TRIES || !mayPass) throw e;
      if (errnoOf(e) === ENOSPC) await makeRoomAgain(agent, length);
    }
  }
}

/** Gives a restored file its holes, which cannot be punched once it is under retention. */
export async function punchHoles(archive: Archive, ino: number, stamp: Stamp): Promise<void> {
  const copies = await Copies.of(archive), fetcher = new Fetcher(archive, copies);
  const info = await describeOne(archive.volume, ino);
  await using open = await archive.volume.open(ino);
  const staging = new Staging(archive, open, { ino, ...stamp }, fetcher);
  for (const piece of stamp.pieces.filter(({ map }) => map !== undefined)) {
    await fetcher.fetch(piece, ({ ranges }) => staging.clearHoles(piece, ranges))
      .catch((e) => thawFile(archive, copies, info, e));
  }
}

/** Stages `range` of the file from the byte `from` of a piece's checked data. */
type Put = (range: Range, from: number) => Promise<void>;

class Staging {
  constructor(
    private readonly archive: Archive,
    private readonly open: VolumeFile,
    private readonly file: FileVersion,
    private readonly fetcher: Fetcher,
  ) {}

  async stage(piece: Piece): Promise<void> {
    try {
      if (piece.length <= IN_MEMORY_BYTES) {
        return await this.fetcher.fetch(piece, (fetched) => this.#throughMemory(piece, fetched));
      }
    } catch (e) {
      if (errnoOf(e) !== ETXTBSY) throw e;
    }
    await this.fetcher.fetch(piece, async (fetched) => {
      await using scratch = await this.#scratchFile().catch(nullFor(EDQUOT, ENOSPC));
      if (scratch === null) await this.#throughSpool(piece, fetched);
      else await this.#throughScratch(piece, fetched, scratch);
    });
  }

  /** One that takes data, which a quota can forbid too. */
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
    await receive(this.archive, data, (chunk, at) => held.write(chunk, at));
    const buffer = new Uint8Array(ZEROS.length);
    await this.#place(piece, ranges, async ({ offset, length }, from) => {
      for (let done = 0; done < length; done += buffer.length) {
        // A file that has grown needs its old last block filled.
        const chunk = buffer.subarray(0, length - done).fill(0);
        await held.read(chunk.subarray(0, piece.length - from - done), from + done);
        await this.open.stage(dataVersion, offset + done, chunk);
      }
    });
  }

  async #throughMemory(piece: Piece, { ranges, data }: Fetched): Promise<void> {
    const all = new Uint8Array(roundUp(piece.length)), { dataVersion } = this.file;
    await receive(this.archive, data, (chunk, at) => all.set(chunk, at));
    const put: Put = ({ offset, length }, from) =>
      this.open.stage(dataVersion, offset, all.subarray(from, from + length));
    await this.#place(piece, ranges, put);
  }

  async #throughScratch(
    piece: Piece,
    { ranges, data }: Fetched,
    scratch: ScratchFile,
  ): Promise<void> {
    const { dataVersion, size } = this.file;
    await receive(this.archive, data, (chunk, at) => scratch.write(chunk, at));
    // A file that has grown needs its old last block filled.
    const filler = Math.min(
      roundUp(piece.length) - piece.length,
      size - piece.offset - piece.bytes,
    );
    if (filler > 0) await scratch.write(ZEROS.subarray(0, filler), piece.length);
    const put: Put = (range, from) => this.open.stageFrom(dataVersion, range, scratch, from);
    await this.#place(piece, ranges, put);
  }

  /** Holes first: staging reserves space ahead, and blocks with space cannot be punched. */
  async #place(piece: Piece, ranges: readonly Range[], put: Put): Promise<void> {
    await this.clearHoles(piece, ranges);
    let from = 0;
    for (const { offset, length } of ranges) {
      const blocks = { offset: piece.offset + offset, length: roundUp(length) };
      for (const offline of await this.open.offlineRanges(blocks)) {
        await put(this.#withinFile(offline), from + offline.offset - blocks.offset);
      }
      from += length;
    }
  }

  async clearHoles(piece: Piece, ranges: readonly Range[]): Promise<void> {
    let at = 0;
    for (const range of [...ranges, { offset: roundUp(piece.bytes), length: 0 }]) {
      if (range.offset % SM_SIZE !== 0) throw new DamageError("a hole ends within a block");
      if (range.offset > at) {
        await this.clear({ offset: piece.offset + at, length: range.offset - at });
      }
      at = roundUp(endOf(range));
    }
  }

  /** Makes the offline blocks of a range read as zeros: by a hole where the volume allows one. */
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
