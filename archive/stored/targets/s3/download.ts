/**
 * Reads an object, or a range of an object, from a bucket. An interrupted transfer resumes where it
 * stopped. A long range is read in parts, and later parts are fetched in parallel, because one
 * connection cannot saturate a link with high latency.
 */

import type { S3 } from "@aws-sdk/client-s3";
import type { Range } from "../../../../fs/live/volume.ts";
import { BrokenBodyError, except, type RequestOptions, type S3Connection } from "./connection.ts";
import { PART_BYTES, PARTS_AT_ONCE } from "./part_buffers.ts";
import { PACKS } from "./transfers.ts";

const CHUNK = 1 << 20;
const NOTHING: Uint8Array = new Uint8Array(0);
/**
 * How many parts are fetched ahead at first. The number is small, so that on a slow link the first
 * bytes do not compete with many transfers. It then doubles with each part, up to `PARTS_AT_ONCE`.
 */
const FIRST_PARTS_AHEAD = 3;

/** A transfer that breaks off after at least this many bytes resumes without using up a retry. */
const LEAST_PROGRESS = 64 << 10;

interface DownloadOptions extends RequestOptions {
  readonly version: string | undefined;
}

/** A part that is being fetched into a shared buffer. */
interface PartAhead {
  readonly transfer: RangeDownload;
  readonly buffer: Uint8Array;
  readonly filled: Promise<Uint8Array>;
}

/** Yields the data in chunks. Each chunk is valid only until the next chunk is requested. */
export async function* download(
  connection: S3Connection,
  key: string,
  range: Range | undefined,
  options: DownloadOptions,
): AsyncIterable<Uint8Array> {
  const { buffers } = connection, ahead: PartAhead[] = [];
  // Fetch in parts only for a pack or an explicit range. Other objects are small, and are read with
  // a single request.
  const partBytes = range !== undefined || key.startsWith(PACKS) ? PART_BYTES : Infinity;
  let at = range?.offset ?? 0, end = at + (range?.length ?? Infinity), most = FIRST_PARTS_AHEAD;
  const nextTransfer = () =>
    new RangeDownload(connection, key, at, at = Math.min(end, at + partBytes), options);
  const fetchAhead = () => {
    for (let buffer; at < end && ahead.length < most && (buffer = buffers.take()) !== null;) {
      const transfer = nextTransfer(), filled = transfer.fill(buffer);
      filled.catch(() => {}); // The error is thrown later, where `filled` is awaited.
      ahead.push({ transfer, buffer, filled });
    }
  };
  try {
    while (at < end) {
      using transfer = nextTransfer();
      const buffer = new Uint8Array(Math.min(CHUNK, transfer.bytesLeft));
      do {
        const chunk = await transfer.fill(buffer);
        // Fetch ahead only after the first reply, which gives the object's size and shows that it
        // is readable.
        end = Math.min(end, transfer.objectEnd);
        fetchAhead();
        if (chunk.length > 0) yield chunk;
      } while (transfer.bytesLeft > 0);
      while (ahead.length > 0) {
        most = Math.min(2 * most, PARTS_AT_ONCE);
        fetchAhead();
        const part = await ahead[0].filled;
        for (let from = 0; from < part.length; from += CHUNK) {
          yield part.subarray(from, from + CHUNK);
        }
        buffers.giveBack(ahead.shift()!.buffer);
        fetchAhead();
      }
    }
  } finally {
    for (const { transfer, buffer, filled } of ahead) {
      transfer[Symbol.dispose]();
      // Do not wait here: a server that hangs must not delay the reader's attempt at the next copy.
      Promise.allSettled([filled]).then(() => buffers.giveBack(buffer));
    }
  }
}

function brokenBody(cause: Error): never {
  throw new BrokenBodyError(cause.message, { cause });
}

/** Downloads one range of an object. It needs a single request unless the transfer breaks off. */
class RangeDownload implements Disposable {
  /** The object's size, or Infinity until a reply has given it. */
  objectEnd = Infinity;
  readonly #object: ReturnType<S3Connection["object"]>;
  #reader: ReadableStreamDefaultReader<Uint8Array> | null = null;
  #unused = NOTHING;
  /** Where the reply that `#reader` reads begins in the object. */
  #replyAt = 0;
  #isDisposed = false;

