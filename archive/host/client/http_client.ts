/**
 * The client behind `--server URL`. It makes stage requests and reads the state of files through
 * `archive serve`, so the host needs no mount.
 *
 * Invariant: the token is sent only to that server, over TLS unless the server is on loopback. The
 * token never appears in a message.
 */

import { existsSync } from "node:fs";
import { type IncomingMessage, request as plainRequest } from "node:http";
import { request as tlsRequest } from "node:https";
import { rootCertificates } from "node:tls";
import type { Counterpart, NoCounterpart } from "../../service/query/counterparts.ts";
import type {
  AskedPath,
  RequestedFile,
  Requests,
  RequestStatus,
  SubmitOptions,
} from "../../service/requests/api.ts";
import {
  type HttpProblem,
  MOST_BODY_BYTES,
  MOST_PATHS,
  OWN,
  type PathFailure,
  type ShownFile,
  WLCG,
} from "../../service/serve/protocol.ts";
import { errnoOfCall, reasonOfCall } from "../../stored/targets/disk_file.ts";
import { E2BIG, EAGAIN, ECONNRESET, EINVAL, EIO } from "../../../format/errno.ts";
import { FsError } from "../../../fs/io/errors.ts";
import { pause } from "../../../fs/sys/pause.ts";
import { readSmallFile } from "../../../fs/sys/small_file.ts";
import type { ArchiveConnection } from "./connection.ts";
import { rechecked, type RecheckedFile } from "./recheck.ts";

const RETRY_MS = 1000, BUSY_TRIES = 60;
/**
 * How long the server may stay silent, by method. A POST may take long because the server answers a
 * request for a large tree only after it has listed the whole tree.
 */
const SILENCE_MS = { GET: 60_000, POST: 3_600_000, DELETE: 600_000 };
const HOSTS_CERTIFICATES = [
  "/etc/ssl/certs/ca-certificates.crt",
  "/etc/pki/tls/certs/ca-bundle.crt",
];

type Method = keyof typeof SILENCE_MS;

function textOf(what: string, path: string): string {
  try {
    return new TextDecoder().decode(readSmallFile(path));
  } catch (e) {
    throw new FsError(errnoOfCall(e), `${what}: ${path}: ${reasonOfCall(e)}`);
  }
}

/** Reads the token from the same environment variables that the WLCG's clients use. */
function bearerToken(): string {
  const file = Deno.env.get("BEARER_TOKEN_FILE");
  const token = (Deno.env.get("BEARER_TOKEN") || file && textOf("BEARER_TOKEN_FILE", file))?.trim();
  if (token && /^[!-~]+$/.test(token)) return token;
  throw new FsError(
    EINVAL,
    "--server needs a token in BEARER_TOKEN, or its file in BEARER_TOKEN_FILE",
  );
}

function certificates(): string | string[] {
  const file = Deno.env.get("SSL_CERT_FILE") || HOSTS_CERTIFICATES.find(existsSync);
  return file === undefined ? [...rootCertificates] : textOf("SSL_CERT_FILE", file);
}

export class RemoteArchive implements Requests {
  readonly #url: URL;
  readonly #token: string;
  readonly #ca: string | string[] | null;
  #hasAnswered = false;

  constructor(server: URL) {
    this.#url = server;
    this.#token = bearerToken();
    this.#ca = this.#url.protocol === "https:" ? certificates() : null;
  }

  async submit(
    asked: Iterable<AskedPath> | AsyncIterable<AskedPath>,
    options: SubmitOptions = {},
  ): Promise<RequestStatus> {
    const paths: AskedPath[] = [];
    for await (const one of asked) if (paths.push(one) > MOST_PATHS) throw tooMuch();
    if (paths.length === 0) throw new FsError(EINVAL, "no path is left to ask for");
    return await this.#value("POST", `${OWN}/requests`, { paths, ...options });
  }

  status(id: string): Promise<RequestStatus> {
    return this.#value("GET", `${OWN}/requests/${segmentOf(id)}`);
  }

