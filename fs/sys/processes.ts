/**
 * What /proc says of the processes that ask the filesystem for something. A process that has ended
 * is null; one that is hidden from us says nothing (""); any other failure is an error, not an end.
 */

import { bytesEqual } from "../../format/bytes.ts";
import { EACCES, EIO, ENOENT, EPERM, ESRCH } from "../../format/errno.ts";
import { FsError } from "../io/errors.ts";
import { cString, errno, libc, sysError } from "./libc.ts";

function ask(read: () => string): string | null {
  try {
    return read();
  } catch (e) {
    if (e instanceof Deno.errors.NotFound) return null;
    if (e instanceof Deno.errors.PermissionDenied) return "";
    const message = e instanceof Error ? e.message : String(e);
    // ESRCH, which the runtime tells in words only: it ended between opening and reading.
    if (message.includes("(os error 3)")) return null;
    throw new FsError(EIO, `cannot ask about a process: ${message}`);
  }
}

/** _LINUX_CAPABILITY_VERSION_3: two sets of effective, permitted, inheritable, 32 bits of each. */
const CAP_VERSION = 0x20080522;
const capHeader = new Int32Array(2);
const capSets = new Uint32Array(6);
const capHeaderBytes = new Uint8Array(capHeader.buffer);
const capSetsBytes = new Uint8Array(capSets.buffer);
const link = new Uint8Array(64);
const decoder = new TextDecoder();

// An agent asks many times in a row, and making text costs as much as the system call. Only the text
// is kept: the kernel is asked each time.
let lastAsked: { pid: number | "self"; path: Uint8Array<ArrayBuffer> } | null = null;
let lastLink = { bytes: new Uint8Array(0), text: "" };

function namespacePath(pid: number | "self"): Uint8Array<ArrayBuffer> {
  if (lastAsked?.pid !== pid) lastAsked = { pid, path: cString(`/proc/${pid}/ns/user`) };
  return lastAsked.path;
}

function linkText(bytes: Uint8Array): string {
  if (!bytesEqual(bytes, lastLink.bytes)) {
    lastLink = { bytes: bytes.slice(), text: decoder.decode(bytes) };
  }
  return lastLink.text;
}

export const PROCESSES = {
  /** The text of /proc/PID/status. */
  status: (pid: number): string | null => ask(() => Deno.readTextFileSync(`/proc/${pid}/status`)),
  /** The user namespace that it is in. */
  userNamespace: (pid: number | "self"): string | null => {
    const length = libc.readlink(namespacePath(pid), link, link.length);
    if (length >= 0) return linkText(link.subarray(0, length));
    const code = errno();
    if (code === ENOENT || code === ESRCH) return null;
    if (code === EACCES || code === EPERM) return "";
    throw sysError("cannot ask about a process", code);
  },
  /** The ids of its user namespace, and what they are in ours. */
  idMap: (pid: number, kind: "uid" | "gid"): string | null =>
    ask(() => Deno.readTextFileSync(`/proc/${pid}/${kind}_map`)),
  /** Its effective capabilities. */
  capabilities: (pid: number): bigint | null => {
    capHeader[0] = CAP_VERSION;
    capHeader[1] = pid;
    if (libc.capget(capHeaderBytes, capSetsBytes) === 0) {
      return BigInt(capSets[3]!) << 32n | BigInt(capSets[0]!);
    }
    const code = errno();
    if (code === ESRCH) return null;
    throw sysError("cannot ask about the capabilities of a process", code);
  },
};
