/**
 * `scoutfs setup`: makes this host a member of a volume that `mkfs` has created. With `--check`, it
 * examines the host's existing setup instead.
 *
 * Invariants:
 * - The arguments and the host are checked before anything is changed.
 * - The command itself only reads the devices, and runs nothing on other hosts.
 */

import { EINVAL, ENOENT } from "../format/errno.ts";
import { printable } from "../format/text.ts";
import { FsError } from "../fs/io/errors.ts";
import { carryOut } from "./setup/apply.ts";
import {
  archiveFindings,
  examine,
  type Finding,
  statusFinding,
  unitFinding,
} from "./setup/checks.ts";
import { CONFIG_DIR, definedVolumes } from "./setup/definitions.ts";
import { planOf, withPlannedFiles } from "./setup/plan.ts";
import { type CommandSpec, UsageError } from "./terminal/command.ts";
import { printLine } from "./terminal/output.ts";

const LEVELS: readonly Finding["level"][] = ["ok", "warning", "error"];

const collect = (value: string, before: string[] = []): string[] => [...before, value];

export const command: CommandSpec = {
  setup(c) {
    c.argument("[meta-device]", "the volume's metadata device")
      .argument("[data-device]", "its data device")
      .argument("[mountpoint]", "an empty directory, which is made if it is missing")
      .option("--archive <TARGET>", "archive to this directory, or to https://HOST/BUCKET")
      .option("--encrypt", "with --archive: encrypt, by /etc/scoutfs/archive.key; made if missing")
      .option("--plain", "with --archive: do not encrypt; a bucket needs this or --encrypt")
      .option("--system-disk", "with --archive: accept a directory on the system disk")
      .option("-a, --address <ADDRESS[:PORT]>", "with several hosts: this host's IPv4 address")
      .option("--fence <WAY>", "with several hosts: scsi, ipmi, pdu, aws, or a command's full path")
      .option("--fence-args <ARGS>", "the command's arguments (default for ours: --restart)")
      .option(
        "--controller <ADDRESS=NAME>",
        "with ipmi: a host's controller; once for each",
        collect,
      )
      .option("--password-file <FILE>", "with ipmi: holds the controllers' password")
      .option("-o, --options <OPTIONS>", "further mount options", collect)
      .option("--name <NAME>", "of the unit scoutfs@NAME (default: the mount point's last name)")
      .option("-n, --dry-run", "check, show what would be done, and change nothing")
      .option(
        "-f, --force",
        "replace differing files, never the key; go on if another host is down",
      )
      .option("--check", "only examine the volumes that this host is set up for")
      .action(async (meta, data, mountpoint, { check, ...options }) => {
        if (check) {
          if (meta === undefined && Object.keys(options).length === 0) return await checkHost();
          throw new UsageError("--check takes no other arguments");
        }
        const { fence = "none", dryRun = false } = options;
        if (!meta || !data || !mountpoint) {
          throw new UsageError("must provide both devices and a mount point");
        }
        if (options.encrypt && options.plain) {
          throw new UsageError("--encrypt and --plain exclude each other");
        }
        if ((options.encrypt || options.plain) && options.archive === undefined) {
          throw new UsageError("--encrypt and --plain need --archive");
        }
        if (options.systemDisk && options.archive === undefined) {
          throw new UsageError("--system-disk needs --archive");
        }
        const plan = planOf({ ...options, meta, data, mountpoint, fence });
        const findings = await withPlannedFiles(
          plan,
          (dir) => examine(plan.volume, dir, options.force),
        );
        const failed = findings.find(({ level }) => level === "error");
        if (failed) throw new FsError(EINVAL, `${failed.text}; nothing was changed`);
        findings.forEach(show);
        for (const text of plan.warnings) show({ level: "warning", text });
        if (!await carryOut(plan, dryRun)) return;
        const status = await statusFinding(plan.volume);
        const ofArchive = status.level === "error" ? [] : await archiveFindings(plan.volume, true);
        const problems = [status, ...ofArchive].filter(({ level }) => level !== "ok");
        (problems.length > 0 ? problems : [status]).forEach(show);
        if (problems.some(({ level }) => level === "error")) Deno.exitCode = 1;
      });
  },
};

function show({ level, text }: Finding): void {
  printLine(`${level}: ${printable(text)}`);
}

async function checkHost(): Promise<void> {
  const volumes = definedVolumes();
  if (volumes.length === 0) {
    throw new FsError(ENOENT, `neither ${CONFIG_DIR} nor /etc/fstab sets a volume up`);
  }
  const unwell: string[] = [];
  let isLastWell = true;
  for (const volume of volumes) {
    printLine(printable(`${volume.mountpoint}, by ${volume.source}`));
    const findings = [...await examine(volume), unitFinding(volume)];
    const status = await statusFinding(volume);
    if (status.level !== "error") findings.push(...await archiveFindings(volume, false));
    // People read the last line as the result, so it is the worst finding.
    if (status.level !== "ok" || findings.every(({ level }) => level === "ok")) {
      findings.push(status);
    }
    findings.sort((a, b) => LEVELS.indexOf(a.level) - LEVELS.indexOf(b.level)).forEach(show);
    isLastWell = findings.at(-1)!.level === "ok";
    if (!isLastWell) unwell.push(volume.mountpoint);
  }
  if (unwell.length === 0) return;
  if (isLastWell) show({ level: "warning", text: `see above for ${unwell.join(", ")}` });
  Deno.exitCode = 1;
}
