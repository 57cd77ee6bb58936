/** What commands are given: exact arguments, and the options that many of them share. */

import { textOfBytes } from "../../format/text.ts";

/**
 * The program's arguments with every byte that was typed: the runtime replaces what is no UTF-8. Such
 * a byte stands as `textOfBytes` has it, and paths lead where they should.
 */
export function exactArguments(args: readonly string[]): readonly string[] {
  if (!args.some((arg) => arg.includes("\ufffd"))) return args;
  // Every argument ends in a NUL; ours are the last.
  const given = textOfBytes(Deno.readFileSync("/proc/self/cmdline")).split("\0").slice(0, -1);
  return given.slice(given.length - args.length);
}

/** `c.option(...PATH_OPTION)` of commands about a volume, which also take the path as last argument. */
export const PATH_OPTION = [
  "-p, --path <path>",
  "any path of the mount (default: current directory)",
] as const;
export const PATH_ARGUMENT: [name: "[path]", description: string] = [
  "[path]",
  "the same as --path",
];

/** The path a command acts on: its option, its last argument, the environment, or here. */
export const mountPath = (option: string | undefined, argument?: string): string =>
  option ?? argument ?? Deno.env.get("SCOUTFS_MOUNT_PATH") ?? ".";

/** Of commands that print a list. */
export const JSON_LINES = ["--json", "print one JSON object a line"] as const;
/** Of commands that print one thing. */
export const JSON_OBJECT = ["--json", "print one JSON object"] as const;

/**
 * Of arguments that may be left out, the last one as a path if it can be nothing else: it has a slash,
 * or is `.` or `..`.
 */
export function takePath(
  given: readonly (string | undefined)[],
): { path: string | undefined; rest: string[] } {
  const rest = given.filter((arg) => arg !== undefined);
  const last = rest.at(-1);
  const isPath = last !== undefined && (last.includes("/") || last === "." || last === "..");
  return { path: isPath ? rest.pop() : undefined, rest };
}
