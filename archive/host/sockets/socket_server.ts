/**
 * The agent's socket, to which every user of the host can connect. Each connection carries one call:
 * a question (question_server.ts), or a call about stage requests (request_server.ts).
 *
 * Invariants:
 * - The caller's identity comes from the kernel.
 * - A call that cannot start yet waits in a queue.
 * - Whatever a user sends, and however slowly, the server uses bounded memory and still serves the
 *   other users. A failed call never ends the agent.
 */

import { createServer, type Socket } from "node:net";
import { basename, dirname } from "node:path";
import { existsSync, rmSync } from "node:fs";
import { EBUSY } from "../../../format/errno.ts";
import { FsError } from "../../../fs/io/errors.ts";
import { isExiting } from "../../../fs/sys/exiting.ts";
import { peerOf, peerPidOf } from "../../../fs/sys/peer.ts";
import { KeyedSlots } from "../../base/keyed_slots.ts";
import { Caller } from "./caller.ts";
import { type CallFailure, connection, sendLine, type SocketNames } from "./socket_client.ts";

/**
 * The interval between attempts to listen. Another agent on this mount may own the socket, and this
 * agent takes the socket over once that agent has ended.
 */
const RETRY_MS = 10_000;
/** The server reads so many calls of one user at once. Her other calls take no memory yet. */
const READ_PER_USER = 32;
/** A question of at most this size waits in its own queue, and holds up none of her other calls. */
const SMALL_CHARS = 8192;
/** A user's further connections are turned away, because each takes one of our descriptors. */
const OPEN_PER_USER = 1024;
const BUSY: CallFailure = { errno: EBUSY, failure: "the agent is busy" };

/** Answers one call, whose first line is `sent`. An FsError that it throws is sent to the user. */
export type Answerer = (caller: Caller, sent: unknown) => Promise<void>;

export interface Services {
  readonly questions: Answerer;
  readonly requests: Answerer;
  readonly warn: (error: Error) => void;
}

/**
 * The runtime has no call that asks the kernel who is connected, and its type declarations lack the
 * socket's descriptor.
 */
const fdOf = (socket: Socket): number =>
  (socket as unknown as { _handle: { fd: number } })._handle.fd;

/** Whether an agent serves the socket. One that was killed keeps it while a target hangs. */
async function isServed(path: string): Promise<boolean> {
  const socket = await connection(path);
  if (socket === null) return false;
  const pid = peerPidOf(fdOf(socket));
  socket.destroy();
  return !isExiting(pid);
}

const isQuestion = (sent: unknown): boolean => sent instanceof Object && "kind" in sent;

export class SocketServer implements AsyncDisposable {
  readonly #server = createServer((socket) => this.#accept(socket));
  readonly #calls = new Map<Socket, Promise<void>>();
  readonly #slots = new KeyedSlots<number>(READ_PER_USER);
  readonly #timer: ReturnType<typeof setInterval>;
  /** Counts each user's connections. */
  readonly #open = new KeyedSlots<number>(OPEN_PER_USER);
  #isEnded = false;
  /** Resolves when the first attempt to listen has succeeded or failed. */
  readonly opened: Promise<void>;

  constructor(
    private readonly names: SocketNames,
    private readonly services: Services,
    retryMs = RETRY_MS,
  ) {
    this.#timer = setInterval(() => this.#listen().catch(this.#warn), retryMs);
    this.#server.on("error", this.#warn);
    this.opened = this.#listen().catch(this.#warn);
  }

  async #listen(): Promise<void> {
    const { requests: path, questions: link } = this.names;
    // Listen again if the socket or its link is gone, as after a cleaning of the runtime directory.
    if (this.#server.listening && !existsSync(link)) this.#server.close();
    if (this.#server.listening) return;
    if (await isServed(path) || this.#isEnded || this.#server.listening) return;
    Deno.mkdirSync(dirname(path), { recursive: true });
    Deno.chmodSync(dirname(path), 0o755);
    for (const old of [path, link]) rmSync(old, { force: true });
    Deno.symlinkSync(basename(path), link);
    this.#server.listen({ path, readableAll: true, writableAll: true });
  }

  readonly #warn = (error: Error): void => {
    if (!this.#isEnded) this.services.warn(error);
  };

  #accept(socket: Socket): void {
    socket.on("error", () => socket.destroy());
    try {
      const caller = new Caller(socket, peerOf(fdOf(socket))), { uid } = caller.viewer;
      const answered = this.#open.callsOf(uid) < OPEN_PER_USER
        ? this.#open.run(uid, undefined, () => this.#answerInTurn(caller))
        : sendLine(socket, JSON.stringify(BUSY));
      const done = answered.catch((e) => e === caller.left.reason || this.#warn(e)).then(() => {
        this.#calls.delete(socket);
        socket.destroy();
      });
      this.#calls.set(socket, done);
    } catch (e) {
      this.#warn(e as Error);
      socket.destroy();
    }
  }

  async #answerInTurn(caller: Caller): Promise<void> {
    let answered: Promise<void> | undefined;
    await this.#slots.run(caller.viewer.uid, caller.left, () => {
      const turn = Promise.withResolvers<void>();
      answered = this.#answer(caller, turn.resolve).finally(turn.resolve);
      return Promise.race([turn.promise, answered]);
    });
    await answered;
  }

  async #answer(caller: Caller, endTurn: () => void): Promise<void> {
    try {
      const sent = await caller.receive();
      if (isQuestion(sent) && JSON.stringify(sent).length <= SMALL_CHARS) endTurn();
      await this.services[isQuestion(sent) ? "questions" : "requests"](caller, sent);
    } catch (thrown) {
      let e = thrown;
      while (e instanceof SuppressedError) e = e.suppressed;
      if (caller.left.aborted || this.#isEnded) return;
      if (!(e instanceof FsError)) throw e;
      await caller.send({ errno: e.errno, failure: e.message } satisfies CallFailure);
    }
    await caller.finish();
  }

  async [Symbol.asyncDispose](): Promise<void> {
    this.#isEnded = true;
    clearInterval(this.#timer);
    if (this.#server.listening) {
      rmSync(this.names.questions, { force: true });
      this.#server.close();
    }
    for (const socket of this.#calls.keys()) socket.destroy();
    await Promise.all(this.#calls.values());
  }
}
