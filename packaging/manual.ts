/**
 * Manual pages and shell completions, made of what `scoutfs --help` and `scoutfs COMMAND --help` are made
 * of: the table of commands and the options that each command declares.
 */

import { Command } from "@commander-js/extra-typings";
import { COMMANDS } from "../cli/commands.ts";
import { OPTION_HELP } from "../cli/mount/option_help.ts";
import type { CommandEntry } from "../cli/terminal/command.ts";
import config from "../deno.json" with { type: "json" };

interface Described {
  readonly entry: CommandEntry;
  /** Flags as in `-f, --force`, and their meaning. */
  readonly options: readonly (readonly [flags: string, meaning: string])[];
}

/** Every command with its options. */
export async function describeCommands(): Promise<Described[]> {
  return await Promise.all(COMMANDS.map(async (entry) => {
    const command = new Command(entry.name);
    (await entry.load()).command.setup(command as Command);
    return { entry, options: command.options.map((o) => [o.flags, o.description] as const) };
  }));
}

/** Text for troff: no character of it is a request or an escape. */
const troff = (text: string): string =>
  text.replaceAll("\\", "\\e").replaceAll("-", "\\-").replace(/^([.'])/gm, "\\&$1");

const head = (name: string, summary: string): string =>
  `.TH ${name.toUpperCase()} 8 "" "scoutfs ${config.version}" "System administration"\n` +
  `.SH NAME\n${name} \\- ${troff(summary)}\n`;

const entryOf = (what: string, meaning: string): string =>
  `.TP\n.B ${troff(what)}\n${troff(meaning)}\n`;

/** Pages by file name. */
export function manualPages(commands: readonly Described[]): Map<string, string> {
  const body = commands.map(({ entry, options }) =>
    `.SS scoutfs ${troff(`${entry.name} ${entry.synopsis}`)}\n${troff(entry.summary)}.\n` +
    options.map(([flags, meaning]) => entryOf(flags, meaning)).join("") +
    `.PP\nExample:\n.PP\n.RS\n.B scoutfs ${troff(entry.example)}\n.RE\n`
  );
  const options = OPTION_HELP.map(([option, meaning]) => entryOf(option, `${meaning}.`)).join("");
  const see = (...pages: string[]): string =>
    `.SH SEE ALSO\n${pages.map((page) => `.BR ${page} (8)`).join(",\n")}\n`;
  const forwarded = (name: string, command: string, summary: string): [string, string] => [
    `${name}.8`,
    `${head(name, summary)}.SH SYNOPSIS\n.B ${name}\n[options] arguments\n.SH DESCRIPTION\n` +
    `The same as\n.BR "scoutfs ${command}" ,\nwhere\n.BR ${command} (8)\nlooks for it.\n${
      see("scoutfs", command)
    }`,
  ];
  return new Map([
    [
      "scoutfs.8",
      head("scoutfs", "make, mount, check and search ScoutFS volumes") +
      ".SH SYNOPSIS\n.B scoutfs\ncommand [options] [arguments]\n.SH DESCRIPTION\n" +
      "ScoutFS is a clustered archival filesystem on two shared devices: metadata and data.\n" +
      `.SH COMMANDS\n${body.join("")}${see("mount.scoutfs", "fsck.scoutfs")}`,
    ],
    [
      "mount.scoutfs.8",
      head("mount.scoutfs", "mount a ScoutFS volume") +
      ".SH SYNOPSIS\n.B mount \\-t scoutfs \\-o metadev_path=PATH[,option...]\nDATA\\-DEVICE MOUNTPOINT\n" +
      ".SH DESCRIPTION\nCalled by\n.BR mount (8).\nA line of\n.IR /etc/fstab :\n.PP\n.RS\n" +
      "/dev/sdc /mnt scoutfs metadev_path=/dev/sdb,quorum_slot_nr=0,_netdev 0 0\n.RE\n" +
      `.SH OPTIONS\n${options}.SH EXIT STATUS\n0 mounted, 1 wrong use, 32 failure.\n` +
      see("scoutfs", "mount"),
    ],
    ["mount.fuseblk.scoutfs.8", ".so man8/mount.scoutfs.8\n"],
    ["mount.fuse.scoutfs.8", ".so man8/mount.scoutfs.8\n"],
    forwarded("umount.fuse.scoutfs", "umount", "unmount a ScoutFS volume that has no block device"),
    forwarded("fsck.scoutfs", "fsck", "check and repair a ScoutFS volume"),
    forwarded("mkfs.scoutfs", "mkfs", "make a ScoutFS volume"),
  ]);
}

/** The words that options begin with, e.g. `-f --force`. */
const optionWords = (
  { options }: Described,
): string[] => [
  ...options.flatMap(([flags]) => flags.match(/(?<=^|[ ,])--?[\w-]+/g) ?? []),
  "--help",
];

export function bashCompletion(commands: readonly Described[]): string {
  const names = commands.map((c) => c.entry.name).join(" ");
  const cases = commands.map((c) => `    ${c.entry.name}) words="${optionWords(c).join(" ")}" ;;`);
  return `# Completion of scoutfs for bash.
_scoutfs() {
  local word=\${COMP_WORDS[COMP_CWORD]} words=
  if [ "$COMP_CWORD" -eq 1 ]; then
    words="${names} help --help --version"
  elif [[ $word == -* ]]; then
    case \${COMP_WORDS[1]} in
${cases.join("\n")}
    esac
  fi
  mapfile -t COMPREPLY < <(compgen -W "$words" -- "$word")
}
complete -o default -F _scoutfs scoutfs
`;
}

export function fishCompletion(commands: readonly Described[]): string {
  const quote = (text: string): string => `'${text.replaceAll(/[\\']/g, "\\$&")}'`;
  const lines = commands.flatMap(({ entry, options }) => [
    `complete -c scoutfs -n __fish_use_subcommand -f -a ${entry.name} -d ${quote(entry.summary)}`,
    ...options.map(([flags, meaning]) => {
      const long = /--([\w-]+)/.exec(flags)?.[1], short = /(?:^|[ ,])-(\w)\b/.exec(flags)?.[1];
      const names = (long === undefined ? "" : ` -l ${long}`) +
        (short === undefined ? "" : ` -s ${short}`);
      const when = quote(`__fish_seen_subcommand_from ${entry.name}`);
      return `complete -c scoutfs -n ${when}${names} -d ${quote(meaning)}`;
    }),
  ]);
  return `# Completion of scoutfs for fish.\n${lines.join("\n")}\n`;
}

export function zshCompletion(commands: readonly Described[]): string {
  const quote = (text: string): string => `'${text.replaceAll("'", `'\\''`)}'`;
  const names = commands.map(({ entry }) => `    ${quote(`${entry.name}:${entry.summary}`)}`);
  const cases = commands.map((c) =>
    `    ${c.entry.name}) compadd -- ${optionWords(c).join(" ")} ;;`
  );
  return `#compdef scoutfs
local -a commands=(
${names.join("\n")}
)
if (( CURRENT == 2 )); then
  _describe command commands
elif [[ $words[CURRENT] == -* ]]; then
  case $words[2] in
${cases.join("\n")}
  esac
else
  _files
fi
`;
}
