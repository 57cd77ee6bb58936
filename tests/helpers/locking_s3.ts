/** Gives the small S3 server versions and Object Lock, by a clock of the test's. It takes no parts. */

import { type Call, FaultyS3, refusal } from "./faulty_s3.ts";

interface Version {
  readonly id: string;
  readonly time: number;
  /** Null: a delete marker. */
  readonly object: ReturnType<FaultyS3["objects"]["get"]> | null;
  until: number;
  mode?: string;
}

const UNTIL = "x-amz-object-lock-retain-until-date", MODE = "x-amz-object-lock-mode";
const tag = (name: string, inner: unknown) => `<${name}>${inner}</${name}>`;
const result = (inner: string) => new Response(tag("Result", inner));

export class LockingS3 implements AsyncDisposable {
  /** By key, the newest first. */
  readonly versions = new Map<string, Version[]>();
  /** The keys whose locks were set by a request of their own. */
  readonly extended: string[] = [];
  readonly server = new FaultyS3();
  readonly endpoint = this.server.endpoint;
  hasObjectLock = true;
  honoursLocks = true;
  /** Versions in one page of a listing. */
  pageVersions = 1000;
  refuses: (call: Call) => boolean = () => false;
  #lastId = 0;

  constructor(private readonly now: () => number) {
    this.server.fault = (call, serve) =>
      this.refuses(call) ? refusal(403, "AccessDenied") : this.#serve(call, serve);
  }

  /** Of the oldest version. */
  lockOf(key: string): number {
    return this.versions.get(key)!.at(-1)!.until;
  }

  #serve({ op, key, query, headers, body }: Call, serve: () => Response): Response {
    if (query.has("object-lock")) {
      if (!this.hasObjectLock) return refusal(404, "ObjectLockConfigurationNotFoundError");
      return result(tag("ObjectLockEnabled", "Enabled"));
    }
    if (query.has("versions")) return this.#list(query);
    if (query.has("list-type")) {
      this.server.objects.clear();
      for (const [key, [{ object }]] of this.versions) {
        if (object) this.server.objects.set(key, object);
      }
      return serve();
    }
    if (UNTIL in headers && op === "PUT" && !("content-md5" in headers)) {
      return refusal(400, "InvalidRequest", "Content-MD5 is required");
    }
    const all = this.versions.get(key) ?? [], id = query.get("versionId");
    const version = id === null ? all.at(0) : all.find((v) => v.id === id);
    const add = (object: Version["object"], until: number) =>
      this.versions.set(key, [
        { id: `v${++this.#lastId}`, time: this.now(), object, until, mode: headers[MODE] },
        ...all,
      ]);
    if (op === "DELETE") {
      if (id === null) add(null, 0);
      else if (this.honoursLocks && (version?.until ?? 0) > this.now()) {
        return refusal(403, "AccessDenied");
      } else if (all.every((v) => v === version)) this.versions.delete(key);
      else this.versions.set(key, all.filter((v) => v !== version));
      return new Response(null, { status: 204 });
    }
    if (id !== null && version === undefined) return refusal(404, "NoSuchVersion");
    if (query.has("retention")) {
      const [, mode] = /<Mode>(.*?)</.exec(new TextDecoder().decode(body))!;
      const until = Date.parse(/<RetainUntilDate>(.*?)</.exec(new TextDecoder().decode(body))![1]);
      const changesMode = version!.until > this.now() && mode !== version!.mode;
      if (until < version!.until || changesMode) return refusal(403, "AccessDenied");
      Object.assign(version!, { until, mode });
      this.extended.push(key);
      return new Response();
    }
    // The small server sees only the version that is meant.
    const { objects } = this.server;
    objects.clear();
    if (version?.object) objects.set(key, version.object);
    const reply = serve(), stored = objects.get(key);
    if (stored && stored !== version?.object) add(stored, Date.parse(headers[UNTIL]) || 0);
    else if (version?.until) reply.headers.set(UNTIL, new Date(version.until).toJSON());
    if (version?.mode) reply.headers.set(MODE, version.mode);
    if (version) reply.headers.set("x-amz-version-id", version.id);
    return reply;
  }

  #list(query: URLSearchParams): Response {
    const after = query.get("key-marker") ?? "", afterId = query.get("version-id-marker");
    const keys = [...this.versions.keys()].filter((key) =>
      key.startsWith(query.get("prefix") ?? "")
    );
    const all = keys.sort().flatMap((key) =>
      this.versions.get(key)!.map((v, i) => ({ ...v, key, i }))
    )
      .filter(({ key, id }) =>
        key > after || key === after && afterId !== null && +id.slice(1) < +afterId.slice(1)
      );
    const page = all.slice(0, this.pageVersions), last = page.at(-1);
    const entries = page.map(({ key, id, i, time, object }) =>
      tag(
        object ? "Version" : "DeleteMarker",
        tag("Key", key) + tag("VersionId", id) + tag("IsLatest", i === 0) + tag("ETag", id) +
          tag("LastModified", new Date(time).toJSON()) + tag("Size", object?.bytes.length ?? 0),
      )
    );
    const next = tag("NextKeyMarker", last?.key) + tag("NextVersionIdMarker", last?.id);
    return result(entries.join("") + tag("IsTruncated", all.length > page.length) + next);
  }

  [Symbol.asyncDispose](): Promise<void> {
    return this.server[Symbol.asyncDispose]();
  }
}
