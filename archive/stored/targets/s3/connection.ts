/**
 * Wraps the SDK's client for one bucket. Every S3 request passes through this file, which retries
 * it after temporary failures, and turns a final failure into a message with advice. While the
 * server is silent (base/liveness.ts), a request fails at once. So does a transfer in a direction
 * that hangs (transfers.ts).
 *
 * Invariants:
 * - The SDK never contacts a cloud's metadata address, because it is given every setting that it
 *   would otherwise look up there.
 * - Access keys are removed from a server's reply before the reply is quoted in a message.
 */

import { S3, type S3ClientConfig } from "@aws-sdk/client-s3";
import { readSmallFile } from "../../../../fs/sys/small_file.ts";
import type { ArchiveClock, ArchiveEnv } from "../../../base/env.ts";
import { TargetError, type TargetFailure } from "../../../base/errors.ts";
import { type BucketAddress, bucketAddress, type S3Settings } from "../../../base/policy/schema.ts";
import { reasonOfCall } from "../disk_file.ts";
import { checkedKey } from "../../../base/keys.ts";
import {
  Liveness,
  type LivenessOptions,
  SILENCE_MS,
  SilenceError,
} from "../../../base/liveness.ts";
import { slowestMs } from "../../../base/slowest.ts";
import { adviceFor, clockText, type Verb } from "./advice.ts";
import { originOfKeys } from "./credentials.ts";
import { KeyCache } from "./key_cache.ts";
import { PartBuffers } from "./part_buffers.ts";
import { Downloads, Uploads } from "./transfers.ts";
import { UploadWindow } from "./upload_window.ts";
import { proxyVariableFor } from "./proxy.ts";
import { GATEWAY_STATUSES, Transport, type WaitOptions } from "./transport.ts";

export interface RetryLimits {
  readonly deadlineMs: number;
  /**
   * The pause before each retry. The pauses are short, since after a failure the agent can use
   * other copies, or try this target again later.
   */
  readonly pausesMs: readonly number[];
}

export type S3Env = Pick<ArchiveEnv, "clock" | "monitor"> & Pick<LivenessOptions, "onLateProbe">;

export interface RequestOptions {
  /**
   * If true, the request is retried for minutes while the server throttles. Set it if giving up
   * would waste an upload.
   */
  readonly outlastsThrottling?: boolean;
}

const THROTTLING = {
  firstPauseMs: 250,
  longestPauseMs: 20_000,
  totalMs: 600_000,
  silentMs: 10_000,
};
const PATIENCE: RetryLimits = { deadlineMs: SILENCE_MS, pausesMs: [100, 400, 1600] };
/**
 * The limits for requests that a healthy server may take long to answer. The longest wait is
 * `deadlines` times the normal deadline, plus `slowdown` times the time that the request's bytes
 * need on the slowest supported link. The wait ends early if the server is silent, but only after
 * `graces` deadlines.
 */
const LONG_WAITS = {
  /**
   * A listing can be slow, because rclone's S3 server walks all directories of the storage behind
   * it before it replies.
   */
  list: { deadlines: 30, slowdown: 0, graces: 0, coversBody: false },
  /** An upload can be slow, because it shares the link with other parts and packs. */
  send: { deadlines: 6, slowdown: 6, graces: 0, coversBody: false },
  /**
   * Completing a multipart upload can be slow, because only then does rclone forward the whole
   * object to the storage behind it. Giving up would waste all the uploaded parts.
   */
  complete: { deadlines: 30, slowdown: 1, graces: 5, coversBody: true },
};
/** The key that a probe asks for. No such object exists, but any reply will do. */
const SIGN_OF_LIFE = "probe-alive";
const PASSING_CODES = /^(RequestTime|OperationAborted)/;
const STALE_KEYS = /^(ExpiredToken|InvalidToken|TokenRefreshRequired|InvalidAccessKeyId)/;
const NO_ANSWER = [0, ...GATEWAY_STATUSES];
/**
 * A clock difference that is worth reporting. Servers refuse signatures that are off by 5 or 15
 * minutes.
 */
const NOTABLE_SKEW_MS = 240_000;
const LONGEST_REASON = 300;

