/**
 * Adds the pieces of one file to packs, and collects them for the file's stamp.
 *
 * Invariants:
 * - The file is stamped when the pack of its last piece is stored. From format 2 on, each earlier
 *   piece is noted on the file as *unfinished*. The note keeps that piece's pack from being
 *   reclaimed, and lets an interrupted copy resume.
 * - Pieces that are read at the same time finish in order. If one fails, all later ones fail too.
 */

import { EFBIG } from "../../../format/errno.ts";
import { FsError } from "../../../fs/io/errors.ts";
import type { Agent } from "../../agent.ts";
import { asCopied } from "../space/obstacle.ts";
import { placeAfterCopy } from "../space/release_queue.ts";
import { outcome, type SurveyedFile } from "../../stored/copies/survey.ts";
import { MAX_PIECES, type PackedFile, type Piece } from "../../stored/pack/manifest.ts";
import type { Cut } from "../../stored/pack/writer.ts";
import { millisecondsOf } from "../../stored/state/inodes.ts";
import { overwrittenAttributes } from "../../stored/state/origin.ts";
import { replaceableNames, unfinishedName } from "../../stored/state/stamp.ts";
import type { OpenPack } from "./closed_packs.ts";

/**
 * The most characters that a pack stores of a file's additional hard links. The same limit applies
 * separately to the file's extended attributes. The catalog stores all links and attributes.
 */
const MAX_EXTRA_CHARS = 128 << 10;

export class FileCopy {
  /** The file's pieces in order, with gaps for the pieces that are still being added. */
  readonly #pieces: Piece[] = [];
  /** Each piece's index in `#pieces`, by its offset in the file. */
  readonly #places = new Map<number, number>();
  #hasTables: boolean | undefined;
  /** The promise that the latest call of `addBeside` returned. */
  #latest = Promise.resolve();
  #hasFailed = false;
  #isFinished = false;
  readonly #unfinished: string[] = [];
  #begun: number | null = null;
  #storedBytes = 0;
  #nextKept = 0;

  /**
   * `kept` lists the pieces that the targets already hold, sorted by offset. `isChanging` means
   * that the file may change while it is read.
   */
  constructor(
    private readonly agent: Agent,
    private readonly file: SurveyedFile,
    private readonly kept: readonly Piece[] = [],
    private readonly isChanging = false,
  ) {}

  /** Whether the file's last piece is in a pack. */
  get isFinished(): boolean {
    return this.#isFinished;
  }

  /** Whether a call of `addBeside` has failed. */
  get hasFailed(): boolean {
    return this.#hasFailed;
  }

  /** Settles when all calls of `addBeside` have ended, and rejects if one has failed. */
  get ended(): Promise<void> {
    return this.#latest;
  }

  /** Works like `add`, but earlier pieces may still be on their way into other packs. */
  addBeside(pack: OpenPack, cut: Cut, data: AsyncIterable<Uint8Array>): Promise<void> {
    const earlier = this.#latest;
    return this.#latest = this.add(pack, cut, this.#endingAfter(earlier, data)).catch(async (e) => {
      this.#hasFailed = true;
      await Promise.allSettled([earlier]);
      throw e;
    });
  }

  async *#endingAfter(earlier: Promise<void>, data: AsyncIterable<Uint8Array>) {
    for await (const part of data) {
      if (this.#hasFailed) await earlier;
      yield part;
    }
    await earlier;
  }

  /**
   * Adds the file's next new piece to `pack`. If this fails, it can be called again for the same
   * piece.
   */
  async add(pack: OpenPack, cut: Cut, data: Uint8Array | AsyncIterable<Uint8Array>): Promise<void> {
    const { agent: { policy }, file: { info }, kept, isChanging } = this, pieces = this.#pieces;
    this.#takeKeptBefore(cut.offset);
    const { format, created } = pack.writer.head, isLast = cut.offset + cut.bytes === info.size;
    // Decide only once for the file whether its pieces get tables of chunk checksums, even if the
    // format is upgraded during the copy. The last piece can list the earlier pieces only if all of
    // them have tables.
    this.#hasTables ??= format >= 2 && (cut.bytes < info.size || info.size > policy.chunkBytes);
    const hasTable = this.#hasTables, index = this.#placeOf(cut);
    if (hasTable && index >= MAX_PIECES) {
      const advice = "raise pack_size, or give the spool more room";
      throw new FsError(EFBIG, `it would have more than ${MAX_PIECES} pieces: ${advice}`);
    }
    const piece = await pack.writer.add(packedFile(this.file), {
      ...cut,
      part: kept.some(({ within }) => within !== undefined) ? undefined : index + 1,
      chunkBytes: hasTable ? policy.chunkBytes : undefined,
      before: hasTable && isLast && index > 0 ? pieces : undefined,
      isChanging,
    }, data);
    pieces[index] = piece;
    pack.sources.push(asCopied(this.file));
    this.#begun ??= created;
    this.#storedBytes += piece.length;
    if (isLast) this.#finish(pack);
    else if (hasTable) this.#noteUnfinished(pack, piece);
  }

  #placeOf({ offset }: Cut | Piece): number {
    if (!this.#places.has(offset)) this.#places.set(offset, this.#places.size);
    return this.#places.get(offset)!;
  }

  #takeKeptBefore(offset: number): void {
    for (let piece; (piece = this.kept.at(this.#nextKept)) && piece.offset < offset;) {
      this.#pieces[this.#placeOf(piece)] = this.isChanging ? { ...piece, changing: true } : piece;
      this.#nextKept++;
    }
  }

  #noteUnfinished(pack: OpenPack, { changing, ...piece }: Piece): void {
    const { ino, dataVersion, dataSeq, size } = this.file.info;
    // If the piece was read while the file changed, record the data_seq 0, which no file has. A
    // later copy then cannot reuse the piece without comparing it with the file.
    const one = { dataVersion, dataSeq: changing ? 0 : dataSeq, size, piece };
    pack.unfinished.set(ino, [...pack.unfinished.get(ino) ?? [], one]);
    this.#unfinished.push(unfinishedName(one));
  }

  #finish(pack: OpenPack): void {
    const { agent, file } = this, { ino, dataVersion, dataSeq, size } = file.info;
    this.#isFinished = true;
    pack.unfinished.delete(ino);
    pack.files.push({
      outcome: outcome(file, "done"),
      stamp: { dataVersion, dataSeq, size, pieces: this.#pieces },
      isFirst: file.stamp === null && !this.isChanging,
      storedBytes: this.#storedBytes,
      had: [...new Set([...replaceableNames(file.info), ...this.#unfinished])],
      marks: overwrittenAttributes(file.info),
      place: placeAfterCopy(file, agent.clock.now()),
      begun: this.#begun!,
      changedAt: millisecondsOf(file.info.ctime),
      links: file.info.links,
    });
  }
}

function packedFile({ info, paths }: SurveyedFile): PackedFile {
  const { ino, size, mode, uid, gid, mtime, crtime } = info, version = `${info.dataVersion}`;
  const visible = [...info.xattrs].filter(([name]) => !name.startsWith("scoutfs."));
  // Sorting puts ACLs before users' attributes, so the limit drops users' attributes first.
  const xattrs = within(visible.sort(), ([name, value]) => name.length + value.length);
  const links = within(paths.slice(1), (path) => path.length);
  return { path: paths[0], links, ino, version, size, mode, uid, gid, mtime, crtime, xattrs };
}

function within<T>(all: T[], charsOf: (element: T) => number): T[] {
  let chars = 0;
  return all.filter((element) => (chars += charsOf(element) + 32) <= MAX_EXTRA_CHARS);
}
