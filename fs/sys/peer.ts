/**
 * Finds the process, user and groups of a Unix socket's peer, as the kernel recorded them at
 * connect time.
 */

import { libc, sysError } from "./libc.ts";

const SOL_SOCKET = 1, SO_PEERCRED = 17, SO_PEERGROUPS = 59;
const NGROUPS_MAX = 65536;

function numbersOf(fd: number, option: number, most: number): Uint32Array {
  const numbers = new Uint32Array(most), bytes = Uint32Array.of(numbers.byteLength);
  if (libc.getsockopt(fd, SOL_SOCKET, option, numbers, bytes) !== 0) throw sysError("getsockopt");
  return numbers.subarray(0, bytes[0] / numbers.BYTES_PER_ELEMENT);
}

/** Returns the peer's pid, or 0 if that process is not visible in our pid namespace. */
export const peerPidOf = (fd: number): number => numbersOf(fd, SO_PEERCRED, 3)[0];

export function peerOf(fd: number): { uid: number; gids: number[] } {
  const [, uid, gid] = numbersOf(fd, SO_PEERCRED, 3);
  return { uid, gids: [gid, ...numbersOf(fd, SO_PEERGROUPS, NGROUPS_MAX)] };
}
