/**
 * Knows whether a bucket's uploads and downloads move. A server can answer every small request
 * while all transfers in one direction hang: behind a wrong MTU, behind a proxy that inspects
 * bodies, or with a stuck disk. The connection's own probe cannot see that. So each direction has a
 * `Liveness`, whose probe transfers data too. upload.ts and download.ts run their waits through
 * this file.
 *
 * Invariants:
 * - One stuck pack stops the reading of no other object.
 * - The probe of uploads creates no object. It sends one part of a multipart upload and aborts that
 *   upload, so it also works with Object Lock. The sweep in bucket.ts aborts what it leaves behind.
 */

import type { S3, S3ServiceException } from "@aws-sdk/client-s3";
import { createHash } from "node:crypto";
import type { TargetError } from "../../../base/errors.ts";
import { type CallOptions, Liveness } from "../../../base/liveness.ts";
import type { S3Settings } from "../../../base/policy/schema.ts";
import { slowestMs } from "../../../base/slowest.ts";

export const PACKS = "packs/";
const PROBE_KEY = `${PACKS}probe-upload`;
/** A transfer of this size needs several full packets, even with jumbo frames. */
const PROBE_BYTES = 64 << 10;
/**
 * The probe of uploads is as large as the real bodies, up to this size. Proxies pass small ones.
 */
const MOST_PROBE_BYTES = 1 << 20;
/** After an upload has been answered, so many probes are left out. That spares a slow link. */
const SPARED_PROBES = 2;
/**
 * Uploads count as hanging after this many deadlines. A part often takes longer than one, and each
 * probe is billed.
 */
const UPLOAD_DEADLINES = 3;
/** The probe of downloads tries so many of the packs that were last asked for. */
const PROBED_PACKS = 3;

/** The parts of `S3Connection` that this file uses. */
interface Bucket {
  readonly settings: S3Settings;
  object(key: string): { Bucket: string; Key: string };
  failure(message: string): TargetError;
  noteFailedAbort(key: string, failure: Error): void;
  /** Runs a probe's requests. Rejects only if the server gives no answer. */
  ask(requests: (s3: S3) => Promise<unknown>): Promise<void>;
}

const hanging = (bucket: Bucket, what: string): TargetError =>
  bucket.failure(
    `the server answers small requests, but ${what} hang: ` +
      "check the network's MTU, firewalls and proxies, and the server's disks",
  );

const isBodyMissed = ({ name, $metadata }: S3ServiceException): boolean =>
  name === "RequestTimeout" || name === "IncompleteBody" || $metadata?.httpStatusCode === 408;

export class Uploads implements Disposable {
  /** Whether a probe has run. Any probe may have left an unfinished upload. */
  hasProbed = false;
  readonly #liveness: Liveness;
  #probeBytes = PROBE_BYTES;
  #spared = 0;

