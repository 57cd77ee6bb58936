/**
 * Serves a series of reads at ascending offsets of one object from a single request to the target.
 */

import type { Range } from "../../../fs/live/volume.ts";
import { Bytes } from "../../base/bytes.ts";
import { unreadable } from "../../base/first_readable.ts";
import type { ReadableTarget, ReadOptions, Target } from "../../base/target.ts";

interface OpenRead {
  readonly key: string;
  readonly chunks: AsyncIterator<Uint8Array>;
  /** The response. Its `position` counts from the start of the object. */
  readonly bytes: Bytes;
  readonly end: number;
}

export class ForwardReader<T extends ReadableTarget = Target>
  implements ReadableTarget, AsyncDisposable {
  /** Returns the offset up to which a new request should extend, so that it covers later reads. */
  aheadTo: () => number = () => 0;
  #request: OpenRead | null = null;

  constructor(readonly target: T) {}

  /** Works like `Target.read`, but requires a range. Dispose of the reader after a failure. */
  async *read(key: string, { range }: ReadOptions = {}): AsyncIterable<Uint8Array> {
    const { offset, length } = range!, end = offset + length;
    const { bytes } = this.#serves(key, range!) ? this.#request! : await this.#ask(key, range!);
    while (bytes.position < end && !await bytes.isAtEnd()) {
      if (bytes.position < offset) bytes.upTo(offset - bytes.position);
      else yield bytes.upTo(end - bytes.position);
    }
  }

  /**
   * Consumes and returns a range of the open request, or returns null if not all of it has arrived.
   * The bytes are valid until the next call.
   */
  arrived({ offset, length }: Range): Uint8Array | null {
    const bytes = this.#request?.bytes;
    if (!bytes || offset < bytes.position || offset + length > bytes.position + bytes.atHand) {
      return null;
    }
    bytes.upTo(offset - bytes.position);
    return bytes.upTo(length);
  }

  #serves(key: string, { offset, length }: Range): boolean {
    const request = this.#request;
    return request?.key === key && offset >= request.bytes.position &&
      offset + length <= request.end;
  }

  async #ask(key: string, { offset, length }: Range): Promise<OpenRead> {
    await this[Symbol.asyncDispose]();
    const end = Math.max(offset + length, this.aheadTo()), range = { offset, length: end - offset };
    const chunks = this.target.read(key, { range })[Symbol.asyncIterator]();
    return this.#request = { key, chunks, bytes: new Bytes(chunks, offset), end };
  }

  /** Ends the request, which frees a tape drive. The next read makes a new one. */
  async [Symbol.asyncDispose](): Promise<void> {
    if (this.#request === null) return;
    const { chunks, bytes, end } = this.#request;
    this.#request = null;
    // Read past the end: only then does the target see the request as complete and reuse its
    // buffers.
    if (bytes.position === end) await chunks.next().catch(unreadable);
    await chunks.return?.();
  }
}
