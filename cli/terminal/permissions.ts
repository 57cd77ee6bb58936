/**
 * Handles a start without Deno's flag `-A`. The commands in `DEVICE_COMMANDS` need /proc and /dev,
 * which Deno allows only with all permissions. Other commands run with the permissions that they
 * were given, until they need one that is missing.
 *
 * Invariant: neither this file nor its imports may need a permission to load.
 */

import { fileURLToPath } from "node:url";
import { printable } from "../../format/text.ts";
import { printError } from "./output.ts";

const PERMISSIONS = ["ffi", "read", "write", "env", "run", "sys", "net"] as const;
const DEVICE_COMMANDS = [
  "change-cluster-key",
  "change-format-version",
  "change-quorum-config",
  "fsck",
  "metadump",
  "metarestore",
  "mkfs",
  "mount",
  "prepare-empty-data-device",
  "print",
  "status",
];
/** The exit status of `fsck` for a failure. Status 1 would tell fsck(8) of a successful repair. */
const FSCK_FAILURE = 8;

/**
 * Does nothing if the process's permissions may be enough for the command. Otherwise, on a
 * terminal, it asks the user once and restarts with `-A`. If it cannot ask, or the user declines,
 * it prints the command line to use and exits.
 */
export function ensurePermissions(): void {
  const states = PERMISSIONS.map((name) => Deno.permissions.querySync({ name }).state);
  if (states.every((state) => state === "granted") && mayReadProc()) return;
  const { args } = Deno;
  const opensDevices = DEVICE_COMMANDS.includes(args[0]) && !args.includes("--help");
  if (states.includes("granted") && !opensDevices) return;
  const mayAsk = states[0] === "prompt" && !states.includes("denied") &&
    Deno.stdin.isTerminal() && Deno.stderr.isTerminal();
  // Do not restart if the runtime has replaced invalid UTF-8 in an argument: such a path would then
  // name another file.
  if (mayAsk && !args.some((arg) => arg.includes("\ufffd"))) {
    printError("scoutfs needs full access to this host. If you allow ffi, it goes on as with -A.");
    if (Deno.permissions.requestSync({ name: "ffi" }).state === "granted") execDeno(withAll());
  }
  refuse();
}

/** Ends the program if `e` says that a permission is missing. */
export function exitIfNotPermitted(e: unknown): void {
  if (e instanceof Deno.errors.NotCapable) refuse();
}

function refuse(): never {
  printError(`scoutfs needs all permissions: deno ${printable(withAll().map(quoted).join(" "))}`);
  Deno.exit(Deno.args[0] === "fsck" ? FSCK_FAILURE : 1);
}

/** The runtime's arguments for this command line with `-A`. */
function withAll(): string[] {
  const { mainModule: url, args } = Deno;
  return ["run", "-A", url.startsWith("file:") ? fileURLToPath(url) : url, ...args];
}

function mayReadProc(): boolean {
  try {
    Deno.openSync("/proc/self/status").close();
    return true;
  } catch (e) {
    return !(e instanceof Deno.errors.NotCapable);
  }
}

const quoted = (word: string): string =>
  /^[\w@%+=:,./-]+$/.test(word) ? word : `'${word.replaceAll("'", "'\\''")}'`;

/** Replaces this process with Deno, so that signals and the exit status need no forwarding. */
function execDeno(words: readonly string[]): void {
  const { symbols: { execv } } = Deno.dlopen("libc.so.6", {
    execv: { parameters: ["buffer", "buffer"], result: "i32" },
  });
  // The array of arguments holds only addresses, which do not keep a buffer from being garbage
  // collected. The arguments are therefore stored in the buffer of the path, which is passed to the
  // call.
  const bytes = new TextEncoder().encode([Deno.execPath(), ...words, ""].join("\0"));
  const first = Deno.UnsafePointer.value(Deno.UnsafePointer.of(bytes));
  const starts = [...bytes.keys()].filter((at) => at === 0 || bytes[at - 1] === 0);
  execv(bytes, BigUint64Array.of(...starts.map((at) => first + BigInt(at)), 0n));
}
