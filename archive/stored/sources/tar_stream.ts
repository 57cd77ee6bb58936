/**
 * Reads an imported tar file sequentially, which is the only way if the file is compressed or comes
 * from a pipe.
 *
 * Invariant: unless the decompressor finishes without an error, the members of a compressed tar
 * file count as *doubtful*: their contents may be wrong. The decompressor verifies its checksum
 * only at the end, so it may have output damaged bytes long before a bad tar header reveals the
 * damage.
 */

import { Buffer } from "node:buffer";
import { EFBIG, EINVAL } from "../../../format/errno.ts";
import { FsError } from "../../../fs/io/errors.ts";
import { Bytes } from "../../base/bytes.ts";
import type { ArchiveEnv } from "../../base/env.ts";
import { DamageError, rethrowIfFatal } from "../../base/errors.ts";
import type { NotChecked, SourceProblem } from "../../base/import_source.ts";
import { lengthOf } from "../pack/sparse_map.ts";
import { TAR_BLOCK } from "../pack/tar.ts";
import { CannotUnpackError, compressionOf, outputOf, UnpackError } from "./compression.ts";
import {
  type HardLink,
  limitOf,
  overLimit,
  type PackedMember,
  type PackedSource,
  type StreamOptions,
} from "./packed.ts";
import { lacksEnd, requireEnd } from "./tar_end.ts";
import { asAllowed } from "./privileges.ts";
import { entryOf } from "./tar_entries.ts";
import { isTar, type TarHeader } from "./tar_headers.ts";
import { IncrementalDumpError, membersOf, noTarFile } from "./tar_listing.ts";

const READ_BYTES = 1 << 20;

export interface Stream extends Pick<PackedSource, "name" | "identity"> {
  /** The file's size, or null for a pipe. */
  readonly size: number | null;
  /** True if no other file of the source comes before this stream. */
  readonly isFirst: boolean;
  /** Whether its members may bring privileges (privileges.ts). */
  readonly isTrusted: boolean;
  /** Each chunk has its own buffer, so the caller may keep parts of it. */
  chunks(): AsyncIterable<Uint8Array>;
}

/**
 * An iterator over chunks that can peek at its first block. After an error, each later read throws
 * that error.
 */
class Input implements AsyncIterator<Uint8Array>, AsyncDisposable {
  bytes = 0;
  failure: unknown = null;
  hasEnded = false;
  #ahead: Uint8Array | null = null;
  readonly #chunks: AsyncIterator<Uint8Array>;

  constructor(chunks: AsyncIterable<Uint8Array>) {
    this.#chunks = chunks[Symbol.asyncIterator]();
  }