  list(): Promise<RequestStatus[]> {
    return Array.fromAsync(this.#items<RequestStatus>("GET", `${OWN}/requests`));
  }

  files(id: string): AsyncIterable<RequestedFile> {
    const files = this.#items<RequestedFile>("GET", `${OWN}/requests/${segmentOf(id)}/files`);
    return rechecked(files, (paths) => this.#lookUp(paths));
  }

  async *#lookUp(paths: readonly string[]): AsyncIterable<RecheckedFile> {
    for await (const file of this.states(paths)) {
      if ("ino" in file) yield { ino: file.ino, isOnline: file.data === "online" };
    }
  }

  async cancel(id: string, paths?: readonly string[]): Promise<void> {
    const path = `${paths ? `${WLCG}/stage` : `${OWN}/requests`}/${segmentOf(id)}/cancel`;
    await this.#text("POST", path, { paths });
  }

  async forget(id: string): Promise<void> {
    await this.#text("DELETE", `${WLCG}/stage/${segmentOf(id)}`);
  }

  /** Yields the state of each file that is among `paths` or below them. */
  states(paths: readonly string[]): AsyncIterable<ShownFile | PathFailure> {
    return this.#items("POST", `${OWN}/status`, {
      paths: paths.map((path) => askedOf(path, false)),
    });
  }

  counterparts(top: string, names: readonly string[]): Promise<(Counterpart | NoCounterpart)[]> {
    const question = { kind: "counterparts", path: askedOf(top, false).path, names };
    return Array.fromAsync(this.#items("POST", `${OWN}/counterparts`, question));
  }

  async #value<T>(method: Method, path: string, body?: object): Promise<T> {
    return this.#parsed(await this.#text(method, path, body));
  }

  async #text(method: Method, path: string, body?: object): Promise<string> {
    return (await Array.fromAsync(this.#lines(await this.#send(method, path, body)))).join("\n");
  }

  /** Yields the elements of the JSON array in the response, which has one element on each line. */
  async *#items<T>(method: Method, path: string, body?: object): AsyncIterable<T> {
    const response = await this.#send(method, path, body);
    let last = "";
    for await (last of this.#lines(response)) {
      if (last !== "[" && last !== "]") yield this.#parsed(last.replace(/,$/, ""));
    }
    if (last !== "]") throw this.#outage("its answer has broken off");
  }

  async *#lines(response: IncomingMessage): AsyncIterable<string> {
    let rest = "";
    try {
      for await (const text of response.setEncoding("utf8")) {
        const lines = (rest + text).split("\n");
        rest = lines.pop()!;
        yield* lines;
      }
    } catch {
      throw this.#outage("its answer has broken off");
    }
    if (rest !== "") yield rest;
  }

  #parsed<T>(text: string): T {
    try {
      return JSON.parse(text);
    } catch {
      throw new FsError(
        EIO,
        `${this.#url.origin} does not answer as \`scoutfs archive serve\` does`,
      );
    }
  }

  /**
   * Sends a call, and retries for about a minute while the server is busy. A busy server has done
   * nothing, so any call is safe to repeat.
   */
  async #send(method: Method, path: string, body?: object): Promise<IncomingMessage> {
    for (let tries = 1;; tries++) {
      try {
        return await this.#sendOnce(method, path, body);
      } catch (e) {
        if (!(e instanceof FsError) || e.errno !== EAGAIN || tries === BUSY_TRIES) throw e;
      }
      await pause(RETRY_MS);
    }
  }

  async #sendOnce(method: Method, path: string, body?: object): Promise<IncomingMessage> {
    const bytes = new TextEncoder().encode(body && JSON.stringify(body));
    if (bytes.length > MOST_BODY_BYTES) throw tooMuch();
    const headers = {
      authorization: `Bearer ${this.#token}`,
      ...body && { "content-type": "application/json", "content-length": bytes.length },
    };
    const url = new URL(path, this.#url), options = { method, headers, agent: false };
    const response = await new Promise<IncomingMessage>((resolve, reject) => {
      const sent = this.#ca === null
        ? plainRequest(url, options, resolve)
        : tlsRequest(url, { ...options, ca: this.#ca, rejectUnauthorized: true }, resolve);
      sent.on("error", (e) => reject(this.#outage(e.message)));
      sent.setTimeout(SILENCE_MS[method], () => sent.destroy(new Error("it is silent"))).end(bytes);
    });
    const status = response.statusCode!;
    if (status >= 300) throw await this.#refusal(status, response);
    this.#hasAnswered = true;
    return response;
  }

  async #refusal(status: number, response: IncomingMessage): Promise<FsError> {
    const text = (await Array.fromAsync(this.#lines(response))).join("\n");
    const { errno = EIO, detail = `the server answers ${status} ${response.statusMessage}` }:
      Partial<HttpProblem> = response.headers["content-type"] === "application/problem+json"
        ? this.#parsed(text)
        : {};
    return status >= 502 && status <= 504 ? this.#outage(detail) : new FsError(errno, detail);
  }

  /**
   * Returns the error for an unreachable server. If the server has answered before, the address is
   * right, so the errno is ECONNRESET, after which a waiting command keeps trying.
   */
  #outage(why: string): FsError {
    return new FsError(this.#hasAnswered ? ECONNRESET : EIO, `${this.#url.origin}: ${why}`);
  }
}

function askedOf(path: string, isListed: boolean): AskedPath {
  // Refuse the empty path, so that an unset variable in a script does not select everything.
  if (path === "") throw new FsError(EINVAL, "'' is no path; the volume's root is /");
  return { path, isListed };
}

export const connectTo = (server: URL): ArchiveConnection => (
  { requests: new RemoteArchive(server), asked: askedOf, async [Symbol.asyncDispose]() {} }
);

/** Replaces a malformed id, since dots or slashes in it would change the path of the URL. */
const segmentOf = (id: string): string => /^\w+$/.test(id) ? id : "-";

const tooMuch = (): FsError =>
  new FsError(
    E2BIG,
    `with --server a call can have ${MOST_PATHS} paths and ${
      MOST_BODY_BYTES >> 20
    } MiB: name directories, or split the list`,
  );
