/**
 * The `scoutfs` command line (interfaces §11). It finds the command, loads only that command's
 * file, and runs it. It then converts the result or error into the exit status and the messages
 * that scripts expect. It prints stack traces only with SCOUTFS_DEBUG=1.
 */

import { Command, CommanderError, type Option } from "@commander-js/extra-typings";
import config from "../deno.json" with { type: "json" };
import { EIO, errnoName, strerror } from "../format/errno.ts";
import { printable } from "../format/text.ts";
import { COMMANDS } from "./commands.ts";
import { ERROR, logsToJournal } from "./terminal/journal.ts";
import { COMMAND_GROUPS, type CommandEntry, UsageError } from "./terminal/command.ts";
import { errnoOfFailure, printError, printLine, tryPrintError } from "./terminal/output.ts";
import { Refusal } from "../fs/volume/refusal.ts";
import { exitIfNotPermitted } from "./terminal/permissions.ts";
import { PreferredSpelling } from "./terminal/spellings.ts";

/** The default exit statuses. 64 is EX_USAGE of sysexits.h. */
const STATUSES = { usage: 64, failure: 1 };

function usageText(): string {
  const lines = ["usage: scoutfs <command> [options] [arguments]"];
  for (const group of COMMAND_GROUPS) {
    const entries = COMMANDS.filter((c) => c.group === group);
    if (entries.length === 0) continue;
    lines.push("", `${group}:`);
    for (const c of entries) lines.push(`  ${c.name} ${c.synopsis}`, `    ${c.summary}`);
  }
  lines.push("", "Supported format version: 1-2");
  return lines.join("\n");
}

/**
 * A short tutorial. It is printed at the end of the help, so that it stays on the screen. A test
 * runs these commands.
 */
const FIRST_STEPS = `
To try a volume and its archive, run this as root in an empty directory:
    scoutfs mkfs --size 1G meta.img data.img && mkdir mnt
    scoutfs mount -o metadev_path=meta.img,quorum_slot_nr=0 data.img mnt
    scoutfs archive init -c try.toml --mount mnt --directory copies --spool spool
    seq 100000 >original && cp original mnt/file
    scoutfs archive release -c try.toml --wait mnt/file   # copy it, free its space
    scoutfs archive run -c try.toml --once                # write a restore point
    scoutfs archive compare -c try.toml original mnt/file # check the original
    rm mnt/file
    scoutfs archive restore -c try.toml mnt/file          # undelete it
    scoutfs archive stage -c try.toml mnt/file            # bring its data back
    cmp original mnt/file
    scoutfs umount mnt

Each command explains itself: scoutfs COMMAND --help`;

/** Runs one command line; returns the exit status. */
export async function main(args: readonly string[]): Promise<number> {
  const [first, ...rest] = args;
  if (first === undefined) {
    printError(usageText());
    return 1;
  }
  if (first === "help" && rest.length > 0) {
    // Drop the options, because an option could take the appended "--help" as its value. The
    // command would then really run.
    return main([rest[0], ...rest.slice(1).filter((word) => !word.startsWith("-")), "--help"]);
  }
  if (first === "--help" || first === "-h" || first === "-?" || first === "help") {
    return say("help", [usageText(), FIRST_STEPS]);
  }
  if (first === "--version") return say("version", [`scoutfs ${config.version}`]);
  const entry = COMMANDS.find((c) => c.name === first);
  if (entry === undefined) {
    printError(`scoutfs: unrecognized command: '${printable(first)}'`);
    printError(suggestion(first));
    return 1;
  }
  return await runCommand(entry, rest);
}

/** Returns a hint for an unknown command: a similar command's name, or else how to list them. */
function suggestion(name: string): string {
  const program = new Command("scoutfs").exitOverride().configureOutput({ writeErr: () => {} });
  for (const c of COMMANDS) program.command(c.name);
  try {
    program.parse([name], { from: "user" });
  } catch (e) {
    const near = e instanceof CommanderError ? /\(Did you mean .*\)/.exec(e.message) : null;
    if (near !== null) return near[0];
  }
  return "`scoutfs --help' lists the commands.";
}

/** Prints the help or the version, and returns the exit status. */
function say(name: string, lines: readonly string[]): number {
  try {
    for (const line of lines) printLine(line);
    return 0;
  } catch (e) {
    return report(name, e, STATUSES);
  }
}

