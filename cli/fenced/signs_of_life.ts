/**
 * Looks for signs that another host is running, for `scoutfs fenced --is-off`. The main sign is a
 * write to the metadata device, which shows even if the network is down. Finding no sign does not
 * prove that the host is off: it may be suspended, and an idle client writes nothing.
 *
 * Invariant: an answer that a router can give for a dead host, such as an ARP reply or a refused
 * connection, is no sign of life.
 */

import { ipv4Text } from "../../format/block.ts";
import { QUORUM_EVENT_FENCE } from "../../format/constants.ts";
import { ENOENT } from "../../format/errno.ts";
import { ridText } from "../../format/mount_name.ts";
import { FsError } from "../../fs/io/errors.ts";
import { pause } from "../../fs/sys/pause.ts";
import type { Census } from "../../net/census.ts";
import { isOwnHost } from "../../net/fencing/own_host.ts";
import { NO_KEYS } from "../../net/keys/keyring.ts";
import { DISK_HEARTBEAT_MS, NOTABLE_LAPSE_MS } from "../../net/quorum/disk_heartbeat.ts";
import { withNetwork } from "../mount/network.ts";
import { keysOfMount } from "../mount/volume_key.ts";
import { censusOf, type Found, reportsOf, sourceOf } from "../status/gather.ts";

const CONNECT_MS = 3_000;
/**
 * The port to probe, since most firewalls admit ssh. Probing the cluster's own port would make a
 * server of the reference fence us (cluster H1).
 */
const SSH_PORT = 22;

export interface Suspect {
  readonly rids: readonly bigint[];
  /** The host's addresses. A member can connect from an address other than its slot's. */
  readonly addrs: readonly number[];
}

/**
 * Returns the first sign of life that is found, with advice for the administrator, or null if there
 * is none.
 */
export async function signOfLife(mount: Found, suspect: Suspect): Promise<string | null> {
  const before = censusOf(mount, () => {});
  const ofMount = await signInCluster(mount, before, suspect);
  if (ofMount !== null) return `${ofMount}; if it has just lost its power, try again in a minute`;
  const [ofHost, ofDevice] = await Promise.all([
    signOnNetwork(suspect),
    signOnDevice(() => censusOf(mount, () => {}), before, suspect),
  ]);
  if (ofDevice !== null) return `${ofDevice}; switch it off first`;
  if (ofHost === null) return null;
  return `${ofHost}; switch it off first, or if another machine now has that address, ` +
    "see 'By hand' in fencing.md";
}

/**
 * Watches the metadata device for a write by the suspect. It counts its reads instead of seconds,
 * so that a stall of the device does not shorten the watch.
 */
export async function signOnDevice(
  look: () => Census,
  before: Census,
  suspect: Suspect,
): Promise<string | null> {
  for (let looks = 0; looks * DISK_HEARTBEAT_MS < NOTABLE_LAPSE_MS; looks++) {
    await pause(DISK_HEARTBEAT_MS);
    const sign = writeBy(suspect, before, look());
    if (sign !== null) return sign;
  }
  return null;
}

/** Describes what the suspect has written between two looks at the device. Null if nothing. */
export function writeBy({ rids, addrs }: Suspect, before: Census, after: Census): string | null {
  const writeNrs = ({ slots }: Census) =>
    slots.filter(({ addr }) => addrs.includes(addr.addr))
      .flatMap(({ events }) => events.map(({ writeNr }) => writeNr)).join();
  if (writeNrs(before) !== writeNrs(after)) return "it has just written its quorum block";
  // Only the last server that has come up writes the super block, even if a later leader is
  // elected.
  const [lastServer] = after.slots.map(({ events }) => events[QUORUM_EVENT_FENCE])
    .sort((a, b) => b.term - a.term);
  if (rids.includes(lastServer.rid) && before.superSeq !== after.superSeq) {
    return "it has just written the super block";
  }
  const hasCommitted = (rid: bigint) =>
    (after.commitSeqs.get(rid) ?? 0) > (before.commitSeqs.get(rid) ?? 0);
  return rids.some(hasCommitted) ? "it has just committed" : null;
}

/** Finds a host that is up although its mount writes nothing, for example because it is stopped. */
async function signOnNetwork({ addrs }: Suspect): Promise<string | null> {
  for (const addr of addrs) {
    const ip = ipv4Text(addr);
    // This host has taken the address over, and would answer for the suspect.
    if (isOwnHost(ip)) continue;
    if (await answersPing(ip)) return `${ip} answers ping`;
    if (await acceptsSsh(addr)) return `${ip} accepts connections for ssh`;
  }
  return null;
}

async function signInCluster(
  mount: Found,
  { slots }: Census,
  suspect: Suspect,
): Promise<string | null> {
  const keys = await keysOfMount(mount);
  const reports = await reportsOf(mount, slots, keys, sourceOf(mount, slots));
  for (const [i, report] of reports.entries()) {
    if (report === null) continue;
    if (suspect.addrs.includes(slots[i].addr.addr)) return "its mount answers";
    const isMissed = (rid: bigint) =>
      report.troubled.some((t) => t.rid === ridText(rid) && t.trouble !== "recovering");
    const isConnected = censusOf(mount, () => {}).mounts
      .some(({ rid }) => suspect.rids.includes(rid) && !isMissed(rid));
    if (isConnected && ["up", "busy"].includes(report.server)) {
      return "the leader has not lost its connection";
    }
  }
  return null;
}

const acceptsSsh = (addr: number): Promise<boolean> =>
  withNetwork(NO_KEYS, async (_, plain) => {
    try {
      const to = { addr, port: SSH_PORT };
      (await plain.connectTcp(to, CONNECT_MS, { keepaliveMs: 2 * CONNECT_MS })).close();
      return true;
    } catch (e) {
      if (!(e instanceof FsError)) throw e;
      return false;
    }
  });

/** Throws FsError if there is no `ping`, since a check that was not made is no silence. */
export async function answersPing(ip: string): Promise<boolean> {
  try {
    return (await new Deno.Command("ping", { args: ["-nc1", "-w2", ip] }).output()).success;
  } catch (e) {
    if (!(e instanceof Deno.errors.NotFound)) throw e;
    throw new FsError(
      ENOENT,
      `nothing was confirmed: ping is needed to see whether ${ip} still runs; install it ` +
        "(iputils-ping, or iputils), or see 'By hand' in fencing.md",
    );
  }
}
