/**
 * `scoutfs archive SUBCOMMAND`: declares the subcommands and their arguments. Each subcommand loads
 * its code from cli/archive/ only when it runs.
 */

import { Help } from "@commander-js/extra-typings";
import { EPERM } from "../format/errno.ts";
import { FsError } from "../fs/io/errors.ts";
import { addLessons } from "./archive/help.ts";
import { questionCommands } from "./archive/question_commands.ts";
import { type Common, Report } from "./archive/report.ts";
import { requestCommands, SERVER } from "./archive/request_commands.ts";
import { serveCommands } from "./archive/serve_commands.ts";
import { exitOnUncaughtErrors } from "./archive/uncaught.ts";
import { type Command, type CommandSpec, UsageError } from "./terminal/command.ts";
import { lazyImports } from "./terminal/lazy.ts";
import { respell } from "./terminal/spellings.ts";

const lazy = lazyImports(import.meta);
const loadCatalog = lazy<typeof import("./archive/catalog.ts")>("./archive/catalog.ts");
const loadCompare = lazy<typeof import("./archive/compare.ts")>("./archive/compare.ts");
const loadExport = lazy<typeof import("./archive/export.ts")>("./archive/export.ts");
const loadFiles = lazy<typeof import("./archive/files.ts")>("./archive/files.ts");
const loadImport = lazy<typeof import("./archive/import.ts")>("./archive/import.ts");
const loadInit = lazy<typeof import("./archive/init.ts")>("./archive/init.ts");
const loadLog = lazy<typeof import("./archive/log.ts")>("./archive/log.ts");
const loadMount = lazy<typeof import("./archive/mount.ts")>("./archive/mount.ts");
const loadPage = lazy<typeof import("./archive/page/command.ts")>("./archive/page/command.ts");
const loadPin = lazy<typeof import("./archive/pin.ts")>("./archive/pin.ts");
const loadReclaim = lazy<typeof import("./archive/reclaim.ts")>("./archive/reclaim.ts");
const loadRecoverConfig = lazy<typeof import("./archive/recover_config.ts")>(
  "./archive/recover_config.ts",
);
const loadRehearse = lazy<typeof import("./archive/rehearse.ts")>("./archive/rehearse.ts");
const loadRun = lazy<typeof import("./archive/run.ts")>("./archive/run.ts");
const loadStatus = lazy<typeof import("./archive/status.ts")>("./archive/status.ts");
const loadTape = lazy<typeof import("./archive/tape.ts")>("./archive/tape.ts");
const loadTop = lazy<typeof import("./archive/top.ts")>("./archive/top.ts");
const loadUpgrade = lazy<typeof import("./archive/upgrade.ts")>("./archive/upgrade.ts");
const loadUserStatus = lazy<typeof import("./archive/user_status.ts")>("./archive/user_status.ts");
const loadVerify = lazy<typeof import("./archive/verify.ts")>("./archive/verify.ts");

const DRY_RUN = ["-n, --dry-run", "show what would be done, and change nothing"] as const;
const RECURSIVE = ["-r, --recursive", "take all files below directories"] as const;

const FILES_FROM = [
  "--files-from <file>",
  "read paths from this file, one on each line or ended by NUL; - is standard input",
] as const;

const repeated = (value: string, earlier: string[] = []) => [...earlier, value];

const FILE_COMMANDS = [
  ["copy", "Copy files to their targets now", "wait for targets that are away"],
  [
    "release",
    "Free the blocks of files whose copies are verified",
    "first copy the files that lack a copy",
  ],
] as const;

/** Runs a subcommand: `asRoot` for root, and otherwise `asUser`, which by default refuses. */
type Perform = (asRoot: Work, asUser?: Work) => Promise<void>;
type Work = (report: Report) => Promise<void>;

function refuseUser(): never {
  const allowed =
    "`scoutfs archive status PATH`, `stage`, `requests`, `wait`, `cancel`, `compare`, `find`, " +
    "`du` and `quota`";
  throw new FsError(EPERM, `only root can do this; other users can run ${allowed}`);
}

const performer = (common: () => Common): Perform => async (asRoot, asUser = refuseUser) => {
  exitOnUncaughtErrors();
  using report = new Report(common());
  await report.attempt(() => (Deno.uid() === 0 ? asRoot : asUser)(report));
};

function requirePaths(paths: readonly string[], { filesFrom }: { filesFrom?: string }): void {
  if (paths.length > 0 || filesFrom !== undefined) return;
  throw new UsageError("give paths or --files-from");
}