  async head(): Promise<Uint8Array> {
    if (this.#ahead !== null) return this.#ahead.subarray(0, TAR_BLOCK);
    const parts: Uint8Array[] = [];
    for (let next; this.bytes < TAR_BLOCK && !(next = await this.next()).done;) {
      parts.push(next.value);
    }
    return (this.#ahead = new Uint8Array(Buffer.concat(parts))).subarray(0, TAR_BLOCK);
  }

  async next(): Promise<IteratorResult<Uint8Array>> {
    const value = this.#ahead;
    this.#ahead = null;
    if (value !== null) return { value };
    if (this.failure) throw this.failure;
    const next = await this.#chunks.next().catch((e) => Promise.reject(this.failure = e));
    if (next.done) this.hasEnded = true;
    else this.bytes += next.value.length;
    return next;
  }

  async *all(): AsyncGenerator<Uint8Array, void> {
    for (let next; !(next = await this.next()).done;) yield next.value;
  }

  async [Symbol.asyncDispose](): Promise<void> {
    await this.#chunks.return?.();
  }
}

/** Reads at `offset`, which must not lie before the stream's current position. */
async function readAt(bytes: Bytes, offset: number, length: number): Promise<Uint8Array> {
  if (offset < bytes.position) throw new FsError(EINVAL, "its data has gone by");
  if (offset > bytes.position) await bytes.pass(offset - bytes.position, () => {});
  if (length === TAR_BLOCK && await bytes.isAtEnd()) throw lacksEnd(offset);
  return await bytes.take(length);
}

export class TarStream implements PackedSource {
  readonly name: string;
  readonly identity: string;
  readonly notChecked = new Set<NotChecked>();
  isDoubtful = false;
  #readings = 0;
  /** True if an earlier reading has reached the end of the stream without a problem. */
  #wasSound = false;

  constructor(
    private readonly stream: Stream,
    private readonly env: Pick<ArchiveEnv, "monitor" | "signal">,
    private readonly options: StreamOptions,
  ) {
    ({ name: this.name, identity: this.identity } = stream);
  }

  async *members(): AsyncIterable<PackedMember | HardLink | SourceProblem> {
    const { name, size, isFirst } = this.stream;
    await using packed = new Input(this.stream.chunks());
    await using tar = await this.#unpacked(packed);
    const bytes = new Bytes(tar), limit = () => limitOf(this.options, size ?? packed.bytes);
    let refusal: FsError | null = null;
    try {
      const head = await tar.head();
      if (!isTar(head)) throw refusal = noTarFile(name, head, "it holds no tar file");
      const read = readAt.bind(null, bytes), hasWarned = this.#readings++ > 0;
      for await (const { header } of membersOf(this.env, name, read, isFirst, hasWarned)) {
        if (header.next > limit()) throw overLimit(header.path, limit());
        yield this.#memberOf(header, bytes);
      }
      await requireEnd(bytes, bytes.position - TAR_BLOCK);
      this.#wasSound = tar.hasEnded;
    } catch (e) {
      const first = rethrowIfFatal(e);
      if (first instanceof IncrementalDumpError && size !== null) throw first;
      if (tar !== packed && first.errno !== EFBIG) {
        await this.#drain(tar, limit).catch(rethrowIfFatal);
      }
      const cause = rethrowIfFatal(tar.failure ?? first);
      if (cause === refusal) throw cause;
      if (cause instanceof CannotUnpackError && tar.bytes === 0) {
        throw new FsError(cause.errno, `${name}: ${cause.message}`);
      }
      this.isDoubtful = tar !== packed && !tar.hasEnded;
      const rest = cause instanceof UnpackError
        ? "what was imported from it may be damaged or incomplete"
        : `nothing behind that is imported${
          this.isDoubtful ? ", and no checksum has confirmed the rest" : ""
        }`;
      yield { where: name, problem: `${cause.message.replace(`${name}: `, "")}: ${rest}` };
    }
  }

  /** Returns the decompressed input, or `packed` itself if it is not compressed. */
  async #unpacked(packed: Input): Promise<Input> {
    const head = await packed.head(), compression = isTar(head) ? undefined : compressionOf(head);
    if (compression === undefined) return packed;
    const { command, filter, lacksChecksum, again } = compression;
    if (again && this.#wasSound) return new Input(again(packed.all()));
    const onNoChecksum = () => this.notChecked.add("no_checksum");
    if (lacksChecksum?.(head)) onNoChecksum();
    return new Input(outputOf(command, filter?.(packed.all(), onNoChecksum) ?? packed.all()));
  }

  /**
   * Reads on until the decompressor verifies its checksum. The result shows whether the compressed
   * data is damaged, or the tar file was already bad before it was compressed.
   */
  async #drain(tar: Input, limit: () => number): Promise<void> {
    while (tar.bytes <= limit() && !(await tar.next()).done) this.env.signal.throwIfAborted();
  }

  #memberOf(header: TarHeader, bytes: Bytes): PackedMember | HardLink | SourceProblem {
    const { path: name, at, size } = header,
      ranges = header.ranges ?? [{ offset: 0, length: size }];
    if (header.type === "1") return { name, linkTo: header.linkPath };
    async function* chunks() {
      for (let from = at, end = at + lengthOf(ranges); from < end; from += READ_BYTES) {
        yield await readAt(bytes, from, Math.min(READ_BYTES, end - from)).catch((e) => {
          // Fail only this member. Reading the next header hits the same error, and reports it for
          // the stream.
          throw new DamageError(rethrowIfFatal(e).message);
        });
      }
    }
    try {
      const fields = asAllowed(entryOf(header, this.options.idOf), this.stream.isTrusted);
      return { fields, at, size, ranges, chunks };
    } catch (e) {
      return { where: `${this.name}: ${name}`, name, problem: rethrowIfFatal(e).message };
    }
  }
}