/**
 * A request that has failed and will not be retried. `code` is the server's error code. `status` is
 * 0 if there was no reply.
 */
export class RequestError extends TargetError {
  constructor(
    target: string,
    message: string,
    readonly code: string,
    readonly status: number,
    /** Whether the failure may concern only the object that was being read (../scope.ts). */
    readonly mayBeOfObject: boolean,
    isUnanswered: boolean,
  ) {
    super(
      target,
      code === "NoSuchKey" || code === "NoSuchVersion" ? "missing" : "unavailable",
      message,
      isUnanswered,
    );
  }
}

export const mayBeOfObject = (e: TargetError): boolean =>
  e instanceof RequestError && e.mayBeOfObject;

export const isReply = (e: unknown, ...replies: (string | number)[]): boolean =>
  e instanceof RequestError && (replies.includes(e.code) || replies.includes(e.status));

/** Returns a `catch` handler that turns the expected error codes or statuses into null. */
export const except = (...replies: (string | number)[]) => (e: unknown): null => {
  if (!isReply(e, ...replies)) throw e;
  return null;
};

/** The statuses that S3 sends with these codes, unless it has already sent status 200. */
const USUAL_STATUSES: Readonly<Record<string, number | undefined>> = {
  AccessDenied: 403,
  ConditionalRequestConflict: 409,
  PreconditionFailed: 412,
  InternalError: 500,
  ServiceUnavailable: 503,
  SlowDown: 503,
};

/**
 * Returns the status of a failed request, or 0 if there was no reply. The SDK gives status 503 to
 * every error inside a reply of status 200, which would make a full bucket look like throttling.
 */
function statusOf(e: Error): number {
  const { $metadata, $response } = e as {
    $metadata?: { httpStatusCode?: number };
    $response?: { sentStatus?: number };
  };
  if ($response?.sentStatus === 200 && "Code" in e) return USUAL_STATUSES[e.name] ?? 200;
  return $metadata?.httpStatusCode ?? 0;
}

/**
 * Returns whether the server's answer is missing, so that the request may or may not have taken
 * effect.
 */
export const isUnanswered = (e: Error): boolean =>
  !(e instanceof TargetError) &&
  // A load balancer sends a 503 of its own when no server behind it answers.
  (NO_ANSWER.includes(statusOf(e)) || statusOf(e) === 503 && !isFromS3(e));

const headersOf = (e: Error): Readonly<Record<string, string>> =>
  (e as { $response?: { headers?: Record<string, string> } }).$response?.headers ?? {};

/** Returns whether a reply clearly comes from S3, because it has an error code or a request id. */
const isFromS3 = (e: Error): boolean => "Code" in e || "x-amz-request-id" in headersOf(e);

/** Returns whether a reply is of a kind that only a proxy or a firewall sends. */
const isFromProxy = (e: Error): boolean =>
  statusOf(e) >= 400 && !isFromS3(e) &&
  ([407, 413, ...GATEWAY_STATUSES].includes(statusOf(e)) ||
    /html/.test(headersOf(e)["content-type"] ?? ""));

/** The server began to send an object, but the transfer broke off. */
export class BrokenBodyError extends Error {}

function canComeFromObject(verb: Verb, e: Error): boolean {
  if (verb !== "read" && verb !== "look up") return false;
  if (e instanceof BrokenBodyError) return !(e.cause instanceof SilenceError);
  return [400, 403, 500].includes(statusOf(e)) && !isFromProxy(e) && !isThrottling(e) &&
    e.name !== "InvalidObjectState" && !STALE_KEYS.test(e.name) && !PASSING_CODES.test(e.name);
}

/**
 * Whether the server asks us to slow down. Status 429 or 503 suffices, because a reply to HEAD has
 * no body that could hold the code SlowDown.
 */
const isThrottling = (e: Error): boolean =>
  [429, 503].includes(statusOf(e)) || /^(SlowDown|Throttl|RequestLimitExceeded)/.test(e.name);

function mayPass(e: Error): boolean {
  const status = statusOf(e);
  return status < 300 || status >= 500 || status === 408 || status === 429 ||
    PASSING_CODES.test(e.name) || isThrottling(e);
}

