/**
 * Puts files into packs; all copying goes through a `Copier`. A file that it tries to copy ends in
 * one of four states: stamped; in a queue for a later try; changed, so that the data_seq index
 * lists it again; or blocked by failing targets, which `OpenPacks.stampedUpTo` reports.
 *
 * Invariants:
 * - Only committed contents are copied, and the version must be the same after the read. A crash
 *   undoes an uncommitted version, and its number is then reused for other bytes. Copies by
 *   `addChanging` are marked, and never count as the contents of a version.
 * - A version's checksums never change. A further copy uses the same pieces, and data that differs
 *   counts as damage. As an exception, a piece whose map of holes is lost is copied without a
 *   comparison.
 */

import { SM_SIZE } from "../../../format/constants.ts";
import { EFBIG, EIO, ENODATA, ENOENT, ESTALE } from "../../../format/errno.ts";
import { FsError } from "../../../fs/io/errors.ts";
import type { InodeChange, Range } from "../../../fs/live/volume.ts";
import { loadedAhead } from "../../base/ahead.ts";
import {
  ColdError,
  DamageError,
  rethrowIfFatal,
  SourceAwayError,
  SpoolError,
  TargetError,
} from "../../base/errors.ts";
import type { Agent } from "../../agent.ts";
import { MismatchError, OnlinePieces, without } from "../read/compare.ts";
import type { Piece } from "../../stored/pack/manifest.ts";
import { clipped, lengthOf } from "../../stored/pack/sparse_map.ts";
import type { Cut } from "../../stored/pack/writer.ts";
import { DAMAGE_ALERT, markingDamaged } from "../../stored/state/damage.ts";
import { changeAll } from "../../stored/state/inodes.ts";
import { awaitsItsImport, type Origin, originOf } from "../../stored/state/origin.ts";
import { IMPORTED, TO_COPY } from "../../stored/state/queues.ts";
import { Copies } from "../../stored/copies/copies.ts";
import { CutReader, cutsOf, wholeCut } from "../read/cuts.ts";
import { fetcherOf } from "../read/recorded.ts";
import { currentStamp, type Stamp } from "../../stored/state/stamp.ts";
import { Origins } from "../read/origins.ts";
import { asCopied } from "../space/obstacle.ts";
import { addTargets, packsToExtend } from "./added_targets.ts";
import { FileCopy } from "./file_copy.ts";
import {
  type FileContents,
  importedContents,
  readSmallImported,
  volumeContents,
} from "./contents.ts";
import { Blocked } from "./blocked_targets.ts";
import type { OpenPack } from "./closed_packs.ts";
import { OpenPacks } from "./open_packs.ts";
import { Pacer } from "./pacer.ts";
import { byUrgency, FileTurn, type IsSpaceAwaited, TurnOverError } from "./turn.ts";
import { unchangedPieces } from "./unchanged.ts";
import { retryNames, tryingAgain } from "../../stored/copies/retries.ts";
import { stageFile } from "../stage/stage_file.ts";
import {
  nameOf,
  noteRulesUsedFor,
  outcome,
  survey,
  type SurveyedFile,
  type TellOutcome,
} from "../../stored/copies/survey.ts";
import { filesBeingWritten } from "../../stored/state/space.ts";
import type { Fetched } from "../read/piece.ts";
import { recordedStamp } from "../../stored/copies/earlier_inodes.ts";

/**
 * The largest file in the volume that is read together with other files. For imported files, the
 * limit is the size of a chunk instead.
 */
const SMALL_BYTES = 1 << 20;
/** The approximate total size of a group of files that are read together. */
const GROUP_BYTES = 8 << 20;
/** The most imported files in a group. Each may keep a directory of its source open. */
const GROUP_IMPORTED = 256;
/**
 * After this time, the remaining files of a batch are examined again, since another process may
 * have copied them meanwhile.
 */
const SURVEY_MS = 300_000;

type AddPiece = (fetched: Fetched) => Promise<void>;

