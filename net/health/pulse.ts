/**
 * The sign of life of a mount whose filesystem does not answer (cluster §32.10). The filesystem's thread
 * can be held in a call to a silent device, and that must not get its host fenced. So a thread that
 * uses no device sends the server a pulse, over a connection of its own.
 *
 * Invariant: a pulse goes only to a server that has sent this mount HEALTH.
 */

import { ECONNREFUSED } from "../../format/errno.ts";
import { viewOf } from "../../format/raw.ts";
import { CMD_GREETING } from "../../format/wire.ts";
import { type Ipv4Addr, type Reactor, waitAtMost } from "../../fs/io/env.ts";
import { FsError } from "../../fs/io/errors.ts";
import { encodeFrame } from "../frame.ts";

/** How often `isDue` is to be asked. */
export const PULSE_MS = 5_000;
const PULSE_BYTES = 8;

/** The mount whose pulse this greeting is; null for any other greeting. */
export const ridOfPulse = (greeting: Uint8Array): bigint | null =>
  greeting.length === PULSE_BYTES ? viewOf(greeting).getBigUint64(0, true) : null;

export class Pulse {
  #server: { readonly addr: Ipv4Addr; readonly term: number } | null = null;
  #hasAnswered = false;

  constructor(private readonly rid: bigint) {}

  /** The filesystem has answered this server's HEALTH. */
  answered(addr: Ipv4Addr, term: number): void {
    this.#server = { addr, term };
    this.#hasAnswered = true;
  }

  /** The filesystem is connected to the server of this term. */
  linked(term: number): void {
    if (term > (this.#server?.term ?? 0)) this.#server = null;
  }

  /** Whether the filesystem has answered nothing since the last call. */
  isDue(): boolean {
    const isDue = this.#server !== null && !this.#hasAnswered;
    this.#hasAnswered = false;
    return isDue;
  }

  async send(network: Reactor): Promise<void> {
    const server = this.#server, payload = new Uint8Array(PULSE_BYTES);
    if (server === null) return;
    viewOf(payload).setBigUint64(0, this.rid, true);
    try {
      const stream = await network.connectTcp(server.addr, PULSE_MS, { keepaliveMs: PULSE_MS });
      const taken = new Promise<void>((resolve) => stream.onClose = () => resolve());
      stream.send(encodeFrame(1, 1, CMD_GREETING, false, 0, payload));
      await waitAtMost(network, PULSE_MS, taken);
      stream.close();
    } catch (e) {
      if (!(e instanceof FsError)) throw e;
      // That server has ended, and the next one at its address may be of another kind.
      if (e.errno === ECONNREFUSED && this.#server === server) this.#server = null;
    }
  }
}
