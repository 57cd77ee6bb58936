/** A bucket, or a prefix in one, as a target. */

import type { WallClock } from "../../base/env.ts";
import { isCold, type S3Settings } from "../../policy/schema.ts";
import { DAY_MS } from "../../policy/units.ts";
import { isKey } from "../../base/keys.ts";
import { probeKey, proveTarget } from "../probe.ts";
import {
  type ReadCost,
  type ReadOptions,
  type Source,
  sourceOf,
  type Target,
} from "../../base/target.ts";
import { Connection, except, isReply, type Patience } from "./connection.ts";
import { Download } from "./download.ts";
import { Thaws } from "./thaws.ts";
import { PACKS, PART_BYTES, Upload } from "./upload.ts";

export class S3Target implements Target {
  readonly isCold: boolean;
  readonly readCost: ReadCost;
  readonly #connection: Connection;
  readonly #thaws: Thaws;
  #sweptAt = 0;

  constructor(
    readonly name: string,
    private readonly settings: S3Settings,
    clock: WallClock,
    patience?: Patience,
  ) {
    this.isCold = isCold(settings);
    this.readCost = this.isCold ? "thaw" : "request";
    this.#connection = new Connection(name, settings, clock, patience);
    this.#thaws = new Thaws(this.#connection);
  }

  async prepare(): Promise<void> {
    const key = probeKey(), { bucket: Bucket } = this.settings.s3;
    if (await Array.fromAsync(this.list(key)).catch(except("NoSuchBucket")) === null) {
      await this.#connection.request("create", "", (s3) => s3.createBucket({ Bucket }));
    }
    await proveTarget(this, key, () => this.#remove(key));
    await this.#tryPack(true);
    if (!this.isCold) return;
    // A cold copy is never read back: the server's check is all that verifies it.
    for (const inParts of [false, true]) {
      if (await this.#tryPack(inParts, (body) => body.subarray(1)).catch(except(400)) === null) {
        continue;
      }
      const hint = this.settings.checksum === "md5" ? "" : '; try checksum = "md5"';
      throw this.#connection.failure(
        `the server accepts a wrong checksum, so cold copies cannot be verified${hint}`,
      );
    }
  }

  async #tryPack(inParts: boolean, summed?: (body: Uint8Array) => Uint8Array): Promise<void> {
    const key = PACKS + probeKey();
    await new Upload(this.#connection, key, sourceOf(new Uint8Array(100)), summed).run(inParts);
    await this.#remove(key);
  }

  /** Keys that may not delete are good keys for an archive. */
  #remove(key: string): Promise<unknown> {
    return this.remove(key).catch(except(403));
  }

  async remove(key: string): Promise<void> {
    const object = this.#connection.object(key);
    await this.#connection.request("remove", key, (s3) => s3.deleteObject(object))
      .catch(except("NoSuchKey"));
  }

  async store(key: string, source: Source): Promise<void> {
    await new Upload(this.#connection, key, source).run();
    // The object is stored, whether or not these keys may tidy up.
    if (source.size > PART_BYTES) await this.#sweep().catch(() => {});
  }

  /** Aborts the uploads that crashes left: their parts are paid for. */
  async #sweep(): Promise<void> {
    const before = Date.now() - DAY_MS, { bucket: Bucket, prefix } = this.settings.s3;
    if (this.#sweptAt > before) return;
    this.#sweptAt = Date.now();
    await this.#connection.request("abort uploads in", PACKS, async (s3) => {
      const { Uploads = [] } = await s3.listMultipartUploads({ Bucket, Prefix: prefix + PACKS });
      for (const { Key, UploadId, Initiated } of Uploads) {
        if (Number(Initiated) < before) await s3.abortMultipartUpload({ Bucket, Key, UploadId });
      }
    });
  }

  async sizeOf(key: string): Promise<number> {
    const size = (await this.#connection.head(key))?.ContentLength;
    if (size !== undefined) return size;
    // A bare 404 may be a proxy's, or mean the bucket.
    if (!(await Array.fromAsync(this.list(key))).includes(key)) {
      throw this.#connection.failure(`${key} is missing`, "missing");
    }
    // It may have been stored between the two requests.
    const stored = (await this.#connection.head(key))?.ContentLength;
    if (stored !== undefined) return stored;
    throw this.#connection.failure(`${key} is listed, but the server gives no size for it`);
  }

  async *read(key: string, { range }: ReadOptions = {}): AsyncIterable<Uint8Array> {
    await this.#thaws.requireReadable(key);
    using download = new Download(this.#connection, key, range);
    try {
      for (let chunk; (chunk = await download.next()) !== null;) {
        this.#thaws.forget(key);
        yield chunk;
      }
    } catch (e) {
      // Whatever class was configured: the bucket's lifecycle rules move objects too.
      throw isReply(e, "InvalidObjectState") ? await this.#thaws.refusal(key) : e;
    }
  }

  thaw(key: string): Promise<void> {
    return this.#thaws.order(key);
  }

  async *list(wanted: string): AsyncIterable<string> {
    const { bucket: Bucket, prefix } = this.settings.s3;
    let ContinuationToken: string | undefined;
    for (;;) {
      const input = { Bucket, Prefix: prefix + wanted, ContinuationToken };
      const page = await this.#connection.request("list", wanted, async (s3) => {
        const page = await s3.listObjectsV2(input), next = page.NextContinuationToken;
        if (page.IsTruncated === false || (next && next !== ContinuationToken)) return page;
        throw new Error("the reply is not a whole list");
      });
      yield* (page.Contents ?? []).map(({ Key = "" }) => Key.slice(prefix.length)).filter(isKey);
      if (page.IsTruncated === false) return;
      ContinuationToken = page.NextContinuationToken;
    }
  }

  [Symbol.dispose](): void {
    this.#connection[Symbol.dispose]();
  }
}