/** The reasons for which the agent interrupts its copying. A command has none. */
export interface Interruptions {
  /** Once this returns true, `add` starts no further file. */
  readonly isCalledOff?: (() => boolean | Promise<boolean>) | undefined;
  /** While this returns true, a large file that frees no space is copied in turns (turn.ts). */
  readonly isSpaceAwaited?: IsSpaceAwaited | undefined;
}

const byPath = (a: SurveyedFile, b: SurveyedFile): number => a.paths[0] < b.paths[0] ? -1 : 1;

export class Copier implements AsyncDisposable {
  readonly packs: OpenPacks;
  /**
   * For each import whose source could not be read, the reason, by the import's number. This copier
   * does not try these sources again.
   */
  readonly awaySources = new Map<number, string>();
  /**
   * True if targets were added to the records of existing packs. The copier does not copy those
   * packs to the new targets: verify/repair.ts does.
   */
  hasExtendedPacks = false;
  readonly #reader = new CutReader();
  readonly #pacer: Pacer;
  #changes: InodeChange[] = [];
  /** The files of this batch that need no new pack. */
  readonly #passed: SurveyedFile[] = [];
  /**
   * One promise for each file whose last pieces are still being read. A promise that rejects stays
   * in the set, so that `#endBatch` throws its error.
   */
  readonly #ending = new Set<Promise<void>>();
  /** Stops all reading when a promise in `#ending` rejects, or when the copier is disposed of. */
  readonly #stop = new AbortController();
  /**
   * When `add` was last called. A caller may survey a batch while the previous batch is added, so
   * the next batch's survey can date from about this time.
   */
  #lastAddAt: number;

  constructor(
    private readonly agent: Agent,
    private readonly tell: TellOutcome,
    private readonly interruptions: Interruptions = {},
  ) {
    this.packs = new OpenPacks(agent, tell);
    this.#pacer = new Pacer(agent);
    this.#lastAddAt = agent.clock.monotonic();
  }

  /**
   * Copies the files that need it. `committedSeq` must have been read before they were surveyed.
   */
  async add(files: readonly SurveyedFile[], copies: Copies, committedSeq: number): Promise<void> {
    const { clock } = this.agent, { isCalledOff } = this.interruptions, due: SurveyedFile[] = [];
    let surveyedAt = this.#lastAddAt, copied = new Map<number, SurveyedFile>(), done = 0;
    this.#lastAddAt = clock.monotonic();
    const written = await filesBeingWritten(this.agent);
    for (const file of files) {
      if (!await copies.needsPacking(file)) this.#pass(file);
      else if (file.rule === null) this.#postpone(file, "its directory is being moved");
      else if (file.info.dataSeq > committedSeq) this.#changed(file);
      else if (file.stamp !== null && await this.#addTargets(file, copies)) this.#pass(file);
      else if (written.has(file.info.ino)) this.#postpone(file, "it is still being written");
      else due.push(file);
    }
    await this.#noteOpenFiles(due);
    due.sort(byPath);
    if (due.length > 1 && await this.interruptions.isSpaceAwaited?.()) due.sort(byUrgency);
    const groups = loadedAhead(this.#groups(due), (group) => this.#readSmall(group));
    for await (const [group, contents] of groups) {
      for (const file of group) {
        if (await isCalledOff?.()) break;
        if (clock.monotonic() - surveyedAt >= SURVEY_MS) {
          surveyedAt = clock.monotonic();
          copied = await this.#copiedMeanwhile(due.slice(done));
        }
        const fresh = copied.get(file.info.ino);
        if (fresh?.info.dataVersion === file.info.dataVersion) this.#pass(fresh);
        else await this.#copy(file, copies, contents.get(file) ?? null);
        done++;
      }
      if (await isCalledOff?.()) break;
    }
    await this.#endBatch();
  }

  async #addTargets(file: SurveyedFile, copies: Copies): Promise<boolean> {
    const packs = await packsToExtend(copies, file);
    if (packs === null) return false;
    await addTargets(copies, packs, file.rule!.copies);
    return this.hasExtendedPacks = true;
  }

  /**
   * Copies files that never stop changing, with whatever contents the reads find. The caller must
   * first wait until the versions in `files` are committed.
   */
  async addChanging(files: readonly SurveyedFile[], copies: Copies): Promise<void> {
    await this.#noteOpenFiles(files);
    for (const file of files) await this.#attempt(file, () => this.#copyLarge(file, copies, true));
    await this.#endBatch();
  }

  /**
   * Notes which files are open for writing, so that copying them does not count as progress towards
   * free space. Otherwise a database that is copied again and again would keep blocked writers
   * waiting for ever.
   */
  async #noteOpenFiles(due: readonly SurveyedFile[]): Promise<void> {
    const { progress, volume } = this.agent;
    if (due.length === 0) return;
    progress.openForWriting = progress.backlog === null ? new Set() : await volume.openForWriting();
  }