function reasonOf(e: Error): string {
  if (e.cause instanceof Error) return reasonOf(e.cause);
  if (e instanceof AggregateError) return e.errors.map(reasonOf).join(", ");
  const status = statusOf(e), line = e.message.split("\n")[0];
  if (status === 0) return line.replace(/^.* for (url|https?:\S+) \(.*?\): /, "");
  // A proxy replies with a web page, for which the SDK's error message is useless.
  if (isFromProxy(e)) return `HTTP ${status}`;
  const words = [e.name, line].filter((word) => !/^(Unknown|Error$|\d*$)/.test(word));
  return [`HTTP ${status}`, ...words].join(": ");
}

/**
 * Returns the configured region, or guesses it from the endpoint's host name. The last match
 * counts, because a bucket's name earlier in the host name may also look like a region.
 */
export const regionOf = ({ region, s3 }: S3Settings): string =>
  region ?? /.*(?<!eusc)[.-]((?:eusc|[a-z]{2})(?:-[a-z]+)+-\d+)\./.exec(s3.endpoint)?.[1] ??
    "us-east-1";

export class S3Connection implements Disposable {
  readonly clock: ArchiveClock;
  readonly address: BucketAddress;
  readonly buffers = new PartBuffers();
  readonly window = new UploadWindow();
  readonly liveness: Liveness;
  readonly uploads: Uploads;
  readonly downloads: Downloads;
  #client: S3 | null = null;
  readonly #keys = new KeyCache(this);
  readonly #noted = new Set<string>();
  /**
   * Whether throttling has outlasted a request's patience, and nothing was stored since. Requests
   * then do not wait for minutes again, because the packs for other targets wait behind them.
   */
  #isRefusing = false;

  constructor(
    readonly name: string,
    readonly settings: S3Settings,
    private readonly env: S3Env,
    private readonly retryLimits = PATIENCE,
  ) {
    this.clock = env.clock;
    this.address = bucketAddress(settings);
    this.liveness = new Liveness({
      probe: (abortSignal) =>
        this.ask((s3) => s3.headObject(this.object(SIGN_OF_LIFE), { abortSignal })),
      isInKernel: false,
      onLateProbe: env.onLateProbe,
      deadlineMs: retryLimits.deadlineMs,
    });
    this.uploads = new Uploads(this, retryLimits.deadlineMs);
    this.downloads = new Downloads(this, retryLimits.deadlineMs);
  }

