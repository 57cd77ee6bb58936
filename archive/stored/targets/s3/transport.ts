/**
 * Sends the SDK's HTTP requests. It normally uses the runtime's `fetch`, which supports a site's
 * own CA and honours the proxy variables. But `fetch` copies each body twice, so large bodies are
 * sent with node:http where possible. So is everything while one of a name's addresses is dead,
 * because `fetch` waits for that one for minutes before it tries the next.
 *
 * Invariants:
 * - Requests are addressed only to the configured endpoint, since no redirect is followed.
 * - Every wait for the server has a deadline, and ends when the server is found silent.
 * - The server's certificate is always verified.
 */

import { lookup } from "node:dns/promises";
import http from "node:http";
import https from "node:https";
import { connect, isIPv4 } from "node:net";
import { Readable } from "node:stream";
import type { Liveness } from "../../../base/liveness.ts";
import { slowestMs } from "../../../base/slowest.ts";
import { proxyVariableFor } from "./proxy.ts";

const LARGE_BYTES = 1 << 20;
/** A body is written in pieces of this size, because TLS makes an encrypted copy of each write. */
const WRITE_BYTES = 256 << 10;
/** An address that takes longer to accept a connection counts as dead. */
const CONNECT_MS = 1_000;
const DEFAULT_PORTS: Readonly<Record<string, number>> = { "http:": 80, "https:": 443 };

interface SignedRequest {
  readonly method: string;
  readonly path: string;
  readonly query: Readonly<Record<string, string>>;
  readonly headers: Readonly<Record<string, string>>;
  readonly body?: string | Uint8Array<ArrayBuffer>;
}

interface Outgoing extends Pick<SignedRequest, "method" | "headers"> {
  readonly body: NonNullable<SignedRequest["body"]> | null;
  readonly signal: AbortSignal;
}

interface HttpReply {
  readonly statusCode: number;
  readonly headers: Record<string, string>;
  readonly body: ReadableStream<Uint8Array> | null;
}

/** Extends the deadline of a request that a healthy server may take long to answer. */
export interface LongWait {
  readonly deadlineMs: number;
  /** How long the request goes on waiting while the server is silent, beyond its body's time. */
  readonly graceMs: number;
  /**
   * Whether the extension also applies to the body. A server may send headers at once, and the
   * result much later.
   */
  readonly coversBody: boolean;
}

/** The options of an SDK call, which the SDK passes on to `Transport.handle`. */
export interface WaitOptions {
  /** Set only for a probe, which is sent although the server is silent, and ends by this signal. */
  readonly abortSignal?: AbortSignal;
  readonly longWait?: LongWait;
  /** Ends a request that its caller has given up. */
  readonly giveUp?: AbortSignal;
}

const mentions = (e: unknown, word: string): boolean =>
  e instanceof Error && (e.message.includes(word) || mentions(e.cause, word));

/** With these statuses, a gateway reports that the server behind it has not answered. */
export const GATEWAY_STATUSES = [502, 504, 524];

const mayBeFromGateway = ({ statusCode, headers }: HttpReply): boolean =>
  GATEWAY_STATUSES.includes(statusCode) || statusCode === 503 && !("x-amz-request-id" in headers);

export class Transport {
  readonly #client: Deno.HttpClient;
  readonly #agent: http.Agent;
  /**
   * Which requests are sent with node:http rather than `fetch`. This changes after certificate
   * errors, because each of the two accepts some valid certificates that the other refuses.
   */
  #byAgent: "large" | "all" | "none";
  /** Null until the first request, and again after a request got no answer. */
  #hasDeadAddress: Promise<boolean> | null = null;