  async #endBatch(): Promise<void> {
    await this.packs.closeAside();
    await Promise.all(this.#ending);
    await noteRulesUsedFor(this.agent, this.#passed.splice(0));
    await changeAll(this.agent.volume, this.#changes.splice(0));
    await this.packs.closeOld();
  }

  async [Symbol.asyncDispose](): Promise<void> {
    this.#stop.abort();
    await Promise.allSettled(this.#ending);
    await this.packs[Symbol.asyncDispose]();
  }

  /**
   * Returns, by inode, the files that need no copy any more. The caller skips them, because a
   * needless second copy would stay on the targets for the whole period `catalog.keep`.
   */
  async #copiedMeanwhile(files: readonly SurveyedFile[]): Promise<Map<number, SurveyedFile>> {
    const copies = await Copies.of(this.agent), copied = new Map<number, SurveyedFile>();
    for (const file of (await survey(this.agent, files.map(({ info }) => info))).files) {
      if (!await copies.needsPacking(file)) copied.set(file.info.ino, file);
    }
    return copied;
  }

  async #readSmall(
    files: readonly SurveyedFile[],
  ): Promise<Map<SurveyedFile, Uint8Array | FsError>> {
    const small = files.filter((file) => this.#isSmall(file));
    const contents = await this.agent.volume.readWhole(small.map((file) => file.info));
    const imported = files.filter((file) =>
      this.#hasSource(file) && file.info.size <= this.#mostInOneRead(file)
    );
    return new Map([
      ...small.map((file, i) => [file, contents[i]] as const),
      ...await readSmallImported(this.agent, imported),
    ]);
  }

  #hasSource({ info }: SurveyedFile): boolean {
    const origin = originOf(info);
    return origin !== null && !this.awaySources.has(origin.import);
  }

  #isSmall(file: SurveyedFile): boolean {
    const { info } = file, { size, offlineBlocks, onlineBlocks } = info;
    return offlineBlocks === 0 && onlineBlocks * SM_SIZE >= size && currentStamp(info) === null &&
      size <= Math.min(SMALL_BYTES, this.#mostInOneRead(file));
  }

  #mostInOneRead({ rule }: SurveyedFile): number {
    return Math.min(this.agent.policy.chunkBytes, this.packs.pieceLimit(rule!.copies));
  }

