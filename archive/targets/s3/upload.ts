/**
 * Storing one object in a bucket, whole or in parts.
 *
 * Invariants:
 * - Every body goes with its sum, and what makes the object appear with `If-None-Match`.
 * - Success is a whole result and then a HEAD with the right size.
 * - The object carries a token, by which a retry tells its own first attempt from another's object.
 */

import { PutObjectCommand, type StorageClass, UploadPartCommand } from "@aws-sdk/client-s3";
import { createHash } from "node:crypto";
import type { Source } from "../../base/target.ts";
import { type Connection, except } from "./connection.ts";

export const PACKS = "packs/";
/** `fetch` copies each body, and streams only without a length: larger parts cost much memory. */
export const PART_BYTES = 8 << 20;
const PARTS_AT_ONCE = 2;

export class Upload {
  readonly #token = crypto.randomUUID();

  /** `summed` gives the bytes whose sum is sent for a body. */
  constructor(
    private readonly connection: Connection,
    private readonly key: string,
    private readonly source: Source,
    private readonly summed = (body: Uint8Array) => body,
  ) {}

  async run(inParts = this.source.size > PART_BYTES): Promise<void> {
    const { connection, key, source } = this;
    const sent = await (inParts ? this.#sendParts() : this.#sendWhole()).catch(
      except(412, "NoSuchUpload"),
    );
    const head = await connection.head(key);
    if (head === null) throw connection.failure(`${key} is not there after its upload`);
    if (sent === null && head.Metadata?.upload !== this.#token) {
      throw connection.failure(`${key} exists already`, "exists");
    }
    if (head.ContentLength !== source.size) {
      throw connection.failure(`${key} has ${head.ContentLength} bytes, not ${source.size}`);
    }
    const { encryption } = connection.settings;
    if (encryption !== undefined && head.ServerSideEncryption !== encryption) {
      throw connection.failure(`the server did not encrypt ${key} with ${encryption}`);
    }
  }

  #properties() {
    const { settings } = this.connection;
    return {
      ...this.connection.object(this.key),
      Metadata: { upload: this.#token },
      StorageClass: this.key.startsWith(PACKS) ? settings.class as StorageClass : undefined,
      ServerSideEncryption: settings.encryption,
      SSEKMSKeyId: settings.kms_key,
    };
  }

  /** A step of the SDK's, before it signs. */
  #addingSums(body: Uint8Array) {
    const hash = (kind: string) => createHash(kind).update(this.summed(body));
    const headers = {
      "x-amz-content-sha256": hash("sha256").digest("hex"),
      ...this.connection.settings.checksum === "md5" &&
        { "content-md5": hash("md5").digest("base64") },
    };
    return <A extends { request: unknown }, R>(next: (args: A) => R) => (args: A): R => {
      Object.assign((args.request as { headers: object }).headers, headers);
      return next(args);
    };
  }

  async #sendWhole(): Promise<void> {
    const Body = new Uint8Array(this.source.size);
    await this.source.read(Body, 0);
    const input = { ...this.#properties(), Body, IfNoneMatch: "*" }, sums = this.#addingSums(Body);
    await this.connection.request("write", this.key, (s3) => {
      const command = new PutObjectCommand(input);
      command.middlewareStack.add(sums, { step: "build" });
      return s3.send(command);
    });
  }

  async #sendParts(): Promise<void> {
    const { connection, key } = this;
    // This saves the transfer; and some servers ignore If-None-Match on an upload in parts.
    if (await connection.head(key)) throw connection.failure(`${key} exists already`, "exists");
    const { UploadId } = await connection.request(
      "write",
      key,
      (s3) => s3.createMultipartUpload(this.#properties()),
    );
    const upload = { ...connection.object(key), UploadId };
    try {
      const Parts = (await this.#eachPart(upload)).map((ETag, i) => ({ ETag, PartNumber: i + 1 }));
      const input = { ...upload, MultipartUpload: { Parts }, IfNoneMatch: "*" };
      await connection.request("write", key, async (s3) => {
        const { ETag, Key } = await s3.completeMultipartUpload(input);
        if (!ETag && !Key) throw new Error("the reply holds no result");
      });
    } catch (e) {
      // What cannot be aborted now is swept later.
      await connection.request("abort", key, (s3) => s3.abortMultipartUpload(upload)).catch(
        () => {},
      );
      throw e;
    }
  }

  /** Returns the parts' ETags. The source is read in order, and not after this has ended. */
  async #eachPart(upload: MultipartUpload): Promise<(string | undefined)[]> {
    const { source } = this, buffers: Uint8Array[] = [], sent: Promise<string | undefined>[] = [];
    try {
      for (let i = 0; i * PART_BYTES < source.size; i++) {
        if (i >= PARTS_AT_ONCE) await sent[i - PARTS_AT_ONCE];
        const length = Math.min(PART_BYTES, source.size - i * PART_BYTES);
        const body = (buffers[i % PARTS_AT_ONCE] ??= new Uint8Array(length)).subarray(0, length);
        await source.read(body, i * PART_BYTES);
        sent.push(this.#sendPart(upload, i + 1, body));
        sent[i].catch(() => {}); // Thrown where it is awaited.
      }
      return await Promise.all(sent);
    } finally {
      await Promise.allSettled(sent);
    }
  }

  #sendPart(upload: MultipartUpload, PartNumber: number, Body: Uint8Array) {
    const sums = this.#addingSums(Body);
    return this.connection.request("write", this.key, async (s3) => {
      const command = new UploadPartCommand({ ...upload, PartNumber, Body });
      command.middlewareStack.add(sums, { step: "build" });
      return (await s3.send(command)).ETag;
    });
  }
}

interface MultipartUpload {
  readonly Bucket: string;
  readonly Key: string;
  readonly UploadId: string | undefined;
}
