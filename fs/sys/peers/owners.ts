/**
 * What the kernel knows of a peer: whether its address is this host's, and which user has its
 * socket. "This host" is our network namespace.
 *
 * Invariant: only a socket that a process has open has an owner. Of one that is closed, or not yet
 * accepted, the kernel says uid 0; it is told apart by its inode, which is 0 too.
 */

import type { Ipv4Addr } from "../../io/env.ts";
import { libc, sysError } from "../libc.ts";
import { AF_INET, IPPROTO_TCP, newSocket, SOCK_DGRAM } from "../sockets.ts";

const AF_NETLINK = 16;
const NETLINK_ROUTE = 0, NETLINK_SOCK_DIAG = 4;
const NLMSG_ERROR = 2, NLM_F_REQUEST = 1, NLMSG_BYTES = 16;
const RTM_GETROUTE = 26, RTA_DST = 1, RTN_LOCAL = 2;
const SOCK_DIAG_BY_FAMILY = 20;

/** Questions to the kernel, which it answers within the call that asks. */
class Netlink {
  readonly #fd: number;
  readonly #answer = new Uint8Array(8192);

  /** Throws FsError. */
  constructor(protocol: number) {
    this.#fd = newSocket(SOCK_DGRAM, AF_NETLINK, protocol);
  }

  /** The body of the answer, until the next question; null where the answer is an error. */
  ask(type: number, bytes: number, fill: (body: DataView) => void): DataView | null {
    const question = new Uint8Array(NLMSG_BYTES + bytes), head = new DataView(question.buffer);
    head.setUint32(0, question.length, true);
    head.setUint16(4, type, true);
    head.setUint16(6, NLM_F_REQUEST, true);
    fill(new DataView(question.buffer, NLMSG_BYTES));
    const answer = this.#answer;
    if (libc.send(this.#fd, question, question.length, 0) < 0) throw sysError("netlink");
    if (libc.recv(this.#fd, answer, answer.length, 0) < 0) throw sysError("netlink");
    const failed = new DataView(answer.buffer).getUint16(4, true) === NLMSG_ERROR;
    return failed ? null : new DataView(answer.buffer, NLMSG_BYTES);
  }
}

/** Lives as long as its thread. */
export class SocketOwners {
  readonly #routes = new Netlink(NETLINK_ROUTE);
  readonly #diag = openDiag();
  /** Without the module tcp_diag the kernel answers as if there were no such socket. */
  #diagWorks = false;

  /** By the route to it: that covers every interface, secondary addresses and local networks. */
  isOwnAddress(addr: number): boolean {
    if (addr >>> 24 === 127) return true;
    const route = this.#routes.ask(RTM_GETROUTE, 20, (rtmsg) => {
      rtmsg.setUint8(0, AF_INET);
      rtmsg.setUint8(1, 32);
      rtmsg.setUint16(12, 8, true);
      rtmsg.setUint16(14, RTA_DST, true);
      rtmsg.setUint32(16, addr);
    });
    return route?.getUint8(7) === RTN_LOCAL;
  }

  /** The user of the TCP socket at `at` that is connected to `to`; null: nobody has one open. */
  ofStream(at: Ipv4Addr, to: Ipv4Addr): number | null {
    const found = this.#diag?.ask(SOCK_DIAG_BY_FAMILY, 56, (request) => {
      request.setUint8(0, AF_INET);
      request.setUint8(1, IPPROTO_TCP);
      request.setInt32(4, -1); // in any state
      request.setUint16(8, at.port);
      request.setUint16(10, to.port);
      request.setUint32(12, at.addr);
      request.setUint32(28, to.addr);
      request.setBigInt64(48, -1n); // no cookie
    }) ?? null;
    if (found === null) return this.#diagWorks ? null : listedOwner("tcp", at, to);
    this.#diagWorks = true;
    // Where there is no such connection the kernel gives a listener at `at`, which has no peer.
    const isOpen = found.getUint16(6) === to.port && found.getUint32(68, true) !== 0;
    return isOpen ? found.getUint32(64, true) : null;
  }

  /** The user of the UDP socket that is bound to just this address; null: there is none. */
  ofDatagrams(at: Ipv4Addr): number | null {
    return listedOwner("udp", at, { addr: 0, port: 0 });
  }
}

/** Null in a kernel without sock_diag. */
function openDiag(): Netlink | null {
  try {
    return new Netlink(NETLINK_SOCK_DIAG);
  } catch {
    return null;
  }
}

/** By the table in /proc, which takes time with the number of sockets. */
export function listedOwner(table: "tcp" | "udp", at: Ipv4Addr, to: Ipv4Addr): number | null {
  const text = Deno.readTextFileSync(`/proc/thread-self/net/${table}`);
  const start = text.indexOf(`: ${listed(at)} ${listed(to)} `);
  if (start < 0) return null;
  const [uid, , inode] = text.slice(start, text.indexOf("\n", start)).split(/ +/).slice(7);
  return inode === "0" ? null : Number(uid);
}

function listed({ addr, port }: Ipv4Addr): string {
  const hex = (n: number, digits: number) => n.toString(16).toUpperCase().padStart(digits, "0");
  return `${[0, 8, 16, 24].map((shift) => hex(addr >>> shift & 255, 2)).join("")}:${hex(port, 4)}`;
}
