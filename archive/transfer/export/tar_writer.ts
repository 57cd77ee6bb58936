/**
 * Writes a plan as one pax tar stream. Entries without data come first, then the files in the order
 * of their packs. The directories come last, so that unpacking the files does not change their
 * times.
 *
 * Invariants:
 * - No byte of a piece is written before the whole piece has matched its checksum.
 * - If a file fails after its header was written, the stream gets no end marker, so that every tar
 *   reports an error.
 * - The topmost members let in nobody whom the volume's root or a directory above it kept out.
 */

import { createHash, type Hash } from "node:crypto";
import { S_IFMT, S_IFSOCK } from "../../../format/linux.ts";
import { bytesOfText } from "../../../format/text.ts";
import { FsError } from "../../../fs/io/errors.ts";
import type { Range } from "../../../fs/live/volume.ts";
import type { Spool, SpoolFile } from "../../base/env.ts";
import { unreadable } from "../../base/first_readable.ts";
import type { InodeRecord } from "../../stored/catalog/record.ts";
import { endOf } from "../../stored/pack/sparse_map.ts";
import {
  headerOf,
  paddingOf,
  TAR_BLOCK,
  type TarMember,
  TYPE_DIRECTORY,
} from "../../stored/pack/tar.ts";
import { parentOf } from "../history/paths.ts";
import { placerOf } from "../read/piece.ts";
import type { PlannedFile } from "../restore_plan/plan.ts";
import { isOpenToAll, type Line, narrowed } from "../../stored/state/exposure.ts";
import { isFile } from "../../stored/state/inodes.ts";
import { rightsOf } from "../../stored/state/rights.ts";
import { type ExportContext, filesOf, knownChecksum } from "./context.ts";
import { isSmall, RUN_BYTES, runsOf, type ScheduledRead } from "./schedule.ts";
import { BufferedSink, type ExportSink } from "./streams.ts";
import { earlyMembersOf, hardLinkOf, memberOf } from "./tar_members.ts";

const MEMORY_BYTES = 8 << 20;
const ZEROS = new Uint8Array(1 << 20), NOTHING = new Uint8Array(0);

/**
 * Buffers bytes that cannot be written yet: the first `MEMORY_BYTES` in memory, the rest in the
 * spool.
 */
class PendingBytes implements Disposable {
  size = 0;
  readonly #memory = new Uint8Array(MEMORY_BYTES);
  #file: SpoolFile | null = null;

  constructor(private readonly spool: Spool) {}

  async add(bytes: Uint8Array): Promise<void> {
    const head = bytes.subarray(0, Math.max(0, MEMORY_BYTES - this.size));
    if (head.length > 0) this.#memory.set(head, this.size);
    if (head.length < bytes.length) {
      this.#file ??= this.spool.create();
      await this.#file.write(bytes.subarray(head.length), this.size + head.length - MEMORY_BYTES);
    }
    this.size += bytes.length;
  }

  /**
   * Sends all buffered bytes. They can be sent only once, because the part in the spool is read
   * back into the memory buffer.
   */
  async sendTo(sink: ExportSink): Promise<void> {
    for (let at = 0; at < this.size; at += MEMORY_BYTES) {
      const part = this.#memory.subarray(0, this.size - at);
      if (at > 0) await this.#file!.read(part, at - MEMORY_BYTES);
      await sink(part);
    }
  }

  [Symbol.dispose](): void {
    this.#file?.[Symbol.dispose]();
  }
}

/** Computes a file's SHA-256 from data that arrives in order. Holes count as zeros. */
class FileHash {
  readonly #hash: Hash = createHash("sha256");
  #position = 0;

  constructor(private readonly pause: ExportContext["pause"]) {}

  async add(part: Uint8Array, offset: number): Promise<void> {
    for (; this.#position < offset; this.#position += ZEROS.length) {
      this.#hash.update(ZEROS.subarray(0, offset - this.#position));
      await this.pause();
    }
    this.#hash.update(part);
    this.#position = offset + part.length;
  }

  async finish(size: number): Promise<string> {
    await this.add(NOTHING, size);
    return this.#hash.digest("hex");
  }
}

export class TarWriter implements Disposable {
  readonly #out: BufferedSink;
  readonly #data: PendingBytes;
  readonly #map: PendingBytes;
  /** The checked data of a run of small files. */
  readonly #run = new Uint8Array(RUN_BYTES);
  /** The volume's root and the directories above it, without those that are open to all. */
  readonly #barriers: Line;
  /** Whether the stream has a member for the root, which then protects all the others. */
  readonly #hasRoot: boolean;

