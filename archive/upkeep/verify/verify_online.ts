/**
 * Implements `scoutfs archive verify --online`: compares online files with their recorded
 * checksums, and repairs those that differ.
 *
 * Invariant: a repair replaces a piece only after a good copy of the piece has been read, and the
 * damaged bytes have been saved and committed in `.archive/damaged`.
 */

import { HOME_NAME } from "../../../format/archive_names.ts";
import { EIO, ENODATA, ENOENT, ESTALE } from "../../../format/errno.ts";
import { S_IFREG } from "../../../format/linux.ts";
import { FsError, nullFor } from "../../../fs/io/errors.ts";
import type { InodeInfo, Range, VolumeFile } from "../../../fs/live/volume.ts";
import { newId } from "../../base/env.ts";
import { rethrowIfFatal } from "../../base/errors.ts";
import { type Agent, agentOf } from "../../agent.ts";
import {
  blocksOf,
  compareOnline,
  type OnlineComparison,
  PARTLY_OFFLINE,
  without,
} from "../../transfer/read/compare.ts";
import { Copies } from "../../stored/copies/copies.ts";
import type { Fetcher } from "../../transfer/read/fetch.ts";
import { fetcherOf } from "../../transfer/read/recorded.ts";
import { stageFile } from "../../transfer/stage/stage_file.ts";
import {
  nameOf,
  type Survey,
  survey,
  type SurveyedFile,
  surveyTrees,
} from "../../stored/copies/survey.ts";
import { orderThaw } from "../../transfer/read/thaw.ts";
import { type Piece, sha256Of } from "../../stored/pack/manifest.ts";
import { endOf } from "../../stored/pack/sparse_map.ts";
import { markingDamaged, unmarkingDamaged } from "../../stored/state/damage.ts";
import { type Archive, PRIVATE_DIRECTORY } from "../../stored/state/home.ts";
import { changeAll, changeOne, describeOne, ensure } from "../../stored/state/inodes.ts";
import { DAMAGED } from "../../stored/state/queues.ts";
import { recordedStamp } from "../../stored/copies/earlier_inodes.ts";
import { batchesOf } from "../../stored/catalog/inode_set.ts";

/** The largest size at which a file is read together with other files in one call. */
const SMALL_BYTES = 256 << 10,
  /** The most small files that one call reads. */
  SMALL_AT_ONCE = 32;
/** Damaged data is saved in chunks of this size. A read error loses only that chunk. */
const SALVAGE_BYTES = 64 << 10;
const FOLDER = "damaged";

export interface FileFinding {
  readonly ino: number;
  readonly path: string;
  /** `unchecked`: the file has no checksum yet, was changed meanwhile, or could not be compared. */
  readonly result: "good" | "repaired" | "damaged" | "unchecked";
  readonly reason: string | null;
  /**
   * Set if the file is `unchecked` because of an error, not because it is new, being changed or
   * partly staged.
   */
  readonly isFailure?: true;
  /**
   * For a `repaired` file, the paths under which its damaged bytes were saved, relative to the
   * volume's root.
   */
  readonly aside?: readonly string[];
}

export interface OnlineOptions {
  readonly repair: boolean;
  readonly dryRun: boolean;
}

type OnlineResult = Omit<FileFinding, "ino" | "path">;

export const unreadableFinding = ({ ino, error }: Survey["unreadable"][number]): FileFinding => (
  { ino, path: `inode ${ino}`, result: "unchecked", reason: error.message, isFailure: true }
);

/**
 * Compares the files with their checksums, and passes each result to `tell`. `roots` are inodes,
 * and a directory stands for all files below it. Files without online data are skipped.
 */
