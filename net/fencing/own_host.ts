/**
 * Keeps a host from fencing itself. The leader names the host to fence by its address. That can be
 * the leader's own address, if an earlier mount on its host has crashed and the host has lost the
 * proof of that mount's end, for example with its system disk. A fence command would then switch
 * the leader off, and do so again at every boot.
 *
 * `FenceRunner` calls `isOwnHost` before it runs the command, and `FenceDirectory` before it shows
 * a request to any daemon. SCSI reservations need no such check, because they fence a mount and not
 * its host.
 */

import { isLoopback } from "../../fs/io/networks.ts";
import type { FenceAgent } from "./requests.ts";

export const OWN_HOST =
  "a host never fences itself; if that mount has ended, run `scoutfs fenced --was-here` on its host";

/**
 * Whether `ip` names this host. A loopback address names no host in particular, so a command that
 * is given one must find the mount by its rid.
 */
export const isOwnHost = (ip: string): boolean =>
  !ip.startsWith("127.") && Deno.networkInterfaces().some(({ address }) => address === ip);

/**
 * Wraps `agent`, so that it gets no request to fence the address of this member's slot. `isOwnHost`
 * misses that address while the cable is out, because the host's network manager then removes it.
 */
export const exceptFor = (ownAddr: number, agent: FenceAgent): FenceAgent => ({
  publish(request, answer) {
    if (request.ip === ownAddr && !isLoopback(ownAddr)) request.why = OWN_HOST;
    else agent.publish(request, answer);
  },
  withdraw: (rid) => agent.withdraw(rid),
});
