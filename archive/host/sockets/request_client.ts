/**
 * The client through which an ordinary user reaches stage requests, by way of the host's agent
 * (request_server.ts). Each call uses its own connection. The client sends a `SocketCall`, and
 * receives one line for each `Answer`. For `submit` and `cancelSome`, the client sends its paths
 * when the agent asks for them, as lines that each hold an array. An empty array ends the paths.
 */

import type { Socket } from "node:net";
import type {
  AskedPath,
  RequestedFile,
  Requests,
  RequestStatus,
  SubmitOptions,
} from "../../service/requests/api.ts";
import { ECONNREFUSED, ECONNRESET, ENOTCONN } from "../../../format/errno.ts";
import { isDead } from "../../../fs/fuse/mount.ts";
import { FsError } from "../../../fs/io/errors.ts";
import { mountAt } from "../../../fs/sys/mount_table.ts";
import { lookUpInMount, rechecked } from "../client/recheck.ts";
import {
  answersTo,
  type CallFailure,
  connection,
  sendLine,
  socketNamesOf,
} from "./socket_client.ts";

export type SocketCall =
  | { readonly call: "submit"; readonly options: SubmitOptions }
  | { readonly call: "list" }
  | { readonly call: "status" | "files" | "forget" | "cancel" | "cancelSome"; readonly id: string };

/**
 * One line from the agent. `go` asks the client to send its paths. The last line either has
 * `isLast` or is a failure.
 */
export type Answer =
  | { readonly go: true }
  | { readonly items: readonly unknown[]; readonly isLast?: true }
  | CallFailure;

/** A line of paths ends once it has this many characters. */
const LINE_CHARS = 100_000;
/**
 * The client gives up on a mount that has been dead for this long. Such a mount may stay dead for
 * ever: a container, for example, does not see the mount that replaces it.
 */
const DEAD_MS = 600_000;

type EncodedPaths = readonly unknown[];

async function sendPaths(socket: Socket, paths: EncodedPaths): Promise<void> {
  let texts: string[] = [], chars = 0;
  for (const path of paths) {
    if (!socket.writable) return;
    chars += texts[texts.push(JSON.stringify(path)) - 1].length;
    if (chars < LINE_CHARS) continue;
    await sendLine(socket, `[${texts.join()}]`);
    [texts, chars] = [[], 0];
  }
  if (texts.length > 0) await sendLine(socket, `[${texts.join()}]`);
  await sendLine(socket, "[]");
}

/**
 * The methods throw ECONNREFUSED if no agent is running, in which case nothing was done. They throw
 * ECONNRESET if the agent ended during the call. The volume is identified by its mount point, since
 * a new mount can have another device number.
 */
export class AgentRequests implements Requests {
  #deadSince: number | null = null;

  constructor(
    private readonly mountPoint: string,
    private readonly now = () => performance.now(),
  ) {}

  async submit(paths: Iterable<AskedPath> | AsyncIterable<AskedPath>, options: SubmitOptions = {}) {
    // Collect the paths before connecting, because the agent limits the time for sending them.
    const all = await Array.fromAsync(paths);
    return (await this.#all<RequestStatus>({ call: "submit", options }, all))[0];
  }

  async status(id: string): Promise<RequestStatus> {
    return (await this.#all<RequestStatus>({ call: "status", id }))[0];
  }

  list(): Promise<RequestStatus[]> {
    return this.#all({ call: "list" });
  }

  files(id: string): AsyncIterable<RequestedFile> {
    const files = this.#items<RequestedFile>({ call: "files", id });
    return rechecked(files, (paths) => lookUpInMount(this.mountPoint, paths));
  }

  async cancel(id: string, paths?: readonly string[]): Promise<void> {
    await this.#all({ call: paths ? "cancelSome" : "cancel", id }, paths);
  }

  async forget(id: string): Promise<void> {
    await this.#all({ call: "forget", id });
  }

  #all<T>(call: SocketCall, paths?: EncodedPaths): Promise<T[]> {
    return Array.fromAsync(this.#items<T>(call, paths));
  }

  async #connect(): Promise<Socket> {
    const { mountPoint } = this, mount = mountAt(mountPoint);
    const socket = mount && await connection(socketNamesOf(mount).requests);
    this.#deadSince = mount && !socket && await isDead(mount)
      ? this.#deadSince ?? this.now()
      : null;
    if (socket) return socket;
    throw this.#deadSince !== null && this.now() - this.#deadSince > DEAD_MS
      ? new FsError(ENOTCONN, `the mount at ${mountPoint} has died, and was not replaced`)
      : new FsError(ECONNREFUSED, `no archive agent on this host serves ${mountPoint}`);
  }

  async *#items<T>(call: SocketCall, paths: EncodedPaths = []): AsyncIterable<T> {
    let socket: Socket;
    const open = async () => socket = await this.#connect();
    for await (const answer of answersTo<Exclude<Answer, CallFailure>>(open, call, ECONNRESET)) {
      // Do not await the sending, because the agent's refusal can arrive at any time and must be
      // read.
      if ("go" in answer) sendPaths(socket!, paths).catch((e) => socket.destroy(e));
      else {
        yield* answer.items as T[];
        if (answer.isLast) return;
      }
    }
  }
}
