/** A small S3 server for what a real one cannot be made to do: faults, thawing, encryption. */

import { Buffer } from "node:buffer";
import { createHash } from "node:crypto";

type Bytes = Uint8Array<ArrayBuffer>;
type Headers = Record<string, string>;

export interface Call {
  /** The method, or `list`, `uploads`, `begin`, `part`, `complete`, `abort`, `restore`. */
  readonly op: string;
  readonly key: string;
  readonly query: URLSearchParams;
  readonly headers: Headers;
  body: Bytes;
}

const ON_UPLOAD: Headers = { PUT: "part", POST: "complete", DELETE: "abort" };

const tags = (fields: object): string =>
  Object.entries(fields).map(([name, value]) => `<${name}>${value}</${name}>`).join("");
const result = (inner: string) => new Response(tags({ Result: inner }));
export const refusal = (status: number, Code: string, Message = "refused"): Response =>
  new Response(tags({ Error: tags({ Code, Message }) }), { status });

function opOf(method: string, query: URLSearchParams): string {
  if (query.has("uploadId")) return ON_UPLOAD[method];
  if (query.has("uploads")) return method === "GET" ? "uploads" : "begin";
  return query.has("restore") ? "restore" : query.has("list-type") ? "list" : method;
}

export class FaultyS3 implements AsyncDisposable {
  readonly objects = new Map<string, { bytes: Bytes; headers: Headers }>();
  readonly uploads = new Map<string, { key: string; at: Date; headers: Headers; parts: Bytes[] }>();
  readonly ops: string[] = [];
  readonly endpoint: string;
  /** The whole path is the key. */
  isVirtualHosted = false;
  /** Keys in one page of a listing. */
  pageKeys = 2;
  /** May change the call, or reply in place of `serve`. */
  fault: (call: Call, serve: () => Response) => Response | Promise<Response> | void = () => {};
  readonly #server: Deno.HttpServer<Deno.NetAddr>;

  constructor(tls?: Deno.TlsCertifiedKeyPem, address = { hostname: "127.0.0.1", port: 0 }) {
    this.#server = Deno.serve(
      { ...address, onListen() {}, ...tls },
      async (request) => {
        const { pathname, searchParams: query } = new URL(request.url);
        const op = opOf(request.method, query),
          key = pathname.split("/").slice(this.isVirtualHosted ? 1 : 2).join("/");
        const call = {
          op,
          key,
          query,
          headers: Object.fromEntries(request.headers),
          body: await request.bytes(),
        };
        this.ops.push(op);
        return this.fault(call, () => this.#serve(call)) ?? this.#serve(call);
      },
    );
    this.endpoint = `${tls ? "https" : "http"}://${address.hostname}:${this.#server.addr.port}`;
  }

  /** Ends the thawing of all that was asked for. */
  thaw(): void {
    for (const { headers } of this.objects.values()) {
      headers["x-amz-restore"] &&= 'ongoing-request="false"';
    }
  }

  #serve(call: Call): Response {
    const { op, key, query, headers, body } = call;
    const sums = [
      ["x-amz-content-sha256", "sha256", "hex"],
      ["content-md5", "md5", "base64"],
    ] as const;
    for (const [name, kind, form] of sums) {
      if (name in headers && headers[name] !== createHash(kind).update(body).digest(form)) {
        return refusal(400, "BadDigest");
      }
    }
    if (headers["if-none-match"] && this.objects.has(key)) {
      return refusal(412, "PreconditionFailed");
    }
    if (query.has("uploads") || query.has("uploadId")) return this.#multipart(call);
    if (op === "list" && key === "") return this.#list(query);
    if (op === "PUT") this.#put(key, body, headers);
    else if (op === "DELETE") this.objects.delete(key);
    else return this.#read(call);
    return new Response();
  }

  #put(key: string, bytes: Bytes, all: Headers): void {
    const kept = Object.entries(all).filter(([name]) => /^x-amz-(meta|storage|server)/.test(name));
    this.objects.set(key, { bytes, headers: Object.fromEntries(kept) });
  }

  #read({ op, key, headers: { range } }: Call): Response {
    if (!this.objects.has(key)) return refusal(404, "NoSuchKey");
    const { bytes, headers } = this.objects.get(key)!;
    if (op === "restore") {
      headers["x-amz-restore"] = 'ongoing-request="true"';
      return new Response(null, { status: 202 });
    }
    const isFrozen = headers["x-amz-storage-class"] === "GLACIER" &&
      !headers["x-amz-restore"]?.includes("false");
    if (op === "GET" && isFrozen) return refusal(403, "InvalidObjectState");
    if (range === undefined) return new Response(bytes, { headers });
    const [first, last = Infinity] = range.match(/\d+/g)!.map(Number),
      part = bytes.subarray(first, last + 1);
    if (part.length === 0) return refusal(416, "InvalidRange");
    const given = `bytes ${first}-${first + part.length - 1}/${bytes.length}`;
    return new Response(part, { status: 206, headers: { ...headers, "content-range": given } });
  }

  #list(query: URLSearchParams): Response {
    const prefix = query.get("prefix") ?? "",
      after = query.get("continuation-token") ?? query.get("start-after") ?? "";
    const keys = [...this.objects.keys()].filter((k) => k.startsWith(prefix) && k > after).sort();
    const page = keys.slice(0, this.pageKeys).map((Key) => {
      const { bytes, headers: { etag: ETag = "" } } = this.objects.get(Key)!;
      return tags({ Contents: tags({ Key, Size: bytes.length, ETag }) });
    }).join("");
    return result(
      page +
        tags({
          IsTruncated: keys.length > this.pageKeys,
          NextContinuationToken: keys[this.pageKeys - 1] ?? "",
        }),
    );
  }

  #multipart({ op, key, query, headers, body }: Call): Response {
    if (op === "uploads") {
      const all = [...this.uploads].filter(([, { key }]) => key.startsWith(query.get("prefix")!));
      return result(
        all.map(([UploadId, { key, at }]) =>
          tags({ Upload: tags({ UploadId, Key: key, Initiated: at.toISOString() }) })
        ).join(""),
      );
    }
    const UploadId = query.get("uploadId") ?? crypto.randomUUID();
    if (op === "begin") this.uploads.set(UploadId, { key, at: new Date(), headers, parts: [] });
    const upload = this.uploads.get(UploadId);
    if (upload === undefined) return refusal(404, "NoSuchUpload");
    if (op === "part") {
      upload.parts[Number(query.get("partNumber")) - 1] = body;
      return new Response(null, { headers: { etag: '"part"' } });
    }
    if (op === "complete") this.#put(key, Buffer.concat(upload.parts), upload.headers);
    if (op !== "begin") this.uploads.delete(UploadId);
    return result(tags({ UploadId, Key: key }));
  }

  [Symbol.asyncDispose](): Promise<void> {
    return this.#server.shutdown();
  }
}
