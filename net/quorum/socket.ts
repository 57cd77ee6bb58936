/**
 * The UDP socket of a member's quorum service (service.ts). It encodes the messages that the
 * service sends, and keeps the record of traffic for the control file `quorum/status`.
 *
 * Invariant: nothing is sent once the socket or the gate is closed.
 */

import { QUORUM_MSG_VOTE, QuorumMessage } from "../../format/quorum.ts";
import type { Ipv4Addr, UdpSocket } from "../../fs/io/env.ts";
import { isAllowed } from "../access.ts";
import type { QuorumEnv } from "./env.ts";
import { QuorumTraffic } from "./status.ts";

export class QuorumSocket {
  readonly traffic = new QuorumTraffic();
  readonly #message = QuorumMessage.alloc();
  #socket: UdpSocket | null = null;

  constructor(private readonly env: QuorumEnv) {}

  /** Binds the slot's address. Datagrams from outside `allow_from` are dropped. Throws FsError. */
  bind(receive: (bytes: Uint8Array, from: Ipv4Addr) => void): void {
    const { reactor, slots, slot } = this.env;
    this.#socket = reactor.bindUdp(slots[slot]!, (bytes, from) => {
      if (isAllowed(this.env, from.addr)) receive(bytes, from);
    });
  }

  close(): void {
    this.#socket?.close();
    this.#socket = null;
  }

  /** Sends a message of canvass.ts or introduction.ts, which looks like a vote for term 0. */
  sendCanvass(what: number, to: number | "others"): void {
    this.send(QUORUM_MSG_VOTE, 0, to, what);
  }

  send(type: number, term: number, to: number | "others", version = 0): void {
    const { fsid, slot, slots, gate, reactor } = this.env, socket = this.#socket, m = this.#message;
    if (socket === null || !gate.open) return;
    m.fsid = fsid;
    m.version = version;
    m.term = term;
    m.type = type;
    m.from = slot;
    m.seal();
    slots.forEach((addr, nr) => {
      const wanted = to === "others" ? nr !== slot : nr === to;
      if (addr === null || !wanted) return;
      socket.send(m.bytes, addr);
      if (version === 0) this.traffic.sent(nr, term, type, reactor.now());
    });
  }

  /** Answers a program that is not a member, such as `scoutfs status`. */
  reply(bytes: Uint8Array, to: Ipv4Addr): void {
    if (this.#socket !== null && this.env.gate.open) this.#socket.send(bytes, to);
  }
}