async function runCommand(entry: CommandEntry, args: string[]): Promise<number> {
  let statuses = { usage: STATUSES.usage, failure: entry.unloadable ?? STATUSES.failure };
  let typed = entry.name;
  try {
    const { command: spec } = await entry.load();
    statuses = spec.statuses ?? STATUSES;
    const command = new Command(entry.name)
      .description(entry.summary + ".")
      .helpOption("-?, --help", "show this help")
      .allowExcessArguments(false)
      .exitOverride()
      .configureOutput({ writeErr: () => {}, writeOut: (text) => printLine(text.trimEnd()) });
    spec.setup(command as Command);
    command.addHelpText("after", `\nExample:\n  scoutfs ${entry.example}`);
    const sub = command.commands.find((c) => c.name() === args[0]);
    typed = wholeName(command as Command, args);
    const expanded = expandPrefixes(args, [...command.options, ...sub?.options ?? []]);
    if (usageAsked(expanded)) {
      printLine(`Usage: ${command.createHelp().commandUsage(sub ?? command)}`);
      return 0;
    }
    await command.parseAsync(expanded, { from: "user" });
    return Number(Deno.exitCode);
  } catch (e) {
    return report(entry.name, e, statuses, typed);
  }
}

/**
 * Returns the command's name for usage errors, including the subcommands in `args`. A command
 * without subcommands gets only its bare name, as in the reference implementation's messages.
 */
function wholeName(command: Command, args: readonly string[]): string {
  if (command.commands.length === 0) return command.name();
  const names = ["scoutfs", command.name()];
  for (const arg of args) {
    const sub = command.commands.find((c) => c.name() === arg);
    if (sub !== undefined) names.push((command = sub as Command).name());
  }
  return names.join(" ");
}

/** Completes long options that were given as an unambiguous prefix, as GNU programs do. */
function expandPrefixes(args: readonly string[], declared: readonly Option[]): string[] {
  const options = [...declared.flatMap(({ long }) => long ?? []), "--help", "--usage"];
  const second = declared.filter((o) => o instanceof PreferredSpelling).map(({ long }) => long);
  const out: string[] = [];
  let ended = false;
  for (const arg of args) {
    if (arg === "--") ended = true;
    if (ended || !/^--[^=]/.test(arg)) {
      out.push(arg);
      continue;
    }
    const [name, value] = splitOnce(arg, "=");
    const all = options.filter((o) => o.startsWith(name));
    const first = all.filter((o) => !second.includes(o)), matching = first.length > 0 ? first : all;
    if (matching.length === 1 || options.includes(name)) {
      const full = options.includes(name) ? name : matching[0] as string;
      out.push(value === undefined ? full : `${full}=${value}`);
    } else if (matching.length > 1) {
      throw new UsageError(
        `option '${name}' is ambiguous; possibilities: ${matching.map((o) => `'${o}'`).join(" ")}`,
      );
    } else out.push(arg);
  }
  return out;
}

function usageAsked(args: readonly string[]): boolean {
  const end = args.indexOf("--");
  return args.slice(0, end < 0 ? args.length : end).includes("--usage");
}

function splitOnce(text: string, separator: string): [string, string | undefined] {
  const at = text.indexOf(separator);
  return at < 0 ? [text, undefined] : [text.slice(0, at), text.slice(at + 1)];
}

/** Reports on standard error why a command failed, and returns the exit status. */
function report(name: string, e: unknown, statuses: typeof STATUSES, typed = name): number {
  exitIfNotPermitted(e);
  if (e instanceof CommanderError && e.exitCode === 0) return 0;
  if (Deno.env.get("SCOUTFS_DEBUG") === "1" && e instanceof Error) {
    complain(e.stack ?? e.message);
  }
  if (e instanceof CommanderError || e instanceof UsageError) {
    const lines = e.message.replace(/^error: /, "").split(/\n(?=\(Did you mean)/);
    complain(`${typed}: ${lines.map(printable).join("\n")}`);
    complain(`Try \`${typed} --help' or \`${typed} --usage' for more information.`);
    return statuses.usage;
  }
  const known = errnoOfFailure(e);
  const errno = known ?? EIO;
  // Escape the whole message, because paths and other user input can appear anywhere in it.
  const lines = e instanceof Refusal ? e.reasons : [e instanceof Error ? e.message : String(e)];
  const message = lines.map(printable).join("\n");
  if (known === undefined) complain(`internal error: ${message}`);
  else if (message !== errnoName(errno)) complain(message);
  complain(`scoutfs: ${name} failed: ${strerror(errno)} (${errno})`);
  return statuses.failure;
}

function complain(text: string): void {
  tryPrintError(logsToJournal() ? text.replace(/^/gm, `<${ERROR}>`) : text);
}
