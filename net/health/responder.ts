/**
 * Builds a mount's answers to the server's HEALTH requests (cluster §32.10). The filesystem's
 * thread sends the answers, which proves that this thread is running. An answer lists the standbys
 * (the members that could lead next) that the mount cannot connect to. It also names the commit in
 * progress, because a running thread may still be unable to store anything.
 *
 * Invariant: the mount probes only the members that the server has just named. A server of the
 * reference implementation would fence a host that connects without a greeting (cluster H1).
 */

import type { Ipv4Addr, Reactor } from "../../fs/io/env.ts";
import { FsError } from "../../fs/io/errors.ts";
import { encodeWords, type HealthSummary } from "./summary.ts";
import { ECONNRESET } from "../../format/errno.ts";

/**
 * Rounds between probes of a reachable port. Plain clients can be numerous, so they probe less
 * often than members.
 */
const MEMBER_ROUNDS = 2, CLIENT_ROUNDS = 12;
const PROBE_MS = 2_000;
/** Consecutive failed probes after which a port counts as unreachable. One may be a lost packet. */
const FAILURES = 2;

export class HealthResponder {
  /** Probes that have failed in a row, by slot. */
  readonly #failures = new Map<number, number>();
  /** The slots whose ports have been found reachable or unreachable. */
  readonly #tried = new Set<number>();
  #round = 0;

  /** A probe sends nothing, so `reactor` needs no cluster key. `slot` is negative for a client. */
  constructor(private readonly reactor: Reactor, private readonly slot: number) {}

  /**
   * Encodes the answer. `commit` numbers the commit in progress from 1, or is 0 if there is none.
   * `sizes` are the bytes of the metadata device and of the data device, as this host sees them.
   */
  answer({ standbys }: HealthSummary, commit: number, sizes: readonly number[] = []): Uint8Array {
    const isDue = this.#round++ % (this.slot < 0 ? CLIENT_ROUNDS : MEMBER_ROUNDS) === 0;
    let unreachable = 0, tried = 0;
    for (const slot of this.#failures.keys()) {
      if (standbys.some((standby) => standby.slot === slot)) continue;
      this.#failures.delete(slot);
      this.#tried.delete(slot);
    }
    for (const { slot, addr, port } of standbys) {
      if (slot === this.slot) continue;
      const failures = this.#failures.get(slot);
      if ((failures ?? 0) >= FAILURES) unreachable |= 1 << slot;
      if (failures === 0 || (failures ?? 0) >= FAILURES) this.#tried.add(slot);
      if (this.#tried.has(slot)) tried |= 1 << slot;
      if (isDue || failures !== 0) void this.#probe(slot, { addr, port });
    }
    const halves = sizes.flatMap((bytes) => [Math.floor(bytes / 2 ** 32), bytes % 2 ** 32]);
    return encodeWords([this.slot + 1, unreachable, tried, commit, ...halves]);
  }

  async #probe(slot: number, to: Ipv4Addr): Promise<void> {
    const isOpen = await canConnect(this.reactor, to);
    this.#failures.set(slot, isOpen ? 0 : (this.#failures.get(slot) ?? 0) + 1);
  }
}

/** Probes a port by connecting and closing, without sending any data. */
export async function canConnect(reactor: Reactor, to: Ipv4Addr): Promise<boolean> {
  try {
    (await reactor.connectTcp(to, PROBE_MS, { keepaliveMs: 2 * PROBE_MS })).close();
    return true;
  } catch (e) {
    if (!(e instanceof FsError)) throw e;
    // A reset shows that the connection had been established.
    return e.errno === ECONNRESET;
  }
}
