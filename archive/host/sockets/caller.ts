/**
 * The agent's end of one connection from a user (socket_server.ts). It sends and receives the lines
 * of that connection, and closes it if the user is too slow.
 */

import type { Socket } from "node:net";
import * as v from "valibot";
import { EINVAL } from "../../../format/errno.ts";
import { FsError } from "../../../fs/io/errors.ts";
import type { Viewer } from "../../service/query/access.ts";
import { linesOf, sendLine } from "./socket_client.ts";

const MOST_LINE_CHARS = 1 << 20;
/**
 * The timeout for a slow client. It limits the total time in which the client must send its call.
 * It also limits the time in which the client must read each line that `send` sends.
 */
const PATIENCE_MS = 60_000;

const notUnderstood = (): FsError =>
  new FsError(EINVAL, "the agent does not understand the call: is it of another version?");

/** Validates what a user has sent. Throws EINVAL. */
export function understood<T extends v.GenericSchema>(schema: T, sent: unknown): v.InferOutput<T> {
  const result = v.safeParse(schema, sent);
  if (!result.success) throw notUnderstood();
  return result.output;
}

export class Caller {
  /** Aborts when the connection has closed. */
  readonly left: AbortSignal;
  readonly #lines: AsyncIterator<string>;
  #leftMs = PATIENCE_MS;

  constructor(readonly socket: Socket, readonly viewer: Viewer) {
    const left = new AbortController();
    socket.on("close", () => left.abort());
    this.left = left.signal;
    this.#lines = linesOf(socket, MOST_LINE_CHARS)[Symbol.asyncIterator]();
  }

  async send(answer: object): Promise<void> {
    await this.#patiently(sendLine(this.socket, JSON.stringify(answer)));
  }

  /** Returns the JSON of the next line. Throws EINVAL if there is none. */
  async receive(): Promise<unknown> {
    try {
      const began = performance.now();
      const line = await this.#patiently(this.#lines.next(), this.#leftMs);
      this.#leftMs = Math.max(0, this.#leftMs - (performance.now() - began));
      return JSON.parse(line.value);
    } catch {
      throw notUnderstood();
    }
  }

  /** Discards all further input, and resolves when the user has disconnected. */
  async untilGone(): Promise<void> {
    try {
      while (!(await this.#lines.next()).done);
    } catch {
      // A broken connection has ended too.
    }
  }

  /**
   * Ends our side, and waits for the user to end hers. If the socket were closed with unread input,
   * the user could lose the last answer.
   */
  async finish(): Promise<void> {
    this.socket.end();
    await this.#patiently(this.untilGone());
  }

  async #patiently<T>(work: Promise<T>, ms = PATIENCE_MS): Promise<T> {
    const timer = setTimeout(() => this.socket.destroy(), ms);
    return await work.finally(() => clearTimeout(timer));
  }
}
