/** The addresses that daemons listen at. */

import { isIPv4 } from "node:net";

/** `ADDR:PORT`, of IPv6 as `[ADDR]:PORT`. */
export function parseAddress(address: string): { hostname: string; port: number } {
  const [, ipv6, name, port] = /^(?:\[([^\]]+)\]|([^:]+)):(\d+)$/.exec(address) ?? [];
  return { hostname: ipv6 ?? name ?? "", port: Number(port) };
}

export const isLoopback = (host: string): boolean =>
  ["localhost", "::1"].includes(host) || (isIPv4(host) && host.startsWith("127."));
