/**
 * The SDK's client for one bucket, and the one place where requests are retried.
 *
 * Invariants:
 * - The SDK gets every setting that it would otherwise look for at a cloud's metadata address.
 * - Keys are taken out of what a server says before that becomes a message.
 */

import { S3, type S3ClientConfig } from "@aws-sdk/client-s3";
import type { WallClock } from "../../base/env.ts";
import { TargetError, type TargetFailure } from "../../base/errors.ts";
import type { S3Settings } from "../../policy/schema.ts";
import { reasonOfCall } from "../disk_file.ts";
import { checkedKey } from "../../base/keys.ts";
import { type Keys, loadKeys } from "./credentials.ts";
import { Transport } from "./transport.ts";

export interface Patience {
  readonly deadlineMs: number;
  /** One before each retry. They are short: the agent has other copies to try, and comes back. */
  readonly pausesMs: readonly number[];
}

const PATIENCE: Patience = { deadlineMs: 20_000, pausesMs: [100, 400, 1600] };
/** The SDK asks five minutes before keys expire: so they are loaded anew once a minute. */
const KEYS_LIFE_MS = 6 * 60_000;
const PASSING_CODES = /^(RequestTime|ConditionalRequestConflict|OperationAborted)/;
const LONGEST_REASON = 300;

/** A request that has failed for good. `code` is the server's; `status` 0 without a reply. */
export class RequestError extends TargetError {
  constructor(target: string, message: string, readonly code: string, readonly status: number) {
    super(target, code === "NoSuchKey" ? "missing" : "unavailable", message);
  }
}

export const isReply = (e: unknown, ...replies: (string | number)[]): boolean =>
  e instanceof RequestError && (replies.includes(e.code) || replies.includes(e.status));

/** For `catch`: these codes or statuses are answers. */
export const except = (...replies: (string | number)[]) => (e: unknown): null => {
  if (!isReply(e, ...replies)) throw e;
  return null;
};

const statusOf = (e: Error): number =>
  (e as { $metadata?: { httpStatusCode?: number } }).$metadata?.httpStatusCode ?? 0;

function mayPass(e: Error): boolean {
  const status = statusOf(e);
  return status < 300 || status >= 500 || status === 408 || status === 429 ||
    PASSING_CODES.test(e.name);
}

function reasonOf(e: Error): string {
  if (e.cause instanceof Error) return reasonOf(e.cause);
  const status = statusOf(e), line = e.message.split("\n")[0];
  if (status === 0) return line.replace(/^.* for (url|https?:\S+) \(.*?\): /, "");
  const words = [e.name, line].filter((word) => !/^(Unknown|Error$|\d*$)/.test(word));
  if (status === 403) words.push("check the keys, their permissions and the region");
  return [`HTTP ${status}`, ...words].join(": ");
}

const regionOf = ({ region, s3 }: S3Settings): string =>
  region ?? /[.-]([a-z]{2}(?:-[a-z]+)+-\d+)\./.exec(s3.endpoint)?.[1] ?? "us-east-1";

export class Connection implements Disposable {
  #client: S3 | null = null;
  /** The present keys, and those that a request under way may have. */
  #keys: Keys[] = [];

  constructor(
    readonly name: string,
    readonly settings: S3Settings,
    readonly clock: WallClock,
    private readonly patience = PATIENCE,
  ) {}

  object(key: string): { Bucket: string; Key: string } {
    const { bucket, prefix } = this.settings.s3;
    return { Bucket: bucket, Key: prefix + checkedKey(this.name, key) };
  }

  failure(message: string, kind: TargetFailure = "unavailable"): TargetError {
    return new TargetError(this.name, kind, message);
  }

  /** `attempt` is repeated after failures that may pass; a `TargetError` is final. */
  async request<T>(verb: string, key: string, attempt: (s3: S3) => Promise<T>): Promise<T> {
    for (const pauses = [...this.patience.pausesMs];;) {
      try {
        return await attempt(this.#client ??= this.#connect());
      } catch (e) {
        if (e instanceof TargetError || !(e instanceof Error)) throw e;
        const pause = pauses.shift();
        if (pause === undefined || !mayPass(e)) throw this.#failed(verb, key, e);
        await new Promise((resolve) => setTimeout(resolve, pause));
      }
    }
  }

  /** Null: the reply was 404, which a missing bucket gives too. */
  head(key: string) {
    const object = this.object(key);
    return this.request("look up", key, (s3) => s3.headObject(object)).catch(except(404));
  }

  #failed(verb: string, key: string, e: Error): RequestError {
    const { endpoint, bucket, prefix } = this.settings.s3;
    const secrets: string[] = this.#keys.flatMap(Object.values).sort((a, b) => b.length - a.length);
    const why = secrets.reduce((text, secret) => text.replaceAll(secret, "[key]"), reasonOf(e));
    const line = `cannot ${verb} ${endpoint}/${bucket}/${prefix}${key}: ${
      why.slice(0, LONGEST_REASON)
    }`;
    return new RequestError(this.name, line, e.name, statusOf(e));
  }

  #certificates(): string[] {
    const { ca } = this.settings;
    if (ca === undefined) return [];
    let text: string;
    try {
      text = Deno.readTextFileSync(ca);
    } catch (e) {
      throw this.failure(`ca ${ca}: ${reasonOfCall(e)}`);
    }
    if (text.includes("-----BEGIN CERTIFICATE-----")) return [text];
    throw this.failure(`ca ${ca}: expected certificates in PEM`);
  }

  #connect(): S3 {
    const { settings } = this, { endpoint } = settings.s3;
    const transport = new Transport(endpoint, this.#certificates(), this.patience.deadlineMs);
    return new S3({
      endpoint,
      region: regionOf(settings),
      credentials: async () => {
        this.#keys = [await loadKeys(this.name, settings), ...this.#keys.slice(0, 1)];
        return { ...this.#keys[0], expiration: new Date(Date.now() + KEYS_LIFE_MS) };
      },
      defaultsMode: "standard",
      requestHandler: transport as NonNullable<S3ClientConfig["requestHandler"]>,
      forcePathStyle: true,
      useFipsEndpoint: false,
      useDualstackEndpoint: false,
      expectContinueHeader: false,
      retryMode: "standard",
      maxAttempts: 1,
      // Many servers know none of the SDK's own checksums.
      requestChecksumCalculation: "WHEN_REQUIRED",
      responseChecksumValidation: "WHEN_REQUIRED",
    });
  }

  [Symbol.dispose](): void {
    this.#client?.destroy();
    this.#client = null;
  }
}
