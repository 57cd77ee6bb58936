/**
 * Wraps a mount's reactor to keep other users of the same host out of the cluster (cluster §32.2).
 * A peer at one of this host's addresses is trusted only if its socket belongs to root or to the
 * user that we run as. Peers on other hosts are not checked here, and nothing is added to the bytes
 * sent over TCP or UDP.
 *
 * Invariant: a peer on this host is not trusted if its user cannot be determined.
 */

import { ipv4Text } from "../../../format/block.ts";
import { EACCES, ETIMEDOUT } from "../../../format/errno.ts";
import {
  type Ipv4Addr,
  type Listener,
  sleep,
  type Stream,
  type TcpOptions,
  type UdpSocket,
} from "../../io/env.ts";
import { FsError } from "../../io/errors.ts";
import { type Receiver, WrappedReactor } from "../../io/wrapped_reactor.ts";
import type { SystemReactor, TcpStream } from "../reactor.ts";
import { formatAddr } from "../sockets.ts";
import { SocketOwners } from "./owners.ts";
import { vouch, Vouchers, vouches } from "./vouchers.ts";

/**
 * A socket's owner is remembered for this long, because a quorum member closes its socket right
 * after sending its resignation. That message must be accepted, although its socket is gone when we
 * look up the owner.
 */
const LAST_WORDS_MS = 1_000;

export interface OwnUsersEnv {
  /** Whether a quorum slot has this address. */
  readonly isMember: (at: Ipv4Addr) => boolean;
  /** Receives a line for each refused election message, without any rate limit. */
  readonly log: (line: string) => void;
  /** Called when the server to which we have connected belongs to an untrusted user. */
  readonly onRefused: (why: FsError) => void;
}

export class OwnUsersOnly extends WrappedReactor<SystemReactor> {
  readonly #env: OwnUsersEnv;
  readonly #owners = new SocketOwners();
  readonly #uid = Deno.uid();
  /**
   * Maps the address of each quorum member that sends no vouchers (vouchers.ts) to the user who was
   * last seen to own its socket.
   */
  readonly #seen = new Map<string, { uid: number; at: number }>();

  constructor(inner: SystemReactor, env: OwnUsersEnv) {
    super(inner);
    this.#env = env;
  }

  listenTcp(at: Ipv4Addr, options: TcpOptions, accept: (s: Stream) => void): Listener {
    return this.inner.listenTcp(at, options, (stream) => {
      if (this.#owners.isOwnAddress(stream.peer.addr)) {
        stream.distrust = this.#distrust(this.#owners.ofStream(stream.peer, stream.local));
      }
      accept(stream);
    });
  }

  async connectTcp(to: Ipv4Addr, timeoutMs: number, options: TcpOptions): Promise<Stream> {
    const stream = await this.inner.connectTcp(to, timeoutMs, options);
    if (!this.#owners.isOwnAddress(to.addr)) return stream;
    const uid = await this.#acceptor(stream, timeoutMs);
    if (uid !== null && this.#trusts(uid)) return stream;
    stream.close();
    if (uid === null) throw new FsError(ETIMEDOUT, "it did not take the connection");
    const error = new FsError(
      EACCES,
      `the server at ${formatAddr(to)} is not trusted: ${this.#distrust(uid)}`,
    );
    this.#env.onRefused(error);
    throw error;
  }

  bindUdp(at: Ipv4Addr, receive: Receiver): UdpSocket {
    const udp = this.inner.bindUdp(at, (bytes, from) => {
      const passes = !this.#owners.isOwnAddress(from.addr) || vouchers.redeem(bytes, from);
      const distrust = passes ? undefined : this.#distrustSource(from);
      if (distrust === undefined) receive(bytes, from);
      else this.#env.log(`refused an election message from ${ipv4Text(from.addr)}: ${distrust}`);
    });
    let vouchers: Vouchers;
    try {
      vouchers = new Vouchers(this.inner, udp.local, (uid) => this.#trusts(uid));
    } catch (e) {
      udp.close();
      throw e;
    }
    return {
      local: udp.local,
      send: (bytes, to) => {
        // Drop a datagram whose voucher finds no room. The receiver would report it as forged.
        if (this.#owners.isOwnAddress(to.addr) && !vouch(bytes, udp.local, to)) return;
        udp.send(bytes, to);
      },
      close: () => {
        udp.close();
        vouchers.close();
      },
    };
  }

  #trusts(uid: number): boolean {
    return uid === 0 || uid === this.#uid;
  }

  #distrust(uid: number | null): string | undefined {
    if (uid === null) return "it is of this host, and was gone before its user could be seen";
    return this.#trusts(uid) ? undefined : `it belongs to user ${uid} of this host`;
  }

  /**
   * Returns the user who accepts our connection. Returns null if the connection is closed, or is
   * not accepted within `timeoutMs`.
   */
  async #acceptor(stream: TcpStream, timeoutMs: number): Promise<number | null> {
    let isOpen = true;
    stream.onClose = () => isOpen = false;
    const end = this.now() + timeoutMs;
    for (let ms = 1; isOpen; ms *= 2) {
      const uid = this.#owners.ofStream(stream.peer, stream.local);
      if (uid !== null || this.now() >= end) return uid;
      await sleep(this, Math.min(ms, end - this.now()));
    }
    return null;
  }

  /**
   * Judges a datagram from this host that came without a voucher (vouchers.ts). Returns the reason
   * to refuse it, or undefined to accept it. Members that run the reference implementation or an
   * older version of ours send no vouchers, so their datagrams are judged by the owner of the
   * socket at their quorum slot's address. A datagram from any other address is refused even if
   * root owns the socket there, because any user can forge the source address.
   */
  #distrustSource(from: Ipv4Addr): string | undefined {
    const uid = this.#owners.ofDatagrams(from);
    if (!this.#env.isMember(from) || vouches(from)) {
      return this.#distrust(uid) ?? "it is of this host, and no mount vouches for it";
    }
    const name = formatAddr(from), now = this.now();
    if (uid !== null) this.#seen.set(name, { uid, at: now });
    const seen = this.#seen.get(name);
    return this.#distrust(seen !== undefined && now - seen.at < LAST_WORDS_MS ? seen.uid : null);
  }
}