  constructor(
    private readonly connection: S3Connection,
    private readonly key: string,
    private at: number,
    private readonly end: number,
    private readonly options: DownloadOptions,
  ) {
    this.#object = connection.object(key);
  }

  get bytesLeft(): number {
    return this.#isDisposed ? 0 : Math.min(this.end, this.objectEnd) - this.at;
  }

  /**
   * Reads the next bytes into `buffer`, and returns the filled part, which is shorter only at the
   * range's end.
   */
  async fill(buffer: Uint8Array): Promise<Uint8Array> {
    const start = this.at;
    const attempt = async (s3: S3) => {
      for (let from = this.at; this.bytesLeft > 0; from = this.at) {
        try {
          return await this.#receive(this.#reader ?? await this.#open(s3), buffer, start);
        } catch (e) {
          this.#hangUp();
          if (this.at - from < LEAST_PROGRESS) throw e;
        }
      }
    };
    const reply = await this.connection.request("read", this.key, attempt, this.options)
      .catch(except(416));
    if (reply === null) this.objectEnd = this.at;
    return buffer.subarray(0, this.at - start);
  }

  async #open(s3: S3): Promise<ReadableStreamDefaultReader<Uint8Array>> {
    const last = this.end === Infinity ? "" : this.end - 1;
    const Range = this.at === 0 && last === "" ? undefined : `bytes=${this.at}-${last}`;
    const { Body, ContentLength, ContentRange } = await this.connection.downloads.receive(
      this.key,
      0,
      () => s3.getObject({ ...this.#object, VersionId: this.options.version, Range }),
      (late) => void late.Body!.transformToWebStream().cancel().catch(() => {}),
    );
    this.#replyAt = this.at;
    this.#reader = Body!.transformToWebStream().getReader();
    const [, first, size] = /^bytes (\d+)-\d+\/(\d+)$/.exec(ContentRange ?? "") ?? [];
    if (Range === undefined) this.objectEnd = ContentLength ?? Infinity;
    // Check Content-Range rather than the status, because rclone answers a range request with 200.
    else if (+first === this.at) this.objectEnd = +size;
    else if (this.at === 0 && ContentLength === 0) this.objectEnd = 0;
    else {
      const why = `the server ignored the range that was asked of ${this.key}`;
      throw this.connection.failure(`${why}; if s3 names a proxy, let it pass the Range header on`);
    }
    return this.#reader;
  }

  /**
   * Fills `buffer` from the reply's body. `start` is the offset in the object at which `buffer`
   * begins.
   */
  async #receive(
    reader: ReadableStreamDefaultReader<Uint8Array>,
    buffer: Uint8Array,
    start: number,
  ): Promise<void> {
    for (let room; (room = Math.min(this.bytesLeft, start + buffer.length - this.at)) > 0;) {
      const bytes = this.#unused.length > 0
        ? this.#unused
        : (await this.#next(reader).catch(brokenBody)).value;
      if (bytes === undefined) {
        if (this.#isDisposed) break;
        if (this.bytesLeft !== Infinity) throw new BrokenBodyError("the reply was cut short");
        this.objectEnd = this.at;
        return;
      }
      const used = bytes.subarray(0, room);
      buffer.set(used, this.at - start);
      this.at += used.length;
      this.#unused = bytes.subarray(used.length);
    }
    if (this.bytesLeft === 0) this.#hangUp();
  }

  #next(reader: ReadableStreamDefaultReader<Uint8Array>) {
    return this.connection.downloads.receive(
      this.key,
      this.at - this.#replyAt,
      () => reader.read(),
    );
  }

  #hangUp(): void {
    this.#reader?.cancel().catch(() => {}); // `cancel` would rethrow the error of a failed read.
    this.#reader = null;
    this.#unused = NOTHING;
  }

  [Symbol.dispose](): void {
    this.#isDisposed = true;
    this.#hangUp();
  }
}
