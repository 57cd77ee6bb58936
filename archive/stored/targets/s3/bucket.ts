/**
 * A target that stores its objects in an S3 bucket, or below a prefix in a bucket. locked_bucket.ts
 * extends it for buckets with Object Lock.
 */

import { isCold, type S3Settings } from "../../../base/policy/schema.ts";
import { DAY_MS } from "../../../base/policy/units.ts";
import { rethrowIfFatal } from "../../../base/errors.ts";
import { isKey } from "../../../base/keys.ts";
import { probeKey, proveTarget } from "../probe.ts";
import { ScopedReader } from "../scope.ts";
import {
  type ByteSource,
  LEFT_UPLOADS,
  type ReadCost,
  type ReadOptions,
  type RemovableTarget,
} from "../../../base/target.ts";
import { UNCONDITIONAL } from "./advice.ts";
import {
  except,
  isReply,
  mayBeOfObject,
  type RetryLimits,
  S3Connection,
  type S3Env,
} from "./connection.ts";
import { download } from "./download.ts";
import { PART_BYTES } from "./part_buffers.ts";
import { Thaws } from "./thaws.ts";
import { BucketTrial } from "./trial.ts";
import { PACKS } from "./transfers.ts";
import { Upload } from "./upload.ts";

/** The folders whose objects can be large enough for a multipart upload. */
const WITH_LARGE_OBJECTS = [PACKS, "catalog/", "manifests/"];

