/**
 * The names of the files that are being written in a directory target. Each tells which process writes
 * it, so that an agent that starts again can free at once what its crash has left.
 *
 * Invariant: a wrong verdict loses nothing. The file's writer fails to give it a key, and tries again.
 */

import { createHash } from "node:crypto";
import process from "node:process";

const inUse = new Set<string>();
let pidSpace: string | undefined;

/** The same for all processes that see each other's pids. */
function ownPidSpace(): string {
  return pidSpace ??= createHash("sha256").update(Deno.hostname())
    .update(Deno.readFileSync("/proc/sys/kernel/random/boot_id"))
    .update(Deno.readLinkSync("/proc/self/ns/pid"))
    .digest("hex").slice(0, 16);
}

export function takeIncomingName(): string {
  const name = `${ownPidSpace()}.${Deno.pid}.${crypto.randomUUID()}`;
  inUse.add(name);
  return name;
}

export const abandonIncomingName = (name: string): void => void inUse.delete(name);

/** False also if that cannot be known here, as for the file of another host. */
export function isAbandoned(name: string): boolean {
  const [, space, pid] = /^(\w+)\.([1-9]\d*)\./.exec(name) ?? [];
  if (space !== ownPidSpace()) return false;
  if (+pid === Deno.pid) return !inUse.has(name);
  try {
    process.kill(+pid, 0);
    return false;
  } catch (e) {
    return (e as { code?: string }).code === "ESRCH";
  }
}