function agentCommands(c: Command, perform: Perform): void {
  c.command("init").description("Begin an archive, or test and label its new targets")
    .option("--mount <path>", "first write the configuration file, for the volume mounted here")
    .option("--directory <path>", "with --mount: the directory that gets the copies")
    .option(
      "--s3 <url>",
      "with --mount: the bucket instead; its keys are in s3.key, beside the file",
    )
    .option("--encrypt <file>", "with --mount: encrypt the copies with this key of age-keygen")
    .option("--plain", "accept a new bucket without encryption; needed with --s3, and for http://")
    .option("--system-disk", "accept a new directory on the system disk as a file's only copy")
    .option(
      "--spool <path>",
      "with --mount: a local directory for work in progress (default: /var/spool/scoutfs)",
    )
    .option(
      "--replace <target>",
      "this target is lost or was drained: take the empty place, to be refilled; may be repeated",
      repeated,
    )
    .option("--format <number>", "of a new archive: 1 or 2 for older agents (default: 3)")
    .option(...DRY_RUN)
    .action((o) => perform(async (r) => (await loadInit()).init(r, o)));
  c.command("upgrade").description("Bring the archive to format 3, which older agents refuse")
    .option(...DRY_RUN)
    .action((o) => perform(async (r) => (await loadUpgrade()).upgradeAll(r, o)));
  c.command("run").description("Run the agent, which copies, releases and stages by itself")
    .option("--once", "copy what is due, release, write a restore point and exit")
    .option(
      "--stage-only",
      "only stage for this node's readers, and leave the rest to other agents",
    )
    .action(({ once, stageOnly = false }) => {
      if (once && stageOnly) throw new UsageError("--once and --stage-only exclude each other");
      return perform(async (r) => {
        const { onePass, serve } = await loadRun();
        await (once ? onePass(r) : serve(r.options.config, stageOnly));
      });
    });
}

function watchCommands(c: Command, perform: Perform): void {
  c.command("top").description("Show what all agents and drives do, and who waits for what")
    .option("-d, --delay <seconds>", "between two updates, 1 to 3600", "2")
    .option(
      "-n, --iterations <count>",
      "end after so many updates; default: 1, unless on a terminal",
    )
    .action((o) => perform(async (r) => (await loadTop()).top(r, o)));
  c.command("log").description("Show the recent failures of all agents, and what became of them")
    .option("--since <time>", 'only from then on: yesterday, "12h ago", "2026-03-01 18:00"')
    .action((o) => perform(async (r) => (await loadLog()).log(r, o)));
}

function fileCommands(c: Command, perform: Perform): void {
  c.command("status").description("Show the state of the archive, or of files and trees")
    .argument("[path...]").option(RECURSIVE[0], "the default: take all files below directories")
    .option("--space", "say what holds the data device, however full it is")
    .option(...SERVER)
    .action((paths, o) => {
      if (o.space && paths.length > 0) throw new UsageError("--space takes no paths: use du");
      if (o.server !== undefined) {
        if (paths.length === 0) throw new UsageError("--server needs paths");
        const work: Work = async (r) => (await loadUserStatus()).remoteStatus(r, paths, o.server!);
        return perform(work, work);
      }
      return perform(
        async (r) => (await loadStatus()).status(r, paths, o),
        paths.length === 0 ? refuseUser : async (r) => (await loadUserStatus()).status(r, paths),
      );
    });
  for (const [verb, description, wait] of FILE_COMMANDS) {
    const sub = c.command(verb).description(description).argument("[path...]").option(...FILES_FROM)
      .option(...RECURSIVE).option("-w, --wait", wait).option(...DRY_RUN);
    if (verb === "release") {
      sub.option("-f, --force", "also files that are pinned, kept by a rule, or open for writing");
    }
    sub.action((paths, o) => {
      requirePaths(paths, o);
      return perform(async (r) => (await loadFiles()).act(r, verb, paths, o));
    });
  }
  c.command("compare").description(
    "Check that a file or tree is in the archive, with all its copies",
  )
    .argument("<original>", "a file or directory anywhere else")
    .argument("<path>", "its counterpart in the volume; nothing is staged")
    .option(
      "--other-storage",
      "confirm that an original on SMB or FUSE is not the volume's own file",
    )
    .option(...SERVER)
    .action((original, path, o) => {
      const work: Work = async (r) => (await loadCompare()).compare(r, original, path, o);
      return perform(work, work);
    });
  c.command("rescan").description("Apply changed rules to all files; it may order thaws").option(
    ...DRY_RUN,
  )
    .action((o) => perform(async (r) => (await loadFiles()).rescanAll(r, o)));
  c.command("verify").description("Check the copies of files or trees, and repair the bad ones")
    .argument("[path...]", "default: all").option(
      RECURSIVE[0],
      "the default: take all files below directories",
    )
    .option("--online", "compare the files' online data with their checksums instead")
    .option("--repair", "with --online: bring good data back, and keep the damaged bytes aside")
    .option(...DRY_RUN)
    .action((paths, o) => {
      if (o.repair && !o.online) {
        throw new UsageError("--repair needs --online; bad copies are repaired without it");
      }
      return perform(async (r) => (await loadVerify()).verifyPaths(r, paths, o));
    });
}