export class S3Target implements RemovableTarget {
  readonly isCold: boolean;
  readonly readCost: ReadCost;
  readonly connection: S3Connection;
  readonly #thaws: Thaws;
  readonly #storing = new Map<string, Promise<void>>();
  readonly #reader = new ScopedReader({
    hasCache: false,
    read: (key, options) => this.#read(key, options),
    sizeOf: (key) => this.#sizeOf(key),
    firstKeys: async (prefix, count) =>
      [...await this.#latestKeys(prefix, undefined, count)].filter(isKey),
    mayBeOfObject,
  });
  #sweptAt = -Infinity;
  #isSweepRefused: boolean | undefined;

  constructor(
    readonly name: string,
    settings: S3Settings,
    env: S3Env,
    retryLimits?: RetryLimits,
  ) {
    this.isCold = isCold(settings);
    this.readCost = this.isCold ? "thaw" : "request";
    this.connection = new S3Connection(name, settings, env, retryLimits);
    this.#thaws = new Thaws(this.connection, (key) => this.versionOf(key));
  }

  async prepare(): Promise<void> {
    const connection = this.connection, key = probeKey();
    await this.ensureBucket();
    await proveTarget(this, key, `it overwrites objects; ${UNCONDITIONAL}`);
    await new BucketTrial(this, connection, this.#thaws).run();
    // Only a refusal is of interest. A server without this call can hold an archive too.
    await this.#unfinishedUploads(PACKS).catch(rethrowIfFatal);
  }

  takeSweepRefusal(): boolean | undefined {
    const isRefused = this.#isSweepRefused;
    this.#isSweepRefused = undefined;
    return isRefused;
  }

  protected async ensureBucket(ObjectLockEnabledForBucket?: true): Promise<void> {
    const { connection } = this,
      input = { Bucket: connection.address.bucket, ObjectLockEnabledForBucket };
    if (await this.#latestKeys(probeKey()).catch(except("NoSuchBucket")) !== null) return;
    await connection.request("create", "", (s3) => s3.createBucket(input))
      // Ignore this error. It means that an earlier attempt created the bucket, but its reply was
      // lost.
      .catch(except("BucketAlreadyOwnedByYou"));
  }

  async remove(key: string): Promise<void> {
    const object = this.connection.object(key);
    await this.connection.request("remove", key, (s3) => s3.deleteObject(object))
      .catch(except("NoSuchKey"));
  }

  async store(key: string, source: ByteSource): Promise<void> {
    // Run this process's stores of the same key one after another. On a server without
    // If-None-Match, two concurrent stores could otherwise both succeed, and one would overwrite
    // the other.
    while (this.#storing.has(key)) await Promise.allSettled([this.#storing.get(key)]);
    const upload = this.upload(key, source).finally(() => this.#storing.delete(key));
    this.#storing.set(key, upload);
    await upload;
    this.connection.noteStored();
    // Ignore a failed sweep: the object is stored, even if our credentials may not abort uploads.
    const usesParts = source.size > PART_BYTES || this.connection.uploads.hasProbed;
    if (usesParts) await this.#sweep().catch(() => {});
  }

  protected upload(key: string, source: ByteSource): Promise<void> {
    return new Upload(this.connection, key, source).run();
  }

  /** Returns the id of the version to read for a key. Undefined means the latest version. */
  protected versionOf(_key: string): Promise<string | undefined> {
    return Promise.resolve(undefined);
  }

  /** Returns null if the keys may not list them. */
  async #unfinishedUploads(folder: string) {
    const { connection } = this, { bucket: Bucket, prefix } = connection.address;
    const listing = await connection.request(
      "abort uploads in",
      folder,
      (s3) => s3.listMultipartUploads({ Bucket, Prefix: prefix + folder }),
    ).catch(except(403));
    this.#isSweepRefused = listing === null;
    if (listing !== null) return listing.Uploads ?? [];
    connection.noteOnce("sweep", LEFT_UPLOADS);
    return null;
  }

  /**
   * Aborts our unfinished multipart uploads, because their parts are billed. A crash or a failed
   * abort leaves such uploads behind. Other programs' uploads in the same bucket stay.
   */
  async #sweep(): Promise<void> {
    const { connection } = this, { bucket: Bucket } = connection.address;
    if (this.#sweptAt > performance.now() - DAY_MS) return;
    this.#sweptAt = performance.now();
    for (const folder of WITH_LARGE_OBJECTS) {
      const uploads = await this.#unfinishedUploads(folder);
      if (uploads === null) return;
      // Use the server's clock. If ours is ahead, other hosts' running uploads would look old.
      const before = Date.now() + connection.skewMs - DAY_MS;
      for (const { Key, UploadId } of uploads.filter((one) => Number(one.Initiated) < before)) {
        await connection
          .request(
            "abort uploads in",
            folder,
            (s3) => s3.abortMultipartUpload({ Bucket, Key, UploadId }),
          )
          .catch(rethrowIfFatal);
      }
    }
  }

  sizeOf(key: string): Promise<number> {
    return this.#reader.sizeOf(key);
  }

  async #sizeOf(key: string): Promise<number> {
    const size = (await this.connection.head(key))?.ContentLength;
    if (size !== undefined) return size;
    // Confirm with a listing, because a bare 404 may come from a proxy, or mean that the bucket is
    // missing.
    if (!(await Array.fromAsync(this.list(key))).includes(key)) {
      throw this.connection.failure(`${key} is missing`, "missing");
    }
    // The object may have been stored between the HEAD and the listing.
    const stored = (await this.connection.head(key))?.ContentLength;
    if (stored !== undefined) return stored;
    throw this.connection.failure(`${key} is listed, but the server gives no size for it`);
  }

  read(key: string, options?: ReadOptions): AsyncIterable<Uint8Array> {
    return this.#reader.read(key, options);
  }

  async *#read(key: string, { range, uncached }: ReadOptions): AsyncIterable<Uint8Array> {
    await this.#thaws.requireReadable(key);
    // Keep retrying while the server throttles, but only for an uncached read of a pack, which
    // verifies this particular copy. If the copy is new, a failure would mean storing the pack
    // again. Other readers can try another copy instead.
    const outlastsThrottling = uncached === true && key.startsWith(PACKS);
    const options = { outlastsThrottling, version: await this.versionOf(key) };
    try {
      for await (const chunk of download(this.connection, key, range, options)) {
        this.#thaws.forget(key);
        yield chunk;
      }
    } catch (e) {
      // Report InvalidObjectState as a cold object, even if the configured class is not cold. The
      // bucket's lifecycle rules can move any object to a cold class.
      throw isReply(e, "InvalidObjectState") ? await this.#thaws.refusal(key) : e;
    }
  }

  thaw(key: string): Promise<void> {
    return this.#thaws.order(key);
  }

  /**
   * Lists the keys in order. It collects all pages before it yields a key, because rclone's S3
   * server sorts the keys by time, and may list a key twice.
   *
   * Some servers ignore `StartAfter`, and others omit keys when it is given. So the listing starts
   * just before `after`, and is trusted only if it contains `after`. Otherwise the whole prefix is
   * listed.
   */
  async *list(wanted: string, after = ""): AsyncIterable<string> {
    const later = after === "" ? null : await this.keys(wanted, after.slice(0, -1));
    const keys = later?.has(after) ? later : await this.keys(wanted);
    yield* [...keys].filter((key) => isKey(key) && key > after).sort();
  }

  protected keys(wanted: string, after?: string): Promise<Set<string>> {
    return this.#latestKeys(wanted, after);
  }

  /**
   * Lists the keys that begin with `wanted`. If `MaxKeys` is given, it stops once it has that many.
   */
  async #latestKeys(wanted: string, after?: string, MaxKeys?: number): Promise<Set<string>> {
    const { bucket: Bucket, prefix } = this.connection.address;
    const keys = new Set<string>();
    let ContinuationToken: string | undefined;
    for (;;) {
      const StartAfter = after === undefined || ContinuationToken ? undefined : prefix + after;
      const input = { Bucket, Prefix: prefix + wanted, StartAfter, ContinuationToken, MaxKeys };
      const page = await this.connection.request("list", wanted, async (s3) => {
        const page = await s3.listObjectsV2(input, this.connection.longWait("list"));
        const next = page.NextContinuationToken;
        if (page.IsTruncated === false || (next && next !== ContinuationToken)) return page;
        throw new Error("the reply is not a whole list");
      });
      for (const { Key = "" } of page.Contents ?? []) keys.add(Key.slice(prefix.length));
      if (page.IsTruncated === false || keys.size >= (MaxKeys ?? Infinity)) return keys;
      ContinuationToken = page.NextContinuationToken;
    }
  }

  [Symbol.dispose](): void {
    this.connection[Symbol.dispose]();
  }
}