  /**
   * Runs the requests of a probe. Rejects only if the server gives no answer. Each ordinary request
   * reports other failures by itself.
   */
  async ask(requests: (s3: S3) => Promise<unknown>): Promise<void> {
    try {
      await requests(this.#client ??= this.#connect());
    } catch (e) {
      if (isUnanswered(e as Error)) throw e;
    }
  }

  object(key: string): { Bucket: string; Key: string } {
    const { bucket, prefix } = this.address;
    return { Bucket: bucket, Key: prefix + checkedKey(this.name, key) };
  }

  /** How far the server's clock is ahead of ours, according to its last reply. */
  get skewMs(): number {
    return this.#client?.config.systemClockOffset ?? 0;
  }

  serverTime(): number {
    return this.clock.now() + this.skewMs;
  }

  /**
   * The time that `longWait` allows for completing a multipart upload, without the extra time for
   * the upload's size.
   */
  get leastCompletionMs(): number {
    return LONG_WAITS.complete.deadlines * this.retryLimits.deadlineMs;
  }

  /**
   * Returns the options for a request that may take long (`LONG_WAITS`). `bytes` is how much data
   * must be transferred before the server can reply.
   */
  longWait(kind: keyof typeof LONG_WAITS, bytes = 0): WaitOptions {
    const { deadlines, slowdown, graces, coversBody } = LONG_WAITS[kind];
    const { deadlineMs: usualMs } = this.retryLimits;
    const deadlineMs = deadlines * usualMs + slowdown * slowestMs(bytes);
    return { longWait: { deadlineMs, graceMs: graces * usualMs, coversBody } };
  }

  failure(message: string, kind: TargetFailure = "unavailable"): TargetError {
    return new TargetError(this.name, kind, message);
  }

  /** Logs a line about this target that does not report a failure. */
  note(line: string): void {
    this.env.monitor.log(`target ${this.name}: ${line}`);
  }

  /** Logs a line about this target, unless a line with the same `subject` was already logged. */
  noteOnce(subject: string, line: string): void {
    if (this.#noted.size < this.#noted.add(subject).size) this.note(line);
  }

  /** Logs the first failure to abort a multipart upload, because the upload's parts are billed. */
  noteFailedAbort(key: string, failure: Error): void {
    const error = failure instanceof TargetError ? failure : this.#failed("abort", key, failure);
    if (isReply(error, "NoSuchUpload")) return;
    this.noteOnce("abort", `an unfinished upload is left: ${error.message}`);
  }

  /** Called when an object has been stored, which shows that the server accepts writes. */
  noteStored(): void {
    this.#isRefusing = false;
  }

  /**
   * Runs `attempt`, and retries it after temporary failures. A `TargetError` from `attempt` is
   * never retried.
   */
  async request<T>(
    verb: Verb,
    key: string,
    attempt: (s3: S3) => Promise<T>,
    { outlastsThrottling = false }: RequestOptions = {},
  ): Promise<T> {
    for (let pauses = [...this.retryLimits.pausesMs], throttledMs = 0;;) {
      const skewMs = this.skewMs, silence = this.liveness.refusal();
      if (silence !== null) {
        if (!this.#keys.areLacking) throw this.#failed(verb, key, silence);
        const why = `${originOfKeys(this.settings)}: ${silence.message}`;
        throw new TargetError(this.name, "unavailable", why, true);
      }
      const hanging = this.#hangingFor(verb, key);
      if (hanging !== null) throw hanging;
      try {
        if (this.#keys.areLacking) await this.#awaitKeys();
        return await attempt(this.#client ??= this.#connect());
      } catch (e) {
        if (e instanceof TargetError || !(e instanceof Error)) throw e;
        this.#isRefusing ||= throttledMs >= THROTTLING.totalMs;
        if (outlastsThrottling && isThrottling(e) && !this.#isRefusing) {
          throttledMs += await this.#backOff(key, throttledMs);
          pauses = [...this.retryLimits.pausesMs];
          continue;
        }
        const pause = pauses.shift();
        if (pause === undefined || !(mayPass(e) || this.#maySignBetter(e, skewMs))) {
          if (isUnanswered(e)) this.liveness.noteUnreachable();
          throw this.#failed(verb, key, e);
        }
        await this.clock.sleep(pause);
      }
    }
  }

  #hangingFor(verb: Verb, key: string): TargetError | null {
    if (verb === "write") return this.uploads.refusal();
    return verb === "read" ? this.downloads.admit(key) : null;
  }

  /**
   * Waits for keys as for the server. A probe needs the keys too, so the bucket counts as silent
   * while `credentials_command` hangs, as it does if the same firewall cuts off its own server.
   */
  async #awaitKeys(): Promise<void> {
    await this.liveness.call(() => this.#keys.get(), { deadlineMs: Infinity, graceMs: Infinity });
  }

  /**
   * Returns whether a retry might succeed, because it would be signed with a corrected time or with
   * reloaded keys. The clocks are compared after any 400, 401 or 403, because some servers refuse a
   * wrongly timed signature without naming the time as the reason.
   */
  #maySignBetter(e: Error, formerSkewMs: number): boolean {
    if (![400, 401, 403].includes(statusOf(e))) return false;
    if (Math.abs(this.skewMs - formerSkewMs) >= NOTABLE_SKEW_MS) {
      this.noteOnce("clock", `${clockText(this.skewMs)}; requests now go by the server's`);
      return true;
    }
    return STALE_KEYS.test(e.name) && this.#keys.doubt();
  }

  /**
   * Pauses after throttling, and returns the length of the pause. The pauses grow, and are
   * randomized so that the nodes do not all retry at once.
   */
  async #backOff(key: string, waitedMs: number): Promise<number> {
    const { firstPauseMs, longestPauseMs, silentMs } = THROTTLING;
    const most = Math.min(firstPauseMs + waitedMs, longestPauseMs);
    const pause = Math.ceil(most * (1 + Math.random()) / 2);
    if (waitedMs < silentMs && waitedMs + pause >= silentMs) {
      this.note(`the server is throttling requests: ${key} waits`);
    }
    await this.clock.sleep(pause);
    return pause;
  }

  /**
   * Sends a HEAD request. Returns null for status 404, which can also mean that the bucket is
   * missing.
   */
  head(key: string, options?: RequestOptions, version?: string) {
    const object = { ...this.object(key), VersionId: version };
    return this.request("look up", key, (s3) => s3.headObject(object), options).catch(except(404));
  }

  #failed(verb: Verb, key: string, failure: Error): RequestError {
    // Report why the probe has failed, since that can be a matter of the proxy or the certificate.
    const e = failure instanceof SilenceError && failure.cause instanceof Error
      ? failure.cause
      : failure;
    const secrets = this.#keys.secrets.sort((a, b) => b.length - a.length), reason = reasonOf(e);
    const skewMs = Date.parse(headersOf(e).date) - Date.now();
    const advice = adviceFor({
      verb,
      status: statusOf(e),
      reason,
      hasLocks: this.settings.lock_for !== undefined,
      proxyVariable: isFromS3(e) ? null : proxyVariableFor(this.settings.s3.endpoint),
      isFromProxy: isFromProxy(e),
      skewMs: Math.abs(skewMs) >= NOTABLE_SKEW_MS ? skewMs : null,
      keysExpiredAt: this.#keys.expiredAt,
    });
    const why = secrets.reduce((text, secret) => text.replaceAll(secret, "[key]"), reason);
    // For a listing, NoSuchKey means that the URL is wrong. It must not be reported as a missing
    // object.
    const code = verb.startsWith("list") && e.name === "NoSuchKey" ? "NotFound" : e.name;
    const line = `cannot ${verb} ${this.address.url}${key}: ${why.slice(0, LONGEST_REASON)}`;
    const message = advice ? `${line}; ${advice}` : line;
    const isOfObject = canComeFromObject(verb, e), status = statusOf(e);
    return new RequestError(
      this.name,
      message,
      code,
      status,
      isOfObject,
      status === 0 || isUnanswered(e),
    );
  }

  #certificates(): string[] {
    const { ca } = this.settings;
    if (ca === undefined) return [];
    let text: string;
    try {
      text = new TextDecoder().decode(readSmallFile(ca));
    } catch (e) {
      throw this.failure(`ca ${ca}: ${reasonOfCall(e)}`);
    }
    if (text.includes("-----BEGIN CERTIFICATE-----")) return [text];
    throw this.failure(`ca ${ca}: expected certificates in PEM`);
  }

  #connect(): S3 {
    const { settings } = this, { endpoint } = settings.s3;
    const { deadlineMs } = this.retryLimits;
    const transport = new Transport(endpoint, this.#certificates(), deadlineMs, this.liveness);
    return new S3({
      endpoint,
      region: regionOf(settings),
      // Mark the keys as expired, so that the SDK does not cache them, and asks our cache for each
      // request.
      credentials: async () => ({ ...await this.#keys.get(), expiration: new Date(0) }),
      defaultsMode: "standard",
      requestHandler: transport as NonNullable<S3ClientConfig["requestHandler"]>,
      forcePathStyle: true,
      // For a virtual-hosted address, use the endpoint exactly as configured. Its host name already
      // includes the bucket's name, and the SDK's own rules would add that name again, to the path
      // or to the host name.
      ...this.address.isVirtualHosted && { endpointProvider: () => ({ url: new URL(endpoint) }) },
      useFipsEndpoint: false,
      useDualstackEndpoint: false,
      expectContinueHeader: false,
      retryMode: "standard",
      maxAttempts: 1,
      // Let the SDK add and check its own checksums only where S3 requires them. Many servers
      // support none of the checksums that the SDK sends by default.
      requestChecksumCalculation: "WHEN_REQUIRED",
      responseChecksumValidation: "WHEN_REQUIRED",
    });
  }

  [Symbol.dispose](): void {
    this.liveness[Symbol.dispose]();
    this.uploads[Symbol.dispose]();
    this.downloads[Symbol.dispose]();
    this.#client?.destroy();
    this.#client = null;
    this.buffers[Symbol.dispose]();
  }
}
