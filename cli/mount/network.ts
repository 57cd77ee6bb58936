/** The network as a mount's threads and `scoutfs status` use it: the host's, under both guards. */

import type { Ipv4Addr, Reactor } from "../../fs/io/env.ts";
import type { FsError } from "../../fs/io/errors.ts";
import { SystemRandom } from "../../fs/sys/clock.ts";
import { OwnUsersOnly } from "../../fs/sys/peers/own_users.ts";
import { SystemReactor } from "../../fs/sys/reactor.ts";
import { type ClusterKey, type KeyRefusal, Keyring } from "../../net/keys/keyring.ts";
import { KeyedReactor } from "../../net/keys/reactor.ts";
import { type Log, withoutRepeats } from "../../net/log.ts";
import type { Slots } from "../../net/quorum/blocks.ts";

export interface NetworkParts {
  readonly reactor: SystemReactor;
  readonly keyring: Keyring;
  readonly log: Log;
  readonly onKeyRefusal?: (refusal: KeyRefusal) => void;
}

export interface NetworkUse {
  /** Who may send datagrams from this host; read at each. */
  readonly slots?: Slots;
  /** A server and this mount do not trust each other. */
  readonly onRefused?: (why: FsError) => void;
  /** A datagram was refused for its key. */
  readonly onStranger?: (from: Ipv4Addr) => void;
}

export function guardedNetwork(
  { reactor, keyring, log, onKeyRefusal }: NetworkParts,
  { slots = [], onRefused = () => {}, onStranger }: NetworkUse = {},
): Reactor {
  const env = { log: withoutRepeats(log), onRefused };
  const ownUsers = new OwnUsersOnly(reactor, {
    ...env,
    isMember: ({ addr, port }) => slots.some((slot) => slot?.addr === addr && slot.port === port),
  });
  return new KeyedReactor(ownUsers, {
    ...env,
    onStranger,
    onKeyRefusal,
    keyring,
    random: new SystemRandom(),
  });
}

/** For a thread without a reactor of its own. Its timers and messages go on meanwhile. */
export async function withNetwork<T>(
  keys: readonly ClusterKey[],
  use: (guarded: Reactor, plain: Reactor) => Promise<T>,
  tcpSource: number | null = null,
): Promise<T> {
  const reactor = new SystemReactor();
  reactor.tcpSource = tcpSource;
  try {
    const guarded = guardedNetwork({ reactor, keyring: new Keyring(keys), log: () => {} });
    return await reactor.runUntil(reactor.outside(use(guarded, reactor)));
  } finally {
    reactor.dispose();
  }
}