  *#groups(files: readonly SurveyedFile[]): Iterable<SurveyedFile[]> {
    for (let from = 0, to = 0; from < files.length; from = to) {
      for (let bytes = 0; to < files.length && bytes < GROUP_BYTES; to++) {
        const { info } = files[to];
        bytes += Math.max(info.size, originOf(info) === null ? 0 : GROUP_BYTES / GROUP_IMPORTED);
      }
      yield files.slice(from, to);
    }
  }

  #copy(file: SurveyedFile, copies: Copies, contents: Uint8Array | FsError | null): Promise<void> {
    return this.#attempt(file, async () => {
      if (contents instanceof FsError) throw contents;
      if (contents !== null) return await this.#copySmall(file, contents);
      const origin = originOf(file.info);
      if (origin !== null) return await this.#copyImported(file, origin, copies);
      const stamp = await recordedStamp(copies, file.info);
      if (stamp === null) await this.#copyLarge(file, copies);
      else await this.#copyAgain(file, stamp, copies);
    });
  }

  async #attempt(file: SurveyedFile, copy: () => Promise<void>): Promise<void> {
    this.#throwIfStopped();
    await copy().catch((e) => this.#handleFailure(file, e));
  }

  #handleFailure(file: SurveyedFile, e: unknown): void {
    if (e instanceof SpoolError) throw e;
    this.#failed(file, rethrowIfFatal(e));
  }

  #throwIfStopped(): void {
    this.agent.signal.throwIfAborted();
    this.#stop.signal.throwIfAborted();
  }

  async #copySmall(file: SurveyedFile, contents: Uint8Array): Promise<void> {
    const pack = await this.packs.roomFor(file.rule!.copies, contents.length);
    await new FileCopy(this.agent, file).add(pack, wholeCut(contents.length), contents);
    await this.#count(file, contents.length);
  }

  async #copyImported(file: SurveyedFile, origin: Origin, copies: Copies): Promise<void> {
    const away = this.awaySources.get(origin.import);
    if (away !== undefined) throw new SourceAwayError(away);
    await using origins = new Origins(this.agent);
    await using source = await origins.open(origin);
    const contents = await importedContents(this.agent, file, origin, source, this.#reader);
    await (await this.#beginPieces(file, copies, contents, false)).ended;
  }

  async #copyLarge(file: SurveyedFile, copies: Copies, isChanging = false): Promise<void> {
    const { agent } = this, { info } = file;
    // Stage any offline blocks first. The file can have some if it was extended while it was
    // offline (see `stampForStaging`), or was released without a copy.
    if (info.offlineBlocks > 0) await stageFile(agent, file, copies);
    await using cleanup = new AsyncDisposableStack();
    const open = cleanup.use(await agent.volume.open(info.ino));
    const contents = volumeContents(open, isChanging ? null : info.dataVersion, this.#reader);
    const { ended, isFinished } = await this.#beginPieces(file, copies, contents, isChanging);
    if (isFinished) return;
    const opened = cleanup.move();
    this.#endLater(file, ended.finally(() => opened.disposeAsync()));
  }

  #endLater(file: SurveyedFile, copy: Promise<void>): void {
    const ending = copy.catch((e) => this.#handleFailure(file, e));
    this.#ending.add(ending);
    ending.then(() => this.#ending.delete(ending), (e) => this.#stop.abort(e));
  }

  /** Stores the parts of the file that the targets lack. Returns once the last piece has begun. */
  async #beginPieces(
    file: SurveyedFile,
    copies: Copies,
    contents: FileContents,
    isChanging: boolean,
  ) {
    const { agent, packs } = this, { info } = file, names = file.rule!.copies;
    const read = (cut: Cut) => this.#counted(file, contents.read(cut));
    const pieceLimit = packs.pieceLimit(names);
    const turn = isChanging || contents.mustBeReadWhole ? null : await this.#turnOf(file);
    let ranges: Promise<Range[]> | undefined;
    const dataRanges = () => ranges ??= Array.fromAsync(contents.dataRanges());
    const same = contents.mustBeReadWhole
      ? []
      : await unchangedPieces(copies, { ...file, dataRanges, read, pieceLimit });
    // A pack that was opened before an upgrade cannot name pieces in other packs.
    const canShare = same.length > 0 && (await packs.roomFor(names, 0)).writer.head.format >= 2;
    const kept = canShare ? same : [];
    const copy = new FileCopy(agent, file, kept, isChanging),
      all = { offset: 0, length: info.size };
    const taken = kept.map(({ offset, bytes }) => ({ offset, length: bytes }));
    try {
      for (const part of kept.length === 0 ? [all] : without([all], taken)) {
        const data = kept.length === 0 ? contents.dataRanges() : clipped(await dataRanges(), part);
        for await (const cut of cutsOf(data, part, pieceLimit)) {
          if (copy.hasFailed) await copy.ended;
          if (await turn?.isOver()) throw await copy.ended.then(() => new TurnOverError());
          const length = lengthOf(cut.ranges),
            add = (to: OpenPack) => copy.addBeside(to, cut, read(cut));
          if (contents.isSequential) await add(await packs.roomFor(names, length));
          else await packs.fill(names, length, add);
        }
      }
    } catch (e) {
      // Wait for the reads in progress, because the caller closes the file.
      await copy.ended.catch(() => {});
      throw e;
    }
    return copy;
  }

  /** Returns null if the file is copied in one go. Format 1 cannot resume a copy. */
  async #turnOf(file: SurveyedFile): Promise<FileTurn | null> {
    const { agent } = this, { isSpaceAwaited } = this.interruptions;
    const isOnePiece = file.info.size <= this.packs.pieceLimit(file.rule!.copies);
    if (isSpaceAwaited === undefined || isOnePiece) return null;
    return await agent.home.format() >= 2 ? new FileTurn(agent, file, isSpaceAwaited) : null;
  }

  /**
   * Copies a version that already has checksums. Each piece is read from the volume if it is online
   * and matches its checksum, and otherwise from its old pack.
   */
  async #copyAgain(file: SurveyedFile, { pieces: old }: Stamp, copies: Copies): Promise<void> {
    const { info } = file, names = file.rule!.copies, copy = new FileCopy(this.agent, file);
    if (old.some(({ length }) => length > this.agent.spool.freeBytes() / 2)) {
      throw new FsError(EFBIG, "the spool is too small for the pieces of its earlier copy");
    }
    const fetcher = fetcherOf(copies, file);
    const isOffline = info.onlineBlocks === 0 && info.offlineBlocks > 0;
    await using open = isOffline ? null : await this.agent.volume.open(info.ino);
    const online = open &&
      new OnlinePieces(open, info, (p) => fetcher.rangesOf(p), this.agent.hashers, this.#reader);
    for (const piece of old) {
      const pack = await this.packs.roomFor(names, piece.length), { offset, bytes } = piece;
      const add: AddPiece = ({ ranges, data }) =>
        copy.add(pack, { offset, bytes, ranges }, this.#counted(file, data));
      if (online === null || await online.stateOf(piece) !== "online") {
        await fetcher.fetch(piece, add);
      } else {
        await this.#addOnline(file, online, piece, add).catch((e) =>
          this.#addInsteadOfDamaged(file, e, () => fetcher.fetch(piece, add))
        );
      }
    }
  }

  async #addOnline(file: SurveyedFile, online: OnlinePieces, piece: Piece, add: AddPiece) {
    const recorded = await online.recordedRanges(piece);
    if (recorded !== null) {
      return await add({ ranges: recorded, data: online.readChecked(piece, recorded) });
    }
    // Copy the piece unchecked. Without its map of holes the checksum cannot be computed, and a
    // copy that may be good is better than none.
    const why = "its holes were filled, and their map is lost";
    this.agent.monitor.log(`warning: ${nameOf(file)} is copied without a comparison: ${why}`);
    const ranges = await online.presentRanges(piece);
    await add({ ranges, data: online.read(piece, ranges) });
  }

  /**
   * A `catch` handler. After a MismatchError, it marks the file as damaged and copies the piece
   * from its old pack.
   */
  async #addInsteadOfDamaged(file: SurveyedFile, e: unknown, addFromPack: () => Promise<void>) {
    if (!(e instanceof MismatchError)) throw e;
    this.#changes.push(markingDamaged(file.info));
    this.agent.monitor.raise(DAMAGE_ALERT, `${nameOf(file)} is damaged: ${e.message}`);
    await addFromPack().catch((failure: unknown) => {
      if (!(failure instanceof DamageError)) throw failure;
      throw new FsError(EIO, `it is damaged: ${e.message}, and there is ${failure.message}`);
    });
  }

  async *#counted(file: SurveyedFile, data: AsyncIterable<Uint8Array>): AsyncIterable<Uint8Array> {
    for await (const chunk of data) {
      this.#throwIfStopped();
      await this.#count(file, chunk.length);
      yield chunk;
    }
  }

  #count(file: SurveyedFile, bytes: number): Promise<void> | undefined {
    this.agent.progress.noteWorkOn(asCopied(file), bytes / Math.max(file.info.size, 1));
    return this.#pacer.count(bytes);
  }

  // ---- files that go into no pack ----

  #pass(file: SurveyedFile): void {
    this.#passed.push(file);
    this.#dequeue(file);
    const isExcluded = file.rule!.copies.length === 0;
    this.tell(
      isExcluded ? outcome(file, "excluded", "no rule asks for a copy") : outcome(file, "already"),
    );
  }

  #changed(file: SurveyedFile): void {
    this.#dequeue(file);
    this.tell(outcome(file, "later", "it is being changed"));
  }

  #dequeue({ info }: SurveyedFile): void {
    const remove = retryNames([...info.xattrs.keys()]);
    if (remove.length > 0) this.#changes.push({ ino: info.ino, remove });
  }

  #postpone(file: SurveyedFile, reason: string): void {
    const { ino, xattrs } = file.info, entry = TO_COPY.entry(0);
    if (!xattrs.has(entry[0])) this.#changes.push({ ino, set: [entry] });
    this.tell(outcome(file, "later", reason));
  }

  /** Moves a file whose turn is over to the end of `TO_COPY`, unless only its import's queue has it. */
  #endTurn(file: SurveyedFile, reason: string): void {
    const { info } = file, entry = TO_COPY.entry(Math.floor(this.agent.clock.now()));
    const remove = TO_COPY.entriesOf(info).filter((name) => name !== entry[0]);
    const isImportsAlone = awaitsItsImport(info) && IMPORTED.has(info) && !TO_COPY.has(info);
    if (!isImportsAlone) this.#changes.push({ ino: info.ino, set: [entry], remove });
    this.tell(outcome(file, "later", reason));
  }

  /**
   * Postpones an imported file whose source cannot be reached. If the file is in the queue
   * `IMPORTED`, no failure is noted on its inode, because there may be millions of such files. But
   * if only a part of the source is away, the file leaves that queue, so that the files behind it
   * get their turn.
   */
  #awaitSource(file: SurveyedFile, { message, isPartial }: SourceAwayError): void {
    const { info } = file;
    if (!isPartial) this.awaySources.set(originOf(info)!.import, message);
    if (isPartial || !IMPORTED.has(info)) {
      this.#changes.push(tryingAgain(info, message, this.agent.clock.now()));
    }
    this.tell(outcome(file, "later", message));
  }

  #failed(file: SurveyedFile, e: FsError): void {
    if (e instanceof Blocked) return this.tell(outcome(file, "later", e.message));
    if (e instanceof TurnOverError) return this.#endTurn(file, e.message);
    if (e instanceof SourceAwayError) return this.#awaitSource(file, e);
    if (e.errno === ESTALE || e.errno === ENOENT) return this.#changed(file);
    // Another agent may have copied and released the file since the survey.
    if (e.errno === ENODATA) return this.#postpone(file, "it was released meanwhile");
    this.agent.monitor.failures.copy++;
    const reason = e instanceof ColdError
      ? `${e.message}: run \`scoutfs archive rescan\``
      : e.message;
    this.#changes.push(tryingAgain(file.info, reason, this.agent.clock.now()));
    this.tell(outcome(file, e instanceof TargetError ? "later" : "failed", reason));
  }
}
