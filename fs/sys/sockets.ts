/** Creates nonblocking IPv4 sockets, sets their options (cluster §9) and converts addresses. */

import { EADDRNOTAVAIL, EINTR, ENETUNREACH, strerror } from "../../format/errno.ts";
import type { Ipv4Addr } from "../io/env.ts";
import { FsError } from "../io/errors.ts";
import { closeFd, errno, libc, sysError } from "./libc.ts";

export const AF_INET = 2;
const SOCK_STREAM = 1;
export const SOCK_DGRAM = 2;
const SOCK_FLAGS = 0o2004000; // SOCK_NONBLOCK | SOCK_CLOEXEC
export const SOL_SOCKET = 1;
const SO_REUSEADDR = 2;
const SO_ERROR = 4;
const SO_KEEPALIVE = 9;
export const IPPROTO_TCP = 6;
const IPPROTO_IP = 0, IP_BIND_ADDRESS_NO_PORT = 24;
const TCP_NODELAY = 1;
const TCP_KEEPIDLE = 4;
const TCP_KEEPINTVL = 5;
const TCP_USER_TIMEOUT = 18;
const BACKLOG = 255;
/**
 * TCP sends a keepalive probe after this much silence. Only TCP_USER_TIMEOUT decides when the
 * connection is dropped. The first probe comes early for the sake of a client whose server has
 * closed the socket during a network partition. An idle client learns of that only from the answer
 * to a probe, and is fenced unless it reconnects within 20 s of the closing.
 */
const PROBE_AFTER_SECONDS = 2;

/** Stores a `sockaddr_in` in 16 bytes. */
export function writeAddr(to: Uint8Array, a: Ipv4Addr): void {
  to.fill(0);
  to[0] = AF_INET;
  to[2] = a.port >>> 8;
  to[3] = a.port & 255;
  for (let i = 0; i < 4; i++) to[4 + i] = a.addr >>> (24 - 8 * i) & 255;
}

export function readAddr(from: Uint8Array): Ipv4Addr {
  const b = (i: number) => from[i] ?? 0;
  return {
    addr: ((b(4) << 24) | (b(5) << 16) | (b(6) << 8) | b(7)) >>> 0,
    port: b(2) << 8 | b(3),
  };
}

export function formatAddr(a: Ipv4Addr): string {
  return `${a.addr >>> 24}.${a.addr >>> 16 & 255}.${a.addr >>> 8 & 255}.${a.addr & 255}:${a.port}`;
}

function sockaddr(a: Ipv4Addr): Uint8Array<ArrayBuffer> {
  const bytes = new Uint8Array(16);
  writeAddr(bytes, a);
  return bytes;
}

export function newSocket(type: number, family = AF_INET, protocol = 0): number {
  const fd = libc.socket(family, type | SOCK_FLAGS, protocol);
  if (fd < 0) throw sysError("socket");
  return fd;
}

export function setOption(fd: number, level: number, option: number, value: number): boolean {
  const bytes = new Uint8Array(new Int32Array([value]).buffer);
  return libc.setsockopt(fd, level, option, bytes, 4) === 0;
}

function bindSocket(fd: number, at: Ipv4Addr): void {
  if (libc.bind(fd, sockaddr(at), 16) === 0) return;
  const code = errno();
  closeFd(fd);
  throw new FsError(code, `cannot bind to ${formatAddr(at)}: ${strerror(code)}`);
}

export function listenSocket(at: Ipv4Addr): number {
  const fd = newSocket(SOCK_STREAM);
  if (!setOption(fd, SOL_SOCKET, SO_REUSEADDR, 1)) throw sysError("setsockopt");
  bindSocket(fd, at);
  if (libc.listen(fd, BACKLOG) !== 0) {
    const code = errno();
    closeFd(fd);
    throw new FsError(code, `cannot listen at ${formatAddr(at)}: ${strerror(code)}`);
  }
  return fd;
}

