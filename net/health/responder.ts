/**
 * A mount's answers to HEALTH (cluster §32.10). They come from the thread of its filesystem, and so show
 * that this thread runs. They also say which of the members that may lead next it cannot connect to,
 * and which commit is under way: a thread that runs may still be unable to store anything.
 *
 * Invariant: only members that the server has just named are probed. A server of the reference would
 * have a host fenced that connects and does not greet (cluster H1).
 */

import type { Ipv4Addr, Reactor } from "../../fs/io/env.ts";
import { FsError } from "../../fs/io/errors.ts";
import { encodeWords, type HealthSummary } from "./summary.ts";
import { ECONNRESET } from "../../format/errno.ts";

/** Rounds between probes. Clients can be many, and so probe more seldom than members. */
const MEMBER_ROUNDS = 2, CLIENT_ROUNDS = 12;
const PROBE_MS = 2_000;
/** One lost packet is no closed port. */
const FAILURES = 2;

export class HealthResponder {
  /** Probes that have failed in a row, by slot. */
  readonly #failures = new Map<number, number>();
  /** Slots whose probes have had a result. */
  readonly #tried = new Set<number>();
  #round = 0;

  /** A probe sends nothing, so `reactor` needs no cluster key. `slot` is negative for a client. */
  constructor(private readonly reactor: Reactor, private readonly slot: number) {}

  /** `commit`: the number of the commit that is under way, from 1; 0: there is none. */
  answer({ standbys }: HealthSummary, commit: number): Uint8Array {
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
    return encodeWords([this.slot + 1, unreachable, tried, commit]);
  }

  async #probe(slot: number, to: Ipv4Addr): Promise<void> {
    const isOpen = await canConnect(this.reactor, to);
    this.#failures.set(slot, isOpen ? 0 : (this.#failures.get(slot) ?? 0) + 1);
  }
}

/** One probe. It sends nothing. */
export async function canConnect(reactor: Reactor, to: Ipv4Addr): Promise<boolean> {
  try {
    (await reactor.connectTcp(to, PROBE_MS, { keepaliveMs: 2 * PROBE_MS })).close();
    return true;
  } catch (e) {
    if (!(e instanceof FsError)) throw e;
    // Only a connection that was made can be reset.
    return e.errno === ECONNRESET;
  }
}
