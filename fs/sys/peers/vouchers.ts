/**
 * Lets the mounts on one host prove to each other which user sent a datagram, for own_users.ts. The
 * source address of a UDP datagram proves nothing, because any user can set it to another address
 * of the host (IP_PKTINFO).
 *
 * Each UDP socket therefore has a companion Unix socket, whose abstract name is derived from the
 * UDP address. A sender first sends a copy of its datagram, the *voucher*, to the receiver's Unix
 * socket. The kernel reports which user sent the voucher, even after the sender has exited.
 * Abstract names, like IP addresses, belong to a network namespace.
 */

import { Buffer } from "node:buffer";
import { EAGAIN, ECONNREFUSED } from "../../../format/errno.ts";
import type { Ipv4Addr } from "../../io/env.ts";
import { addressOf, closeFd, errno, Iovecs, libc, POLLIN, sysError } from "../libc.ts";
import type { FdHandle, SystemReactor } from "../reactor.ts";
import { formatAddr, newSocket, setOption, SOCK_DGRAM, SOL_SOCKET } from "../sockets.ts";

const { symbols: { recvmsg } } = Deno.dlopen("libc.so.6", {
  recvmsg: { parameters: ["i32", "buffer", "i32"], result: "i32" },
});

const AF_UNIX = 1;
const SO_PASSCRED = 16;
const SCM_CREDENTIALS = 2;
/**
 * The size of the buffer for ancillary data. It has room only for the credentials, so that the
 * kernel drops any descriptors that are sent with a voucher.
 */
const CONTROL_BYTES = 32;
const MAX_BYTES = 2048;
/**
 * The most vouchers that one call reads, and the most that are kept until their datagrams arrive.
 */
const MAX_KEPT = 1024;

const nameOf = (at: Ipv4Addr): Uint8Array<ArrayBuffer> =>
  new TextEncoder().encode(`${String.fromCharCode(AF_UNIX)}\0\0scoutfs/${formatAddr(at)}`);

const voucherFor = (bytes: Uint8Array, from: Ipv4Addr): Buffer<ArrayBuffer> =>
  Buffer.concat([Buffer.from(`${formatAddr(from)} `), bytes]);

/**
 * Whether the UDP socket at this address of our host has a companion Unix socket, which means that
 * its owner sends vouchers.
 */
export function vouches(at: Ipv4Addr): boolean {
  const fd = newSocket(SOCK_DGRAM, AF_UNIX), name = nameOf(at);
  const isThere = libc.connect(fd, name, name.length) === 0 || errno() !== ECONNREFUSED;
  closeFd(fd);
  return isThere;
}

/**
 * Sends a voucher. Returns false if the receiver's queue is full. That queue may hold only ten
 * (`net.unix.max_dgram_qlen`), so a pause of a second fills it with the vouchers for heartbeats.
 *
 * Each voucher uses a new socket, because unread vouchers count against the sender's buffer: with a
 * shared socket, one stopped receiver could fill that buffer and cut off all other receivers.
 */
export function vouch(bytes: Uint8Array, from: Ipv4Addr, to: Ipv4Addr): boolean {
  const fd = newSocket(SOCK_DGRAM, AF_UNIX), name = nameOf(to), voucher = voucherFor(bytes, from);
  const isFull = libc.sendto(fd, voucher, voucher.length, 0, name, name.length) < 0 &&
    errno() === EAGAIN;
  closeFd(fd);
  return !isFull;
}

/** Receives and keeps the vouchers for the datagrams that are sent to one UDP socket. */
export class Vouchers {
  readonly #fd = newSocket(SOCK_DGRAM, AF_UNIX);
  readonly #handle: FdHandle;
  readonly #trusts: (uid: number) => boolean;
  readonly #data = Buffer.alloc(MAX_BYTES);
  readonly #control = new Uint32Array(CONTROL_BYTES / 4);
  readonly #iovecs = new Iovecs(1);
  /** The vouchers from trusted users whose datagrams have not arrived yet, oldest first. */
  readonly #kept: string[] = [];
  #open = true;

  /** Throws FsError when the name is taken. */
  constructor(reactor: SystemReactor, at: Ipv4Addr, trusts: (uid: number) => boolean) {
    const fd = this.#fd, name = nameOf(at);
    if (!setOption(fd, SOL_SOCKET, SO_PASSCRED, 1) || libc.bind(fd, name, name.length) !== 0) {
      const error = sysError(`cannot bind to the Unix socket @scoutfs/${formatAddr(at)}`);
      closeFd(fd);
      throw error;
    }
    this.#trusts = trusts;
    this.#iovecs.set(0, this.#data);
    this.#handle = reactor.watch(fd, POLLIN, () => this.#read());
  }

  /** Whether a trusted user has vouched for this datagram; each voucher counts once. */
  redeem(bytes: Uint8Array, from: Ipv4Addr): boolean {
    this.#read();
    const at = this.#kept.indexOf(voucherFor(bytes, from).toString("latin1"));
    if (at >= 0) this.#kept.splice(at, 1);
    return at >= 0;
  }

  close(): void {
    if (!this.#open) return;
    this.#open = false;
    this.#handle.remove();
    closeFd(this.#fd);
  }

  /** Reads the vouchers that have arrived. Returns true if more may be waiting. */
  #read(): boolean {
    const iovecs = addressOf(this.#iovecs.bytes);
    const control = addressOf(new Uint8Array(this.#control.buffer));
    for (let i = 0; i < MAX_KEPT; i++) {
      this.#control.fill(0);
      const msghdr = BigUint64Array.of(0n, 0n, iovecs, 1n, control, BigInt(CONTROL_BYTES), 0n);
      const n = recvmsg(this.#fd, msghdr, 0);
      if (n < 0) return false;
      const [, , level, type, , uid] = this.#control;
      if (level !== SOL_SOCKET || type !== SCM_CREDENTIALS || !this.#trusts(uid)) continue;
      if (this.#kept.push(this.#data.toString("latin1", 0, n)) > MAX_KEPT) this.#kept.shift();
    }
    return true;
  }
}