export async function verifyOnline(
  archive: Archive,
  roots: readonly number[],
  options: OnlineOptions,
  tell: (finding: FileFinding) => void,
): Promise<void> {
  const agent = agentOf(archive);
  for await (const { files, unreadable } of surveyTrees(agent, roots)) {
    for (const inode of unreadable) tell(unreadableFinding(inode));
    const copies = await Copies.of(agent), online = files.filter(hasOnlineData);
    const good = await goodSmallFiles(agent, online);
    for (const file of online) {
      agent.signal.throwIfAborted();
      const { info } = file;
      const found = good.has(file) ? GOOD : await examine(agent, copies, file, options);
      if (!options.dryRun && found.result === "good" && DAMAGED.has(info)) {
        await changeAll(agent.volume, [unmarkingDamaged(info)]);
      }
      agent.monitor.done.compared.files++;
      agent.monitor.done.compared.bytes += info.size;
      tell({ ino: info.ino, path: nameOf(file), ...found });
    }
  }
  await agent.volume.sync();
}

const GOOD: OnlineResult = { result: "good", reason: null };

/**
 * Whether the file has a name, and online data to compare. A file that consists only of holes is
 * compared too, because it may have lost its blocks.
 */
const hasOnlineData = ({ info, paths }: SurveyedFile): boolean =>
  paths.length > 0 && info.size > 0 && (info.onlineBlocks > 0 || info.offlineBlocks === 0);

/**
 * Returns the small files that match their checksums. This fast path reads many files in one call.
 * All other files are examined one by one.
 */
async function goodSmallFiles(
  { volume }: Agent,
  files: readonly SurveyedFile[],
): Promise<Set<SurveyedFile>> {
  const good = new Set<SurveyedFile>();
  const small = files.filter(({ info, stamp }) =>
    info.size <= SMALL_BYTES && stamp?.pieces[0].length === info.size
  );
  for (const group of batchesOf(small, SMALL_AT_ONCE)) {
    (await volume.readWhole(group.map(({ info }) => info))).forEach((data, i) => {
      if (data instanceof FsError || sha256Of(data) !== group[i].stamp!.pieces[0].sha256) return;
      good.add(group[i]);
    });
  }
  return good;
}

async function examine(
  agent: Agent,
  copies: Copies,
  file: SurveyedFile,
  { repair, dryRun }: OnlineOptions,
): Promise<OnlineResult> {
  const { info } = file, fetcher = fetcherOf(copies, file);
  const compare = (file: InodeInfo, pieces: readonly Piece[]) =>
    compareOnline(agent, file, pieces, (piece) => fetcher.rangesOf(piece));
  let reason: string | null = null;
  try {
    const stamp = await recordedStamp(copies, info);
    if (stamp === null) return { result: "unchecked", reason: "it has no copy yet" };
    const { damaged, doubt } = await compare(info, stamp.pieces), pieces = [...damaged.keys()];
    if (pieces.length === 0) {
      if (doubt === PARTLY_OFFLINE) return { result: "unchecked", reason: doubt };
      return doubt === null ? GOOD : { result: "unchecked", reason: doubt, isFailure: true };
    }
    reason = damaged.get(pieces[0])!;
    if (!dryRun) await changeAll(agent.volume, [markingDamaged(info)]);
    if (dryRun || !repair) return { result: "damaged", reason };
    const aside = await releaseDamaged(agent, fetcher, info, pieces);
    // Remove the file's `DAMAGED` mark before staging. The damaged data is gone, even if staging
    // fails.
    await changeOne(agent.volume, unmarkingDamaged(await describeOne(agent.volume, info.ino)));
    await stageAndCompare(agent, copies, info.ino, (staged) => compare(staged, pieces));
    return { result: "repaired", reason, aside };
  } catch (e) {
    const { errno, message } = rethrowIfFatal(e);
    if ([ESTALE, ENODATA, ENOENT].includes(errno)) {
      return { result: "unchecked", reason: "it was changed or released meanwhile" };
    }
    if (reason === null) return { result: "unchecked", reason: message, isFailure: true };
    return { result: "damaged", reason: `${reason}, and it was not repaired: ${message}` };
  }
}

/**
 * Checks that good copies of the pieces can be read, saves the damaged bytes, and releases the
 * pieces. Returns the paths of the saved bytes.
 */