/**
 * Accepts a connection, and stores the remote address in `peer`. Returns the new descriptor, or -1
 * if no connection is waiting or the call fails.
 */
export function acceptSocket(fd: number, peer: Ipv4Addr): number {
  const address = new Uint8Array(16);
  const length = new Uint8Array([16, 0, 0, 0]);
  const accepted = libc.accept4(fd, address, length, SOCK_FLAGS);
  if (accepted >= 0) Object.assign(peer, readAddr(address));
  return accepted;
}

export function udpSocket(at: Ipv4Addr): number {
  const fd = newSocket(SOCK_DGRAM);
  bindSocket(fd, at);
  return fd;
}

/**
 * False if this host does not have the address. With `net.ipv4.ip_nonlocal_bind`, a socket can be
 * bound to any address, but finds no route from one that the host lacks.
 */
export function hasAddress(addr: number): boolean {
  try {
    const fd = udpSocket({ addr, port: 0 });
    const hasRoute = libc.connect(fd, sockaddr({ addr, port: 1 }), 16) === 0 ||
      errno() !== ENETUNREACH;
    closeFd(fd);
    return hasRoute;
  } catch (e) {
    if (!(e instanceof FsError)) throw e;
    return e.errno !== EADDRNOTAVAIL;
  }
}

/** Starts connecting. `error` is 0, EINPROGRESS, or the errno of an immediate failure. */
export function startConnect(to: Ipv4Addr, source: number | null): { fd: number; error: number } {
  const fd = newSocket(SOCK_STREAM);
  if (source !== null) {
    // Leave the choice of the local port to `connect`. Unlike `bind`, it knows the peer, and so can
    // share one port among connections to different peers.
    setOption(fd, IPPROTO_IP, IP_BIND_ADDRESS_NO_PORT, 1);
    bindSocket(fd, { addr: source, port: 0 });
  }
  const address = sockaddr(to);
  for (;;) {
    if (libc.connect(fd, address, 16) === 0) return { fd, error: 0 };
    const error = errno();
    if (error !== EINTR) return { fd, error };
  }
}

/** The address of this host from which `to` is reached. Throws FsError where there is no route. */
export function sourceFor(to: Ipv4Addr): number {
  const fd = newSocket(SOCK_DGRAM);
  try {
    if (libc.connect(fd, sockaddr(to), 16) !== 0) throw sysError(formatAddr(to));
    return localAddr(fd).addr;
  } finally {
    closeFd(fd);
  }
}

/** SO_ERROR: 0 when a connect succeeded. */
export function socketError(fd: number): number {
  const value = new Int32Array(1);
  const length = new Uint8Array([4, 0, 0, 0]);
  const bytes = new Uint8Array(value.buffer);
  if (libc.getsockopt(fd, SOL_SOCKET, SO_ERROR, bytes, length) !== 0) throw sysError("getsockopt");
  return value[0] ?? 0;
}

export function localAddr(fd: number): Ipv4Addr {
  const address = new Uint8Array(16);
  const length = new Uint8Array([16, 0, 0, 0]);
  if (libc.getsockname(fd, address, length) !== 0) throw sysError("getsockname");
  return readAddr(address);
}

/**
 * Sets the options of an established connection (cluster §9). Errors are ignored, because a socket
 * that refuses the options has already failed, and will report that at its next use.
 */
export function tuneTcp(fd: number, keepaliveMs: number): void {
  setOption(fd, SOL_SOCKET, SO_KEEPALIVE, 1);
  setOption(fd, IPPROTO_TCP, TCP_KEEPIDLE, PROBE_AFTER_SECONDS);
  setOption(fd, IPPROTO_TCP, TCP_KEEPINTVL, 1);
  setOption(fd, IPPROTO_TCP, TCP_USER_TIMEOUT, keepaliveMs);
  setOption(fd, IPPROTO_TCP, TCP_NODELAY, 1);
}