function pinCommands(c: Command, perform: Perform): void {
  c.command("pin").description("Keep files or trees online, and have the agent stage them")
    .argument("[path...]")
    .option("--for <duration>", 'such as 30d or "2 weeks"; default: no end')
    .option("--until <time>", 'such as "2030-03-01 14:00"')
    .option("-l, --list", "list all pins, or those on, above and below the paths")
    .option(...FILES_FROM).option(
      RECURSIVE[0],
      "with --files-from: take all files below the listed directories",
    )
    .option("-w, --wait", "stage what is offline now, and wait for it").option(...DRY_RUN)
    .action((paths, o) => {
      if (o.for !== undefined && o.until !== undefined) {
        throw new UsageError("--for and --until exclude each other");
      }
      if (o.list && (o.for ?? o.until ?? o.filesFrom ?? o.wait) !== undefined) {
        throw new UsageError("--list excludes --for, --until, --files-from and --wait");
      }
      if (o.list) return perform(async (r) => (await loadPin()).showPins(r, paths));
      requirePaths(paths, o);
      return perform(async (r) => (await loadPin()).pinPaths(r, paths, o));
    });
  c.command("unpin").description("Let pinned files or trees be released again")
    .argument("[path...]").option(...FILES_FROM)
    .option(RECURSIVE[0], "also remove the pins below directories").option(...DRY_RUN)
    .action((paths, o) => {
      requirePaths(paths, o);
      return perform(async (r) => (await loadPin()).unpinPaths(r, paths, o));
    });
}

function catalogCommands(c: Command, perform: Perform): void {
  c.command("versions").description("List the archived versions of a path").argument("<path>")
    .action((path) => perform(async (r) => (await loadCatalog()).versions(r, path)));
  c.command("restore").description("Bring back deleted files, old versions or a lost volume")
    .argument("[path...]")
    .option("--all", "the whole volume")
    .option(...FILES_FROM)
    .option("--deleted", "also the last version of each file that was deleted below the paths")
    .option("--dropped", "the files that fsck has dropped")
    .option("--since <time>", "with --deleted: only what was deleted after that time")
    .option("--at <time>", 'as it was then: "2026-03-01 14:00", "2h ago"')
    .option(
      "--to <directory>",
      "restore below this directory of the volume: a/b becomes DIRECTORY/a/b",
    )
    .option("--old-permissions", "do not close the files and directories that were closed later")
    .option("--from <target>", "read the catalog from this target only")
    .option(
      "--thaw",
      "also search cold storage for files that no restore point lists; this is billed",
    )
    .option(
      "--first <path>",
      "restore this before the rest; may be repeated",
      (path: string, earlier: string[] = []) => [...earlier, path],
    )
    .option("--share <k/n>", "with --all: do one of n shares, while other nodes do the rest")
    .option(...DRY_RUN)
    .action((paths, o) => {
      if (o.share !== undefined && !o.all) throw new UsageError("--share needs --all");
      const hasPaths = paths.length > 0 || o.filesFrom !== undefined;
      if (o.dropped && (hasPaths || o.all || o.deleted || (o.at ?? o.from) !== undefined)) {
        throw new UsageError("--dropped excludes paths, --all, --deleted, --at and --from");
      }
      if (!o.dropped && !o.all === !hasPaths) {
        throw new UsageError("give either paths or --all");
      }
      if (o.since !== undefined && !o.deleted) throw new UsageError("--since needs --deleted");
      if (o.deleted && (o.all || (o.at ?? o.from) !== undefined)) {
        throw new UsageError("--deleted excludes --all, --at and --from");
      }
      return perform(async (r) => (await loadCatalog()).restorePaths(r, paths, o));
    });
  c.command("adopt").description("Make this volume the owner of the targets, after a restore")
    .option("-f, --force", "even if the old volume has written to them since the restore began")
    .option(...DRY_RUN)
    .action((o) => perform(async (r) => (await loadCatalog()).adoptTargets(r, o)));
  c.command("recover-config").description("Print the configuration that a target has stored")
    .option("--directory <path>", "of the target; default: the targets of the configuration")
    .option("--s3 <url>", "of the target, if that is a bucket")
    .option("--credentials <file>", "with --s3: the file with the bucket's keys")
    .option("--encrypt <file>", "a secret key, if the target is encrypted")
    .option(
      "--writers <key>",
      "with --encrypt: the public key of a lost key of the agent; may be repeated",
      repeated,
    )
    .option("--compress", "the target is compressed")
    .option("--number <number>", "an earlier configuration; default: the last")
    .action((o) => perform(async (r) => (await loadRecoverConfig()).recoverConfig(r, o)));
}

