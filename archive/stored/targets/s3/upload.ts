/**
 * Stores one object in a bucket, in a single request or as a multipart upload.
 *
 * Invariants:
 * - Each request that carries bytes of the object also carries their checksum.
 * - The request that creates the object is sent with `If-None-Match`. With
 *   `conditional_writes = false`, a HEAD request just before it checks for an existing object
 *   instead, which leaves a short race.
 * - An upload succeeds only after a complete reply, followed by a HEAD request that shows the right
 *   size.
 * - The object's metadata holds a random token, so that a retry can distinguish its own earlier
 *   attempt from another writer's object.
 */

import {
  type CompleteMultipartUploadRequest,
  type HeadObjectOutput,
  NotFound,
  type ObjectLockMode,
  PutObjectCommand,
  type S3,
  type StorageClass,
  UploadPartCommand,
} from "@aws-sdk/client-s3";
import { Buffer } from "node:buffer";
import { isTargetFailure } from "../../../base/errors.ts";
import type { ByteSource } from "../../../base/target.ts";
import { digestOf } from "../hashing/hashers.ts";
import { isReply, isUnanswered, type S3Connection } from "./connection.ts";
import { PART_BYTES } from "./part_buffers.ts";
import { PACKS } from "./transfers.ts";
import type { WaitOptions } from "./transport.ts";

/** The pause before each restart of an upload after a conflict. */
const CONFLICT_PAUSES_MS = [200, 1000, 5000];
const COMPLETION_POLL_MS = 5000;
const PATIENT = { outlastsThrottling: true };

export interface Lock {
  readonly mode: ObjectLockMode;
  readonly until: Date;
}

interface UploadOptions {
  /**
   * Returns the bytes to compute a body's checksum from. `init` uses this to send a wrong checksum
   * (trial.ts).
   */
  readonly checksummed?: ((body: Uint8Array) => Uint8Array) | undefined;
  readonly lock?: Lock | undefined;
}

export class Upload {
  readonly #token = crypto.randomUUID();

  constructor(
    private readonly connection: S3Connection,
    private readonly key: string,
    private readonly source: ByteSource,
    private readonly options: UploadOptions = {},
  ) {}

  async run(inParts = this.source.size > PART_BYTES): Promise<void> {
    const { connection, key, source } = this, head = await this.#send(inParts);
    if (head.ContentLength !== source.size) {
      throw connection.failure(`${key} has ${head.ContentLength} bytes, not ${source.size}`);
    }
    const { encryption } = connection.settings, { lock } = this.options;
    if (lock !== undefined && Number(head.ObjectLockRetainUntilDate ?? 0) < Number(lock.until)) {
      const advice = "the bucket needs Object Lock, and the keys s3:GetObjectRetention";
      throw connection.failure(`the server shows no lock on ${key}; ${advice}`);
    }
    if (encryption !== undefined && head.ServerSideEncryption !== encryption) {
      throw connection.failure(
        `the server did not encrypt ${key} with ${encryption}; check encryption and kms_key`,
      );
    }
  }

  /** Uploads the object, and returns the reply to a HEAD request that is sent afterwards. */
  async #send(inParts: boolean): Promise<HeadObjectOutput> {
    const { connection, key } = this;
    for (const pauses = [...CONFLICT_PAUSES_MS];;) {
      const refusal: unknown = await (inParts ? this.#sendParts() : this.#sendWhole())
        .then(() => null, (e) => isReply(e, 409, 412, "NoSuchUpload") ? e : Promise.reject(e));
      const head = await connection.head(key, PATIENT);
      if (head !== null) {
        // Check that the object is ours, by the token in its metadata. Skip the check only if our
        // upload succeeded and the object has no token, because some servers store no metadata.
        if (refusal !== null || head.Metadata?.upload !== undefined) this.#requireOwn(head);
        return head;
      }
      if (refusal === null) throw connection.failure(`${key} is not there after its upload`);
      // After a conflict the server has dropped the upload and its parts, so start again from the
      // beginning.
      const pause = pauses.shift();
      if (pause === undefined) throw refusal;
      await connection.clock.sleep(pause);
    }
  }

