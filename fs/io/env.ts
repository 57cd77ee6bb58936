/**
 * The interfaces through which the deterministic core gets time, randomness, timers and the
 * network. fs/sys implements them for Linux. The simulator supplies its own implementations, so
 * that one seed replays a whole cluster.
 */

/** An IPv4 address and port; `addr` is the number a<<24|b<<16|c<<8|d, unsigned. */
export interface Ipv4Addr {
  addr: number;
  port: number;
}

export interface Clock {
  /** Monotonic milliseconds, with a fraction. */
  now(): number;
  /**
   * The time since boot, including any time for which the machine was suspended. Quorum events
   * (cluster §4.1) and the leader's lease use it.
   */
  monotonic(): { sec: number; nsec: number };
  /** The wall-clock time, which inode timestamps use. */
  realtime(): { sec: number; nsec: number };
}

export interface Random {
  u32(): number;
  u64(): bigint;
  /** Uniform integer in [0, n). */
  below(n: number): number;
}

export type TimerId = number;

export interface Timers extends Clock {
  setTimer(ms: number, fire: () => void): TimerId;
  clearTimer(id: TimerId): void;
}

/** One TCP connection. Callbacks run from the reactor's loop, never from inside a call. */
export interface Stream {
  readonly peer: Ipv4Addr;
  /**
   * The reason why the peer of an accepted stream must not be served, or undefined if the peer may
   * be served. The value does not change after the first `onData`.
   */
  readonly distrust?: string | undefined;
  /** Identifies the cluster key, if any, of which the peer has proved its knowledge. */
  readonly key?: string | null | undefined;
  /** Receives bytes as they arrive. The buffer is only valid during the call. */
  onData: (bytes: Uint8Array) => void;
  /** Called once: at the end of the stream, on an error, or after `close`. */
  onClose: (why: string) => void;
  /**
   * Queues a copy of `bytes` for sending, and never blocks. Does nothing once the stream is closed.
   */
  send(bytes: Uint8Array): void;
  close(): void;
}

export interface Listener {
  readonly local: Ipv4Addr;
  close(): void;
}

export interface UdpSocket {
  readonly local: Ipv4Addr;
  /** Best effort: failures are ignored. */
  send(bytes: Uint8Array, to: Ipv4Addr): void;
  close(): void;
}

export interface TcpOptions {
  /** The mount option `tcp_keepalive_timeout_ms` (cluster §9). */
  keepaliveMs: number;
}

/** Sockets and timers of one event loop. */
export interface Reactor extends Timers {
  /** Throws FsError (EADDRINUSE, …) when the address cannot be bound. */
  listenTcp(at: Ipv4Addr, options: TcpOptions, accept: (s: Stream) => void): Listener;
  /** Rejects with FsError when refused or not connected within `timeoutMs`. */
  connectTcp(to: Ipv4Addr, timeoutMs: number, options: TcpOptions): Promise<Stream>;
  /** Throws FsError when the address cannot be bound. */
  bindUdp(at: Ipv4Addr, receive: (bytes: Uint8Array, from: Ipv4Addr) => void): UdpSocket;
}

/** Resolves after `ms`. */
export function sleep(timers: Timers, ms: number): Promise<void> {
  return new Promise((resolve) => timers.setTimer(ms, resolve));
}

/** Waits until `work` settles or `ms` have passed, whichever comes first. */
export async function waitAtMost(
  timers: Timers,
  ms: number,
  work: Promise<unknown>,
): Promise<void> {
  let timer: TimerId = 0;
  const late = new Promise<void>((resolve) => timer = timers.setTimer(ms, resolve));
  await Promise.race([work, late]).finally(() => timers.clearTimer(timer));
}