  constructor(
    private readonly endpoint: string,
    private readonly caCerts: string[],
    private readonly deadlineMs: number,
    private readonly liveness: Liveness,
  ) {
    this.#client = Deno.createHttpClient({ caCerts, http2: false });
    const tls = { rejectUnauthorized: true, ...caCerts.length > 0 && { ca: caCerts } };
    this.#agent = new (moduleFor(endpoint).Agent)({
      keepAlive: true,
      autoSelectFamily: true,
      ...tls,
    });
    this.#byAgent = proxyVariableFor(endpoint) === null ? "large" : "none";
  }

  async handle({ method, path, query, headers, body }: SignedRequest, options: WaitOptions = {}) {
    const ending = new AbortController(), { longWait, abortSignal, giveUp } = options;
    giveUp?.throwIfAborted();
    giveUp?.addEventListener("abort", () => ending.abort(giveUp.reason));
    let isFromServer = true;
    const inTime = <T>(wait: () => Promise<T>, long: LongWait | undefined, bytes = 0) =>
      abortSignal !== undefined ? wait() : this.liveness.call(wait, {
        deadlineMs: long?.deadlineMs ?? this.deadlineMs + slowestMs(bytes),
        graceMs: (long?.graceMs ?? 0) + slowestMs(bytes),
        abort: (reason) => ending.abort(reason),
        isFromServer: () => isFromServer,
      });
    const search = Object.entries(query).map((pair) => pair.map(encodeURIComponent).join("="));
    const send = () =>
      this.#send(`${this.endpoint}${path}${search.length > 0 ? "?" : ""}${search.join("&")}`, {
        method,
        headers: { ...headers, "accept-encoding": "identity" },
        body: body ?? null,
        signal: abortSignal ?? ending.signal,
      }).then((reply) => {
        isFromServer = !mayBeFromGateway(reply);
        return reply;
      }, (e) => {
        this.#forgetAddresses();
        throw e;
      });
    const reply = await inTime(send, longWait, body?.length);
    const reader = reply.body?.getReader(), forBody = longWait?.coversBody ? longWait : undefined;
    const stream = new ReadableStream<Uint8Array>(
      {
        pull: async (to) => {
          const chunk = reader && (await inTime(() => reader.read(), forBody)).value;
          if (chunk === undefined) to.close();
          else to.enqueue(chunk);
        },
        cancel: () => reader?.cancel(),
      },
      { highWaterMark: 0 },
    );
    return { response: { ...reply, sentStatus: reply.statusCode, body: stream } };
  }

  /** Makes later requests connect anew, since the idle connections may lead to a dead address. */
  #forgetAddresses(): void {
    this.#hasDeadAddress = null;
    for (const socket of Object.values(this.#agent.freeSockets).flat()) socket?.destroy();
  }

  async #prefersAgent({ body }: Outgoing): Promise<boolean> {
    if ((body?.length ?? 0) >= LARGE_BYTES) return true;
    return await (this.#hasDeadAddress ??= hasDeadAddress(this.endpoint));
  }

  async #send(url: string, outgoing: Outgoing): Promise<HttpReply> {
    if (this.#byAgent === "all") return sendBy(this.#agent, url, outgoing);
    if (this.#byAgent === "large" && await this.#prefersAgent(outgoing)) {
      try {
        return await sendBy(this.#agent, url, outgoing);
      } catch (e) {
        // After a certificate error, fall back on `fetch`, which trusts more authorities: those in
        // DENO_CERT, and the public ones even if `ca` is set.
        if (!mentions(e, "certificate")) throw e;
        this.#byAgent = "none";
      }
    }
    try {
      const reply = await fetch(url, { ...outgoing, redirect: "manual", client: this.#client });
      const { status: statusCode, headers, body } = reply;
      return { statusCode, headers: Object.fromEntries(headers), body };
    } catch (e) {
      // `fetch` refuses a server certificate that is marked CA:TRUE, even a trusted one, and
      // `openssl req -x509` marks certificates that way. node:https accepts such a certificate if
      // it is in `ca`, and still checks its name and dates.
      if (this.caCerts.length === 0 || !mentions(e, "CaUsedAsEndEntity")) throw e;
      this.#byAgent = "all";
      return sendBy(this.#agent, url, outgoing);
    }
  }

  destroy(): void {
    this.#client.close();
    this.#agent.destroy();
  }
}

const moduleFor = (url: string) => url.startsWith("https:") ? https : http;

/** Whether the endpoint's name has several addresses, and one of them lets a connection wait. */
async function hasDeadAddress(endpoint: string): Promise<boolean> {
  const { hostname, port, protocol } = new URL(endpoint);
  if (isIPv4(hostname)) return false;
  // If the name cannot be resolved, the request itself reports that.
  const found = await lookup(hostname, { all: true }).catch(() => []);
  // `fetch` tries one address of each family side by side.
  if (found.length === new Set(found.map(({ family }) => family)).size) return false;
  const hangs = ({ address }: { address: string }) =>
    new Promise<boolean>((resolve) => {
      const socket = connect({ host: address, port: Number(port || DEFAULT_PORTS[protocol]) });
      const end = (isHanging: boolean) => () => (socket.destroy(), resolve(isHanging));
      socket.setTimeout(CONNECT_MS, end(true)).on("connect", end(false)).on("error", end(false));
    });
  return (await Promise.all(found.map(hangs))).includes(true);
}

function* writesOf(body: Uint8Array): Iterable<Uint8Array> {
  for (let at = 0; at < body.length; at += WRITE_BYTES) yield body.subarray(at, at + WRITE_BYTES);
}

async function sendBy(agent: http.Agent, url: string, outgoing: Outgoing): Promise<HttpReply> {
  const { body, ...options } = outgoing;
  const reply = await new Promise<http.IncomingMessage>((resolve, reject) => {
    const request = moduleFor(url).request(url, { ...options, agent }, resolve).on("error", reject);
    // If a reused connection breaks, the runtime repeats the request by itself, but can lose a part
    // of it and then waits for the reply. Clearing this flag leaves the retry to connection.ts.
    request.reusedSocket = false;
    if (body instanceof Uint8Array) Readable.from(writesOf(body)).pipe(request);
    else request.end(body ?? undefined);
  });
  // Drain an empty body here. The SDK does not read it, and the connection cannot be reused until
  // it is read.
  const isEmpty = options.method === "HEAD" || reply.statusCode === 204 ||
    reply.headers["content-length"] === "0";
  if (isEmpty) reply.resume();
  const headers = Object.entries(reply.headers).map(([name, value]) => [name, `${value}`]);
  return {
    statusCode: reply.statusCode!,
    headers: Object.fromEntries(headers),
    body: isEmpty ? null : ReadableStream.from<Uint8Array>(reply),
  };
}