  #requireOwn({ Metadata }: HeadObjectOutput): void {
    if (Metadata?.upload === this.#token) return;
    throw this.connection.failure(`${this.key} exists already`, "exists");
  }

  /**
   * Guards against overwriting an object. Call this just before each request that creates the
   * object, and add the returned fields to that request.
   */
  async #condition(s3: S3): Promise<{ IfNoneMatch?: string }> {
    const { connection, key } = this;
    if (connection.settings.conditional_writes) return { IfNoneMatch: "*" };
    const head = await s3.headObject(connection.object(key))
      .catch((e) => e instanceof NotFound ? null : Promise.reject(e));
    if (head !== null) this.#requireOwn(head);
    return {};
  }

  #write<T>(attempt: (s3: S3) => Promise<T>): Promise<T> {
    return this.connection.request("write", this.key, attempt, PATIENT);
  }

  #sendBody<T>({ length }: Uint8Array, send: (options: WaitOptions) => Promise<T>): Promise<T> {
    const { connection } = this, options = connection.longWait("send", length);
    return connection.uploads.send(length, (giveUp) => send({ ...options, giveUp }));
  }

  #properties() {
    const { settings } = this.connection;
    return {
      ...this.connection.object(this.key),
      Metadata: { upload: this.#token },
      StorageClass: this.key.startsWith(PACKS) ? settings.class as StorageClass : undefined,
      ServerSideEncryption: settings.encryption,
      SSEKMSKeyId: settings.kms_key,
      ObjectLockMode: this.options.lock?.mode,
      ObjectLockRetainUntilDate: this.options.lock?.until,
    };
  }

  /** Returns SDK middleware that adds the body's checksums to a request before it is signed. */
  async #addingChecksums(body: Uint8Array) {
    const { checksum, lock_for } = this.connection.settings;
    const checksummed = this.options.checksummed?.(body) ?? body;
    // AWS requires Content-MD5 for an object with a lock.
    const needsMd5 = checksum === "md5" || lock_for !== undefined;
    const [sha256, md5] = await Promise.all([
      digestOf("sha256", checksummed),
      needsMd5 ? digestOf("md5", checksummed) : null,
    ]);
    const headers = {
      "x-amz-content-sha256": sha256,
      ...md5 !== null && { "content-md5": Buffer.from(md5, "hex").toString("base64") },
    };
    return <A extends { request: unknown }, R>(next: (args: A) => R) => (args: A): R => {
      Object.assign((args.request as { headers: object }).headers, headers);
      return next(args);
    };
  }

  async #sendWhole(): Promise<void> {
    const Body = new Uint8Array(this.source.size);
    await this.source.read(Body, 0);
    const input = { ...this.#properties(), Body }, checksums = await this.#addingChecksums(Body);
    await this.#write(async (s3) => {
      const command = new PutObjectCommand({ ...input, ...await this.#condition(s3) });
      command.middlewareStack.add(checksums, { step: "build" });
      return this.#sendBody(Body, (options) => s3.send(command, options));
    });
  }

  async #sendParts(): Promise<void> {
    const { connection, key } = this;
    // Check first whether the object exists. This can save the transfer, and some servers ignore
    // If-None-Match on multipart uploads.
    const head = await connection.head(key, PATIENT);
    if (head !== null) return this.#requireOwn(head);
    const { UploadId } = await this.#write((s3) =>
      connection.uploads.send(0, () => s3.createMultipartUpload(this.#properties()))
    );
    const upload = { ...connection.object(key), UploadId };
    try {
      const Parts = (await this.#eachPart(upload)).map((ETag, i) => ({ ETag, PartNumber: i + 1 }));
      await this.#complete({ ...upload, MultipartUpload: { Parts } });
    } catch (e) {
      // If a pack's upload cannot be aborted now, the sweep in bucket.ts aborts it later.
      await connection.request("abort", key, (s3) => s3.abortMultipartUpload(upload))
        .catch((failure) => connection.noteFailedAbort(key, failure));
      throw e;
    }
  }

  async #complete(input: CompleteMultipartUploadRequest): Promise<void> {
    const { connection, source } = this;
    let mayBeUnderWay = false;
    try {
      await this.#write(async (s3) => {
        const request = { ...input, ...await this.#condition(s3) };
        const { ETag, Key } = await s3
          .completeMultipartUpload(request, connection.longWait("complete", source.size))
          .catch((e: Error) => {
            mayBeUnderWay ||= isUnanswered(e);
            throw e;
          });
        if (!ETag && !Key) throw new Error("the reply holds no result");
      });
    } catch (e) {
      // Before failing, wait to see whether an earlier attempt succeeds after all. A proxy may have
      // timed out while the server was still completing the upload, and the server then refuses our
      // retry.
      const isRefused = isReply(e, 409, 412, "NoSuchUpload") || isTargetFailure(e, "exists");
      if (!mayBeUnderWay || !isRefused || !await this.#appears()) throw e;
    }
  }

  /**
   * Waits for a completion whose reply was lost, and returns whether our object has appeared. Until
   * the completion ends, a server may show the object with only part of its size.
   */
  async #appears(): Promise<boolean> {
    const { connection, key, source } = this;
    for (let ms = connection.leastCompletionMs; ms > 0; ms -= COMPLETION_POLL_MS) {
      const head = await connection.head(key, PATIENT), token = head?.Metadata?.upload;
      if (token !== undefined && token !== this.#token) return false;
      if (token !== undefined && head!.ContentLength === source.size) return true;
      await connection.clock.sleep(COMPLETION_POLL_MS);
    }
    return false;
  }

  /**
   * Uploads all parts, and returns their ETags. The source is read in order. No read of it is still
   * running when this call returns or throws.
   */
  async #eachPart(upload: MultipartUpload): Promise<(string | undefined)[]> {
    const { source, connection: { buffers, clock, window } } = this;
    const etags: (string | undefined)[] = [], failures: unknown[] = [];
    const sending = new Map<Uint8Array, Promise<void>>();
    const freeBuffer = () =>
      sending.size === 0
        ? buffers.takeAnyway()
        : sending.size < window.parts
        ? buffers.take()
        : null;
    const send = async (i: number, body: Uint8Array) => {
      const began = clock.monotonic();
      etags[i] = await this.#sendPart(upload, i + 1, body);
      window.sent(clock.monotonic() - began);
    };
    for (let i = 0; i * PART_BYTES < source.size && failures.length === 0;) {
      const buffer = freeBuffer();
      if (buffer === null) {
        await Promise.race(sending.values());
        continue;
      }
      const nr = i++, body = buffer.subarray(0, source.size - nr * PART_BYTES);
      const read = Promise.try(() => source.read(body, nr * PART_BYTES));
      const sent = read.then(() => send(nr, body)).catch((e: unknown) => void failures.push(e));
      sending.set(
        buffer,
        sent.then(() => {
          sending.delete(buffer);
          buffers.giveBack(buffer);
        }),
      );
      await read.catch(() => sent);
    }
    await Promise.all(sending.values());
    if (failures.length === 0) return etags;
    window.reset();
    throw failures[0];
  }

  async #sendPart(upload: MultipartUpload, PartNumber: number, Body: Uint8Array) {
    const checksums = await this.#addingChecksums(Body);
    return await this.#write(async (s3) => {
      const command = new UploadPartCommand({ ...upload, PartNumber, Body });
      command.middlewareStack.add(checksums, { step: "build" });
      return (await this.#sendBody(Body, (options) => s3.send(command, options))).ETag;
    });
  }
}

interface MultipartUpload {
  readonly Bucket: string;
  readonly Key: string;
  readonly UploadId: string | undefined;
}
