/**
 * Accepted sockets until their greeting is handed to a server that is up (cluster §12.3).
 *
 * Invariant: whoever has not greeted costs a bounded number of sockets for a bounded time, and
 * cannot keep a client out: a new socket takes the place of the oldest.
 */

import type { Stream, TimerId, Timers } from "../../fs/io/env.ts";
import { ServerSocket, type SocketEvents } from "./greeting_socket.ts";

/** A client greets as soon as it has connected, and comes again when it was sent away. */
export const GREETING_WAIT_MS = 10_000;
export const MAX_WAITING = 256;

interface Waiting {
  readonly timer: TimerId;
  /** Where it came before the server was up. */
  greeting: { id: number; payload: Uint8Array } | null;
}

export class Lobby implements SocketEvents {
  readonly #timers: Timers;
  /** The oldest first. */
  readonly #waiting = new Map<ServerSocket, Waiting>();
  #server: SocketEvents | null = null;

  constructor(timers: Timers) {
    this.#timers = timers;
  }

  accept(stream: Stream): void {
    if (this.#waiting.size === MAX_WAITING) {
      const [oldest] = this.#waiting.keys();
      oldest.fail("too many sockets without a greeting");
    }
    const socket = new ServerSocket(stream, this);
    const timer = this.#timers.setTimer(GREETING_WAIT_MS, () => socket.fail("no greeting"));
    this.#waiting.set(socket, { timer, greeting: null });
  }

  /** The server is up: it gets the greetings that have come, and all later ones. */
  open(server: SocketEvents): void {
    this.#server = server;
    for (const [socket, { greeting }] of this.#waiting) {
      if (greeting !== null) this.greeted(socket, greeting.id, greeting.payload);
    }
  }

  /** Sends away who still waits. */
  close(): void {
    for (const socket of this.#waiting.keys()) socket.fail("server stops");
  }

  greeted(socket: ServerSocket, id: number, payload: Uint8Array): void {
    if (this.#server === null) {
      this.#waiting.get(socket)!.greeting = { id, payload };
      return;
    }
    this.#leave(socket);
    this.#server.greeted(socket, id, payload);
  }

  closed(socket: ServerSocket, why: string): void {
    if (this.#waiting.has(socket)) this.#leave(socket);
    else this.#server?.closed(socket, why);
  }

  #leave(socket: ServerSocket): void {
    this.#timers.clearTimer(this.#waiting.get(socket)!.timer);
    this.#waiting.delete(socket);
  }
}