  constructor(private readonly bucket: Bucket, deadlineMs: number) {
    this.#liveness = new Liveness({
      probe: async (signal) =>
        this.#spared-- > 0 || await bucket.ask((s3) => this.#probe(s3, signal)),
      isInKernel: false,
      silenceMs: UPLOAD_DEADLINES * deadlineMs,
    });
  }

  async #probe(s3: S3, abortSignal: AbortSignal): Promise<void> {
    const { encryption: ServerSideEncryption, kms_key: SSEKMSKeyId } = this.bucket.settings;
    const object = this.bucket.object(PROBE_KEY),
      Body = new Uint8Array(this.#probeBytes);
    this.hasProbed = true;
    const { UploadId } = await s3
      .createMultipartUpload({ ...object, ServerSideEncryption, SSEKMSKeyId }, { abortSignal });
    // AWS requires Content-MD5 in a bucket that locks each new object.
    const part = {
      PartNumber: 1,
      Body,
      ContentMD5: createHash("md5").update(Body).digest("base64"),
    };
    try {
      await s3.uploadPart({ ...object, UploadId, ...part }, { abortSignal });
    } catch (e) {
      // AWS reports after 20 s that the body has not arrived, and that small reply gets through.
      throw isBodyMissed(e as S3ServiceException) ? new Error("the body has not arrived") : e;
    } finally {
      await s3.abortMultipartUpload({ ...object, UploadId })
        .catch((e) => this.bucket.noteFailedAbort(PROBE_KEY, e));
    }
  }

  /** Returns the error with which a write fails at once, or null. */
  refusal(): TargetError | null {
    return this.#liveness.refusal() && hanging(this.bucket, "uploads");
  }

  /**
   * Runs a write that carries `bytes` of an object, or none. Aborts `giveUp` if all uploads hang.
   */
  send<T>(bytes: number, request: (giveUp: AbortSignal) => Promise<T>): Promise<T> {
    const ending = new AbortController();
    this.#probeBytes = Math.max(this.#probeBytes, Math.min(bytes, MOST_PROBE_BYTES));
    return this.#liveness.call(() => request(ending.signal), {
      deadlineMs: Infinity,
      graceMs: slowestMs(bytes),
      abort: (reason) => ending.abort(reason),
      isFromServer: () => {
        if (bytes >= this.#probeBytes) this.#spared = SPARED_PROBES;
        return bytes >= this.#probeBytes;
      },
    });
  }

  [Symbol.dispose](): void {
    this.#liveness[Symbol.dispose]();
  }
}

/** Only packs are watched. The other objects are small, and no reader of a file waits for them. */
export class Downloads implements Disposable {
  readonly #liveness: Liveness;
  /** The packs that were last asked for, oldest first. */
  readonly #asked = new Set<string>();
  /** The last pack of which `PROBE_BYTES` have arrived. */
  #lastArrived: string | null = null;
  /** Set if the last probe knew only this pack. Its result then says nothing about the others. */
  #onlyProbed: string | null = null;

  constructor(private readonly bucket: Bucket, deadlineMs: number) {
    const probe = (signal: AbortSignal) => this.#probe(signal);
    this.#liveness = new Liveness({ probe, isInKernel: false, deadlineMs });
  }

  #probe(abortSignal: AbortSignal): Promise<void> {
    const { bucket } = this, Range = `bytes=0-${PROBE_BYTES - 1}`;
    const keys = [...new Set([...this.#asked, this.#lastArrived])].filter((key) => key !== null);
    this.#onlyProbed = keys.length === 1 ? keys[0] : null;
    return Promise.any(keys.map((key) =>
      bucket.ask(async (s3) => {
        const { Body } = await s3.getObject({ ...bucket.object(key), Range }, { abortSignal });
        await Body!.transformToByteArray();
      })
    ));
  }

  /** Returns the error with which a read of any pack fails at once, or null. */
  refusal(): TargetError | null {
    return this.#onlyProbed === null ? this.#refusal() : null;
  }

  #refusal(): TargetError | null {
    return this.#liveness.refusal() && hanging(this.bucket, "downloads");
  }

  /** Notes that `key` is wanted. Returns the error with which its read fails at once, or null. */
  admit(key: string): TargetError | null {
    if (!key.startsWith(PACKS)) return null;
    this.#asked.delete(key);
    for (const old of this.#asked) if (this.#asked.size >= PROBED_PACKS) this.#asked.delete(old);
    this.#asked.add(key);
    return key === this.#onlyProbed ? this.#refusal() : this.refusal();
  }

  /**
   * Waits for a reply or its next bytes, unless downloads hang. `arrived` is how much of the reply
   * the caller has so far.
   */
  receive<T>(
    key: string,
    arrived: number,
    wait: () => Promise<T>,
    discard: CallOptions<T>["discard"] = () => {},
  ): Promise<T> {
    const isSpared = this.#liveness.refusal() !== null && key !== (this.#onlyProbed ?? key);
    if (!key.startsWith(PACKS) || isSpared) return wait();
    const isFromServer = () => arrived >= PROBE_BYTES;
    if (isFromServer()) this.#lastArrived = key;
    return this.#liveness.call(wait, { deadlineMs: Infinity, isFromServer, discard });
  }

  [Symbol.dispose](): void {
    this.#liveness[Symbol.dispose]();
  }
}