function importCommand(c: Command, perform: Perform): void {
  c.command("import").description("Bring in a directory, a bucket, or tar and zip files")
    .usage("[options] <source...> <path>").argument("<paths...>")
    .option(
      "--checksums <file>",
      "a list of sha256sum or its kin, or a BagIt manifest; may be repeated",
      repeated,
    )
    .option("--drop-checksums", "take back the lists of earlier imports")
    .option(
      "--exclude <pattern>",
      "leave these paths out, as in .gitignore; may be repeated",
      repeated,
    )
    .option("--delete", "remove what was imported, and the source no longer has")
    .option(
      "--max-unpacked <size>",
      "of a compressed source; default: 1 GiB and 1,000 times its size",
    )
    .option("--credentials <file>", "of a bucket: the file with its keys")
    .option("--region <name>", "of a bucket, where its address does not tell")
    .option("--ca <file>", "of a bucket: the certificates that its server is checked by")
    .option("--virtual-hosted", "the bucket is part of the host's name")
    .option("--forget", "take sources that no file needs out of the status; give no path")
    .option(...DRY_RUN)
    .action((paths, o) => perform(async (r) => (await loadImport()).importSources(r, paths, o)));
}

function exportCommand(c: Command, perform: Perform): void {
  c.command("export").description(
    "Write files of the archive to any filesystem, or as a tar stream",
  )
    .argument("[path...]", "default: all").option(...FILES_FROM)
    .option("--to <directory>", "write the volume's a/b as DIRECTORY/a/b; nothing is replaced")
    .option("--tar <file>", "write one tar stream instead; - is standard output")
    .option("--sums <file>", "also write a list for `sha256sum -c`")
    .option("--at <time>", 'as it was then: "2026-03-01 14:00", "2h ago"')
    .option("--from <target>", "read from this target only")
    .option("--thaw", "thaw the cold packs that are needed; this is billed")
    .option("--old-permissions", "do not close the files and directories that were closed later")
    .option("--spool <directory>", "for temporary files, in place of the configured spool")
    .option(...DRY_RUN)
    .action((paths, o) => {
      if ((o.to === undefined) === (o.tar === undefined)) {
        throw new UsageError("give either --to or --tar");
      }
      const work: Work = async (r) => (await loadExport()).exportTo(r, paths, o);
      return perform(work, work);
    });
}

function mountCommand(c: Command, perform: Perform): void {
  c.command("mount").description("Show each restore point as a read-only folder, until unmounted")
    .argument("<directory>")
    .option("--tape", "let readers load cartridges")
    .option("--thaw", "let readers order thaws of cold packs; this is billed")
    .option("--refresh <duration>", "look for new restore points at most so often", "10s")
    .action((directory, o) =>
      perform(async (r) => (await loadMount()).mountPast(r.options.config, directory, o))
    );
}

const TAPE_COMMANDS = [
  ["label", "[barcode...]", "Label blank cartridges; without barcodes, all new ones"],
  ["list", null, "List the cartridges"],
  ["export", "<barcode...>", "Move cartridges to the mail slots"],
  ["import", "[barcode...]", "Load cartridges from the mail slots, and check those named"],
  ["save", null, "Write the catalog to tape now"],
  ["rebuild", "[barcode...]", "Rebuild the records of cartridges by reading them"],
  ["forget", "<barcode...>", "Drop the records of cartridges that are lost"],
  ["disable", "<drive-or-barcode...>", "Take drives or cartridges out of service"],
  ["enable", "[drive-or-barcode...]", "Put them back; without names, all that have failed"],
  ["test", "<barcode...>", "Try all drives with blank cartridges, and measure their speed"],
] as const;

