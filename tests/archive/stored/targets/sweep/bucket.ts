/** The real S3 target on the small server, with the failures that S3's reference and proxies give. */

import assert from "node:assert/strict";
import * as v from "valibot";
import type { ArchiveEnv } from "../../../../../archive/base/env.ts";
import { S3 } from "../../../../../archive/base/policy/schema.ts";
import { S3Target } from "../../../../../archive/stored/targets/s3/bucket.ts";
import { FaultyS3, refusal } from "../../../../helpers/faulty_s3.ts";
import type { Call, Failure, Objects, Place } from "./place.ts";

interface BucketFailure extends Failure {
  reply(serve: () => Response): Response | Promise<Response>;
}

const READS = ["GET", "HEAD"], BODIES = ["PUT", "part"];
const WRITES = [...BODIES, "begin", "complete"], CHANGES = [...WRITES, "DELETE", "abort"];
/** Long enough for a busy machine. Silence has tests of its own, in slow_test.ts. */
const DEADLINE_MS = 60_000;

const code = (status: number, name: string, more: Partial<Failure> = {}): BucketFailure => (
  { name: `${status} ${name}`, ...more, reply: () => refusal(status, name) }
);

const page = (status: number): BucketFailure => ({
  name: `${status} from a proxy`,
  reply: () => new Response("<html><hr>", { status, headers: { "content-type": "text/html" } }),
});

const FAILURES: readonly BucketFailure[] = [
  code(403, "AccessDenied"),
  code(403, "AccessDenied", { name: "403 for one object", ops: READS, ofObject: "read" }),
  code(400, "KMS.DisabledException", { ops: READS, ofObject: "read" }),
  code(500, "InternalError"),
  code(500, "InternalError", { name: "500 for one object", ops: READS, ofObject: "read" }),
  {
    name: "a body that breaks off",
    ops: ["GET"],
    ofObject: "read",
    reply: (serve) => {
      const reply = serve();
      if (!reply.ok) return reply;
      const headers = { ...Object.fromEntries(reply.headers), "content-length": "1000000" };
      const body = new ReadableStream({ start: (to) => to.close() });
      return new Response(body, { status: reply.status, headers });
    },
  },
  code(403, "AccessDenied", { name: "403 for one removal", ops: ["DELETE"], ofObject: "remove" }),
  code(400, "ExpiredToken"),
  code(403, "RequestTimeTooSkewed"),
  code(404, "NoSuchBucket"),
  code(301, "PermanentRedirect"),
  code(503, "SlowDown"),
  code(507, "StorageFull", { ops: WRITES }),
  code(400, "BadDigest", { ops: BODIES }),
  code(409, "ConditionalRequestConflict", { ops: ["PUT", "complete"] }),
  code(404, "NoSuchUpload", { ops: ["part", "complete", "abort"] }),
  code(400, "InvalidPart", { ops: ["complete"] }),
  code(200, "InternalError", { ops: ["complete", "list"] }),
  page(404),
  page(502),
  {
    name: "a reply that is lost",
    ops: CHANGES,
    reply: (serve) => (serve(), page(504).reply(serve)),
  },
];

export class BucketPlace implements Place<BucketFailure> {
  readonly failures = FAILURES;
  failureAt: (call: Call) => BucketFailure | null = () => null;
  readonly #server = new FaultyS3();
  readonly #dir = Deno.makeTempDirSync({ prefix: "scoutfs-sweep-" });
  #last: { request: string; failure: BucketFailure | null } | null = null;
  #overwritten: string | null = null;

  constructor() {
    Deno.writeTextFileSync(`${this.#dir}/keys`, "ID:SECRET");
    const { objects } = this.#server;
    this.#server.pageKeys = 1000;
    this.#server.fault = ({ op, key, query, headers }, serve) => {
      const request = [op, key, query, headers.range].join();
      if (this.#last?.request !== request || this.#last.failure === null) {
        this.#last = { request, failure: this.failureAt({ op, key }) };
      }
      const watched = () => {
        const before = objects.get(key), reply = serve(), after = objects.get(key);
        if (before && after && before !== after) this.#overwritten = key;
        return reply;
      };
      return this.#last.failure?.reply(watched) ?? watched();
    };
  }

  /** One retry is enough to show what retries do, and no pause takes time. */
  open({ clock, monitor }: ArchiveEnv): S3Target {
    const s3 = `${this.#server.endpoint}/vault`, credentials = `${this.#dir}/keys`;
    const env = { monitor, clock: { ...clock, sleep: () => Promise.resolve() } };
    this.#last = null;
    return new S3Target("a", v.parse(S3, { s3, credentials }), env, {
      deadlineMs: DEADLINE_MS,
      pausesMs: [0],
    });
  }

  load(objects: Objects): void {
    this.#server.objects.clear();
    this.#server.uploads.clear();
    for (const [key, bytes] of objects) {
      this.#server.objects.set(key, { bytes: new Uint8Array(bytes), headers: {} });
    }
  }

  objects(): Objects {
    assert.equal(this.#overwritten, null, "an object was overwritten");
    return new Map(this.#server.objects.entries().map(([key, { bytes }]) => [key, bytes]));
  }

  async [Symbol.asyncDispose](): Promise<void> {
    await this.#server[Symbol.asyncDispose]();
    await Deno.remove(this.#dir, { recursive: true });
  }
}
