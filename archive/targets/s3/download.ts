/** Reading from a bucket. A transfer that breaks off goes on where it was. */

import type { S3 } from "@aws-sdk/client-s3";
import type { Range } from "../../../fs/live/volume.ts";
import { type Connection, except, type RequestOptions } from "./connection.ts";

const CHUNK = 1 << 20;
const NOTHING: Uint8Array = new Uint8Array(0);

export class Download implements Disposable {
  readonly #object: ReturnType<Connection["object"]>;
  readonly #buffer: Uint8Array;
  #at: number;
  /** Of the range, or of the object once a reply has said that this is sooner. */
  #end: number;
  #reader: ReadableStreamDefaultReader<Uint8Array> | null = null;
  #unused = NOTHING;

  constructor(
    private readonly connection: Connection,
    private readonly key: string,
    range?: Range,
    private readonly options?: RequestOptions,
  ) {
    this.#object = connection.object(key);
    this.#at = range?.offset ?? 0;
    this.#end = this.#at + (range?.length ?? Infinity);
    this.#buffer = new Uint8Array(Math.min(CHUNK, this.#end - this.#at));
  }

  /** Good until the next call; null at the end. */
  async next(): Promise<Uint8Array | null> {
    const start = this.#at;
    if (start >= this.#end) return null;
    await this.connection.request("read", this.key, async (s3) => {
      try {
        await this.#fill(this.#reader ?? await this.#open(s3), start);
      } catch (e) {
        this[Symbol.dispose]();
        throw e;
      }
    }, this.options).catch(except(416));
    return this.#at === start ? null : this.#buffer.subarray(0, this.#at - start);
  }

  async #open(s3: S3): Promise<ReadableStreamDefaultReader<Uint8Array>> {
    const last = this.#end === Infinity ? "" : this.#end - 1;
    const Range = this.#at === 0 && last === "" ? undefined : `bytes=${this.#at}-${last}`;
    const { Body, ContentLength, ContentRange } = await s3.getObject({
      ...this.#object,
      Range,
    });
    this.#reader = Body!.transformToWebStream().getReader();
    const [, first, size] = /^bytes (\d+)-\d+\/(\d+)$/.exec(ContentRange ?? "") ?? [];
    if (Range === undefined) this.#end = ContentLength ?? Infinity;
    else if (+first === this.#at) {
      // Not by the status: rclone answers a range with 200.
      this.#end = Math.min(this.#end, +size);
    } else {
      const why = `the server ignored the range that was asked of ${this.key}`;
      throw this.connection.failure(`${why}; if s3 names a proxy, let it pass the Range header on`);
    }
    return this.#reader;
  }

  async #fill(reader: ReadableStreamDefaultReader<Uint8Array>, start: number): Promise<void> {
    for (const stop = Math.min(this.#end, start + CHUNK); this.#at < stop;) {
      const bytes = this.#unused.length > 0 ? this.#unused : (await reader.read()).value;
      if (bytes === undefined) {
        if (this.#end !== Infinity) throw new Error("the reply was cut short");
        this.#end = this.#at;
        return;
      }
      const used = bytes.subarray(0, stop - this.#at);
      this.#buffer.set(used, this.#at - start);
      this.#at += used.length;
      this.#unused = bytes.subarray(used.length);
    }
  }

  [Symbol.dispose](): void {
    this.#reader?.cancel().catch(() => {}); // It repeats the failure of a read.
    this.#reader = null;
    this.#unused = NOTHING;
  }
}