function tapeCommands(c: Command, perform: Perform): void {
  const tape = c.command("tape").description("Label, list and move cartridges; test drives");
  for (const [verb, barcodes, description] of TAPE_COMMANDS) {
    const sub = tape.command(verb).description(description)
      .option("--target <name>", "the tape target, if there are several");
    if (barcodes !== null) sub.argument(barcodes);
    if (verb === "label") sub.option("--reuse", "erase cartridges that have no pack any more");
    if (verb === "test") sub.option("--size <bytes>", "how much each drive writes", "20GiB");
    else if (verb !== "list") sub.option(...DRY_RUN);
    sub.action(() => perform(async (r) => (await loadTape()).tape(r, verb, sub.args, sub.opts())));
  }
  tape.exitOverride((e) => {
    if (e.code !== "commander.help" || e.exitCode === 0) throw e;
    throw new UsageError(`must provide one of: ${TAPE_COMMANDS.map(([verb]) => verb).join(", ")}`);
  });
}

function reclaimCommands(c: Command, perform: Perform): void {
  c.command("reclaim").description(
    "Expire old restore points, and free unused space on the targets",
  )
    .option("--audit", "read the whole catalog and list all packs, even with nothing to do")
    .option("--trust-clock", "go on although the clock has jumped: it is right")
    .option("--shorten-keep", "go on although catalog.keep was shortened: that is intended")
    .option(
      "--give-up-points",
      "drop restore points that cannot be read or repaired, and those that depend on them",
    )
    .option("--give-up-dropped", "let the files that fsck has dropped expire like deleted ones")
    .option(...DRY_RUN)
    .action((o) => perform(async (r) => (await loadReclaim()).reclaimAll(r, o)));
  c.command("drain").description("Move all packs off a target or a cartridge, without staging")
    .argument("<target>")
    .option("--to <targets>", "where its packs go, with commas; default: those in every rule")
    .option("--keep", "copy the packs and delete none: for a target that rules still name")
    .option("--cartridge <barcode>", "only this one, onto other cartridges of the target")
    .option(...DRY_RUN)
    .action((target, o) => {
      if (o.cartridge && (o.to || o.keep)) {
        throw new UsageError("--cartridge excludes --onto and --keep");
      }
      return perform(async (r) => (await loadReclaim()).drainTarget(r, target, o));
    });
}

function reportCommands(c: Command, perform: Perform): void {
  c.command("report").description("Write a web page of the tree, its growth, and the targets")
    .requiredOption("-o, --output <file>", "only root can read it; - is standard output")
    .action(({ output }) => perform(async (r) => (await loadPage()).writePage(r, output)));
  c.command("rehearse").description("Read a random sample of files back from each target alone")
    .argument("[target...]", "default: all")
    .option("--files <count>", "at most so many files of each target", "100")
    .option("--bytes <size>", "at most so many bytes of each target", "10GiB")
    .option("--loads <count>", "at most so many cartridges, or cold packs, of each target", "2")
    .option("--thaw", "thaw cold packs and wait for them; this is billed")
    .action((targets, o) =>
      perform(async (r) => (await loadRehearse()).rehearseTargets(r, targets, o))
    );
}

/**
 * The options that the help shows under another spelling, so that each flag in the help has one
 * meaning. The last two rows only hide an option that has no effect.
 */
const SPELLINGS: readonly (readonly [command: string, unlisted: string, shown?: string])[] = [
  ["stage", "--keep", "--for <duration>"],
  ["requests", "--files", "-l, --long"],
  ["rehearse", "--files", "--max-files <count>"],
  ["rehearse", "--bytes", "--max-bytes <size>"],
  ["rehearse", "--loads", "--max-loads <count>"],
  ["drain", "--to", "--onto <targets>"],
  ["status", "--recursive"],
  ["verify", "--recursive"],
];

export const command: CommandSpec = {
  setup(c) {
    const common = c.configureHelp({
      showGlobalOptions: true,
      commandUsage: (command) => `scoutfs ${new Help().commandUsage(command)}`,
      subcommandTerm: (command) => command.name(),
    })
      .option("-c, --config <file>", "the configuration", "/etc/scoutfs/archive.toml")
      .option("--json", "print one JSON object a line");
    const perform = performer(() => common.opts());
    for (
      const add of [
        agentCommands,
        watchCommands,
        fileCommands,
        requestCommands,
        serveCommands,
        pinCommands,
        questionCommands,
        catalogCommands,
        importCommand,
        exportCommand,
        mountCommand,
        tapeCommands,
        reclaimCommands,
        reportCommands,
      ]
    ) add(c, perform);
    for (const [name, ...flags] of SPELLINGS) {
      respell(c.commands.find((s) => s.name() === name)!, ...flags);
    }
    addLessons(c);
    c.exitOverride((e) => {
      if (e.code !== "commander.help" || e.exitCode === 0) throw e;
      throw new UsageError(`must provide one of: ${c.commands.map((s) => s.name()).join(", ")}`);
    });
  },
};