  /** `above` is the line of the directory that holds the volume's mount point. */
  constructor(private readonly context: ExportContext, sink: ExportSink, above: Line = []) {
    this.#barriers = [...above, ...context.plan.rootLine].filter((dir) => !isOpenToAll(dir));
    this.#hasRoot = Boolean(context.plan.itemAt(""));
    this.#out = new BufferedSink(sink);
    this.#data = new PendingBytes(context.env.spool);
    this.#map = new PendingBytes(context.env.spool);
  }

  async run(): Promise<void> {
    const { context } = this, { plan, schedule, outcomes } = context;
    for (const { path, item } of plan.directories("parents first")) {
      await context.pause();
      if (item !== null) {
        for (const member of earlyMembersOf(path, this.#guarded([path], item.record))) {
          await this.#out.write(headerOf(member));
        }
      } else if (path !== "") await this.#addUnknownDirectory(path);
    }
    for (const file of filesOf(context)) {
      await context.pause();
      if (file.item.pieces!.length > 0) schedule.add(file);
      else await this.#addWithoutData(file);
    }
    const runs = runsOf(schedule.reads("file"));
    for (const run of runs) {
      await context.pause(run.length);
      if (isSmall(run[0])) await this.#addRun(run);
      else {
        // Each further piece of the file follows as a run of its own.
        const file = schedule.fileOf(run[0]);
        const further = file.item.pieces!.slice(1).flatMap(() => runs.next().value);
        await this.#addFile(file, [...run, ...further]);
      }
    }
    for (const { path, item } of plan.directories("children first")) {
      await context.pause();
      if (item !== null) await this.#out.write(headerOf(this.#memberOf([path], item.record)));
      else if (path !== "") {
        outcomes.common("note", path, "its owner is not known: it stays private");
        await this.#addUnknownDirectory(path);
      }
      if (path !== "") outcomes.exportedDirectory();
    }
    await this.#out.write(ZEROS.subarray(0, 2 * TAR_BLOCK));
    await this.#out.flush();
  }

  /** Narrows the record of an inode if no directory of the stream protects one of its names. */
  #guarded(paths: readonly string[], record: InodeRecord): InodeRecord {
    if (this.#barriers.length === 0 || record.target !== undefined) return record;
    const isTopmost = paths.some((path) => (this.#hasRoot ? path : parentOf(path)) === "");
    return isTopmost ? narrowed(record, [...this.#barriers, rightsOf(record)], []) : record;
  }

  /** Returns the member for the first of an inode's names, and reports if it is narrowed. */
  #memberOf(paths: readonly string[], record: InodeRecord): TarMember {
    const own = this.#guarded(paths, record);
    if (own !== record) {
      const why = "the volume's root or a directory above it kept it private";
      this.context.outcomes.common("note", paths[0], `${why}, so it is closed too`);
    }
    return memberOf(paths[0], own);
  }

  #addUnknownDirectory(path: string): Promise<void> {
    const mtime = { sec: Math.floor(this.context.env.clock.now() / 1000), nsec: 0 };
    const fields = { type: TYPE_DIRECTORY, mode: 0o700, uid: 0, gid: 0, mtime, size: 0 };
    return this.#out.write(headerOf({ path: `${path}/`, ...fields }));
  }

  async #addWithoutData(file: PlannedFile): Promise<void> {
    const { item: { record }, paths: [path] } = file, member = this.#memberOf(file.paths, record);
    if ((record.mode & S_IFMT) === S_IFSOCK) {
      return this.context.outcomes.common("note", path, "tar has no sockets: it is left out");
    }
    await this.#out.write(headerOf(member));
    await this.#finish(file, member, knownChecksum(file));
  }

  async #addRun(run: readonly ScheduledRead[]): Promise<void> {
    const { env, reader, outcomes } = this.context;
    const fail = ({ whole }: ScheduledRead, e: unknown) => outcomes.failed(whole!, unreadable(e));
    let at = 0;
    for (const { whole, piece } of await reader.readRun(run, this.#run, fail)) {
      const { item: { record }, paths } = whole!, member = this.#memberOf(paths, record);
      await this.#out.write(headerOf({ ...member, size: piece.length }));
      await this.#out.write(this.#run.subarray(at, at += piece.length));
      await this.#pad();
      env.monitor.done.restored.bytes += piece.length;
      await this.#finish(whole!, member, piece.sha256);
    }
  }

  /** `reads` has one entry for each of the file's pieces. */
  async #addFile(file: PlannedFile, reads: readonly ScheduledRead[]): Promise<void> {
    const { checksums, outcomes, pause } = this.context, { item: { record }, paths: [path] } = file;
    const member = this.#memberOf(file.paths, record), known = knownChecksum(file);
    const hash = checksums !== null && known === null ? new FileHash(pause) : null;
    const isSparse = reads.some(({ piece }) => piece.map !== undefined);
    let ranges: readonly Range[], mapHead: Uint8Array = NOTHING;
    this.#map.size = 0;
    try {
      if (reads.length > 1) await this.#requireAtHand(reads);
      ranges = await this.#fetch(reads[0]);
      if (isSparse) mapHead = await this.#gatherMap(reads, ranges, record.size);
    } catch (e) {
      return outcomes.failed(file, unreadable(e));
    }
    const mapBytes = mapHead.length + this.#map.size;
    const size = reads.reduce(
      (sum, { piece }) => sum + piece.length,
      mapBytes + paddingOf(mapBytes),
    );
    await this.#out.write(
      headerOf({ ...member, size, sparseSize: isSparse ? record.size : undefined }),
    );
    await this.#out.write(mapHead);
    await this.#map.sendTo((bytes) => this.#out.write(bytes));
    await this.#pad();
    for (const read of reads) {
      if (read !== reads[0]) ranges = await this.#fetch(read).catch((e) => this.#breakOff(path, e));
      const place = placerOf(read.piece, ranges);
      await this.#data.sendTo(async (bytes) => {
        for (const [part, offset] of hash ? place(bytes) : []) await hash!.add(part, offset);
        await this.#out.write(bytes);
      });
    }
    await this.#pad();
    await this.#finish(file, member, known ?? await hash?.finish(record.size) ?? null);
  }

  /**
   * Throws if any of the file's pieces fails `PieceReader.requireAtHand`. It checks all pieces even
   * after a failure, so that all of the file's thaws are ordered at once.
   */
  async #requireAtHand(reads: readonly ScheduledRead[]): Promise<void> {
    let failure: FsError | undefined;
    for (const read of reads) {
      await this.context.reader.requireAtHand(read).catch((e) => failure ??= unreadable(e));
    }
    if (failure !== undefined) throw failure;
  }

  /** Puts the checked data of a piece into `#data`, and returns where in the piece it belongs. */
  #fetch(read: ScheduledRead): Promise<readonly Range[]> {
    return this.context.reader.read(read, async ({ ranges, data }) => {
      this.#data.size = 0;
      for await (const chunk of data) {
        await this.#data.add(chunk);
        this.context.env.monitor.done.restored.bytes += chunk.length;
      }
      return ranges;
    });
  }

  /**
   * Puts the lines of the whole file's sparse map into `#map`. Returns the map's first line, which
   * holds the number of ranges.
   */
  async #gatherMap(reads: readonly ScheduledRead[], first: readonly Range[], size: number) {
    let count = 0, end = 0;
    const add = (ranges: readonly Range[]) => {
      count += ranges.length;
      if (ranges.length > 0) end = endOf(ranges.at(-1)!);
      return this.#map.add(bytesOfText(ranges.map((r) => `${r.offset}\n${r.length}\n`).join("")));
    };
    for (const [i, read] of reads.entries()) {
      const { piece } = read, ranges = i === 0 ? first : await this.context.reader.rangesOf(read);
      await add(ranges.map(({ offset, length }) => ({ offset: piece.offset + offset, length })));
    }
    // A final empty range tells GNU tar that the file ends with a hole.
    if (end < size) await add([{ offset: size, length: 0 }]);
    return bytesOfText(`${count}\n`);
  }

  async #breakOff(path: string, thrown: unknown): Promise<never> {
    const { errno, message } = unreadable(thrown);
    await this.#out.flush();
    const advice = "the tar stream breaks off in this file; --to exports all the others";
    throw new FsError(errno, `${path}: ${message}: ${advice}`);
  }

  #pad(): Promise<void> {
    return this.#out.write(ZEROS.subarray(0, paddingOf(this.#out.size)));
  }

  async #finish(file: PlannedFile, member: TarMember, checksum: string | null): Promise<void> {
    const { outcomes, checksums } = this.context;
    for (const path of file.paths.slice(1)) {
      await this.#out.write(headerOf(hardLinkOf(path, member)));
    }
    if (isFile(file.item.record)) await checksums?.add(file.paths, checksum!);
    outcomes.exported(file);
  }

  [Symbol.dispose](): void {
    this.#data[Symbol.dispose]();
    this.#map[Symbol.dispose]();
  }
}