async function releaseDamaged(
  agent: Agent,
  fetcher: Fetcher,
  info: InodeInfo,
  pieces: readonly Piece[],
): Promise<string[]> {
  const recorded: Range[] = [];
  for (const piece of pieces) {
    const ranges = await fetcher.fetch(piece, async ({ ranges, data }) => {
      for await (const _ of data) agent.signal.throwIfAborted();
      return ranges;
    }).catch((e) => orderThaw(agent, e));
    for (const { offset, length } of ranges) {
      recorded.push(blocksOf({ offset: piece.offset + offset, bytes: length }));
    }
  }
  await using open = await agent.volume.open(info.ino);
  const paths: string[] = [];
  for (const piece of pieces) paths.push(await keepAside(agent, open, info, piece));
  await agent.volume.sync();
  if (await open.version() !== info.dataVersion) throw new FsError(ESTALE, "it was changed");
  await fillLostBlocks(open, info, recorded);
  for (const piece of pieces) await open.release(info.dataVersion, blocksOf(piece));
  await agent.volume.sync();
  return paths;
}

/**
 * Fills the holes within the `recorded` data ranges with blocks of zeros, which does not change
 * what the file reads as. `fsck` leaves a hole where an extent was lost, and releasing and staging
 * would skip that hole.
 */
async function fillLostBlocks(open: VolumeFile, info: InodeInfo, recorded: readonly Range[]) {
  const zeros = new Uint8Array(SALVAGE_BYTES), { size, dataVersion } = info;
  const withoutData = without(recorded, await Array.fromAsync(open.dataRanges()));
  const offline = await open.offlineRanges(blocksOf({ offset: 0, bytes: size }));
  for (const hole of without(withoutData, offline)) {
    const end = Math.min(endOf(hole), size);
    for (let at = hole.offset; at < end; at += zeros.length) {
      await open.stage(dataVersion, at, zeros.subarray(0, end - at));
    }
  }
}

/** Saves a piece's bytes in a new file, and returns its path. Unreadable parts become holes. */
async function keepAside(
  { volume, home, random }: Agent,
  from: VolumeFile,
  { ino }: InodeInfo,
  piece: Piece,
): Promise<string> {
  const { offset, bytes } = piece, buffer = new Uint8Array(SALVAGE_BYTES);
  const parent = await ensure(volume, { parent: home.ino, name: FOLDER }, PRIVATE_DIRECTORY);
  const link = { parent, name: `${ino}.${offset}.${newId(random)}` };
  const copy = await volume.create(link, { mode: S_IFREG | 0o600 });
  try {
    // Create an offline file and turn it into holes, so that the bytes can be written by staging.
    await volume.setFields(copy, { offline: { size: bytes, dataVersion: 1n } });
    await using to = await volume.open(copy);
    await to.punch(1n, blocksOf({ ...piece, offset: 0 }));
    for await (const range of from.dataRanges()) {
      const end = Math.min(endOf(range), offset + bytes);
      for (let at = Math.max(range.offset, offset); at < end; at += buffer.length) {
        const chunk = buffer.subarray(0, end - at);
        const read = await from.read(chunk, at).catch(nullFor(EIO));
        if (read === chunk.length) await to.stage(1n, at - offset, chunk);
      }
    }
  } catch (e) {
    await volume.remove(link).catch(rethrowIfFatal);
    throw e;
  }
  return `${HOME_NAME}/${FOLDER}/${link.name}`;
}

/** Stages the file, and compares it again, because the device may damage the new blocks too. */
async function stageAndCompare(
  agent: Agent,
  copies: Copies,
  ino: number,
  compare: (staged: InodeInfo) => Promise<OnlineComparison>,
): Promise<void> {
  const [file] = (await survey(agent, [{ ino }])).files;
  if (file === undefined) throw new FsError(ENOENT, "it was removed");
  await stageFile(agent, file, copies);
  await agent.volume.sync();
  const staged = await describeOne(agent.volume, ino);
  if (staged.dataVersion !== file.info.dataVersion) return;
  if ((await compare(staged)).damaged.size === 0) return;
  await changeOne(agent.volume, markingDamaged(staged));
  throw new FsError(EIO, "the good copy does not read back from the data device");
}
