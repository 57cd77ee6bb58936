/**
 * `scoutfs fenced`: the fencing daemon (interfaces §14), and the options that test fencing or
 * intervene in it. The daemon reads the configuration file of the reference's scoutfs-fenced, and
 * serves mounts of both this program and the kernel module.
 */

import { EINVAL, ENOENT } from "../format/errno.ts";
import { FsError } from "../fs/io/errors.ts";
import { runtimeDir, stateDir } from "../fs/sys/host_dirs.ts";
import { exactCommand } from "../fs/sys/programs.ts";
import { daemonLog } from "./daemon/log.ts";
import { logsToJournal } from "./terminal/journal.ts";
import { scanRequests } from "./fenced/scan.ts";
import { MODULE_ROOT } from "../fs/live/module_mounts.ts";
import { liveRecords } from "../fs/live/mount_records.ts";
import { parseNumber } from "./terminal/parse.ts";
import { type CommandSpec, UsageError } from "./terminal/command.ts";
import { printLine } from "./terminal/output.ts";
import { bytesOfText, printable } from "../format/text.ts";
import { exists } from "../fs/sys/paths.ts";
import { loadSmallFile, OversizedError } from "../fs/sys/small_file.ts";
import { FenceRunner } from "../net/fencing/command.ts";
import { HostRecords } from "../fs/sys/host_record.ts";
import { clearReservations } from "./fenced/clear.ts";
import { killMount } from "./fenced/kill.ts";
import { rehearse } from "./fenced/rehearse.ts";
import { pause } from "../fs/sys/pause.ts";
import { editedText } from "./terminal/edited.ts";
import { exitIfNotPermitted } from "./terminal/permissions.ts";
import { checkAll } from "./fenced/check.ts";
import { confirmOff } from "./fenced/is_off.ts";
import { confirmWasHere } from "./fenced/was_here.ts";

const CONFIG = "/etc/scoutfs/scoutfs-fenced.conf";
const PREFIX = "SCOUTFS_FENCED_";
/**
 * The default of `--wait`. A cluster takes 44 s to give up a host that has lost its power, and
 * fencing that host may take 30 s more.
 */
const WAIT_SECONDS = 120;

export const command: CommandSpec = {
  setup(c) {
    c.argument(
      "[mountpoint]",
      "with --test, --check or --is-off: this host's mount, if it has several",
    )
      .option("-1, --once", "look for requests once, serve them, and end")
      .option("-c, --config <FILE>", `configuration (default $${PREFIX}CONFIG_FILE or ${CONFIG})`)
      .option("-k, --kill <RID>", "kill that mount of this host; succeed only if it is proven dead")
      .option("--test <HOST>", "really fence that host's mount, and see the cluster recover")
      .option("--wait <SECONDS>", `how long --test waits for that (default ${WAIT_SECONDS})`)
      .option("--check", "ask whether each other host could be fenced, and fence none")
      .option("--is-off <HOST>", "confirm that a host which could not be fenced is switched off")
      .option("--was-here [META]", "confirm that a crashed mount at this host's address ran here")
      .option("-y, --yes", "with --is-off or --was-here: do not ask")
      .option("--clear <DEVICE...>", "remove the keys and the reservation that fence=scsi has left")
      .option("-f, --force", "with --clear: also the keys of mounts that may be running")
      .addHelpText(
        "after",
        `\nThe configuration is a shell fragment: ${PREFIX}RUN=COMMAND, ${PREFIX}RUN_ARGS="ARGS", ` +
          `${PREFIX}DELAY=SECONDS.\nCOMMAND gets ${PREFIX}REQ_RID and ${PREFIX}REQ_IP, and exits 0 ` +
          "only when that mount cannot write to the devices any more.",
      )
      .action(
        async (mountpoint, options) => {
          const { once, config, kill, test, wait, clear, force, check, isOff, wasHere, yes } =
            options;
          if (
            [kill ?? once, test, clear, check, isOff, wasHere].filter((given) =>
              given !== undefined
            )
              .length > 1
          ) {
            throw new UsageError(
              "--check, --is-off, --was-here, --test and --clear go with neither each other, nor --once, nor --kill",
            );
          }
          if (mountpoint !== undefined && (test ?? check ?? isOff) === undefined) {
            throw new UsageError("a mount point goes with --test, --check and --is-off only");
          }
          if (wait !== undefined && test === undefined) {
            throw new UsageError("--wait goes with --test only");
          }
          if (yes && (isOff ?? wasHere) === undefined) {
            throw new UsageError("--yes goes with --is-off and --was-here only");
          }
          if (force && clear === undefined) throw new UsageError("--force goes with --clear only");
          if (kill !== undefined) return await killMount(kill);
          if (clear !== undefined) return await clearReservations(clear, force === true);
          if (wasHere !== undefined) {
            return await confirmWasHere(wasHere === true ? null : wasHere, yes === true);
          }
          const path = config ?? Deno.env.get(`${PREFIX}CONFIG_FILE`) ?? CONFIG;
          if (isOff !== undefined) return await confirmOff(isOff, mountpoint, yes === true);
          if (check) {
            const isConfigured = config !== undefined || exists(path);
            return await checkAll(
              mountpoint,
              async () => isConfigured ? await readConfig(path) : null,
            );
          }
          if (test === undefined) {
            return await serveRequests(path, once === true);
          }
          await rehearse({
            host: test,
            mountpoint,
            waitSeconds: wait === undefined ? WAIT_SECONDS : parseNumber(wait, 1, 86_400),
            daemonCommand: () => readConfig(path),
            isDaemonMeant: config !== undefined,
          });
        },
      );
  },
};

async function serveRequests(path: string, once: boolean): Promise<void> {
  let reload = false;
  Deno.addSignalListener("SIGHUP", () => reload = true);
  let config = await readConfig(path);
  const env = {
    roots: [`${runtimeDir()}/fs/scoutfs`, MODULE_ROOT],
    runner: new FenceRunner(log),
    serving: new Set<string>(),
    runsHere,
    log,
  };
  for (;;) {
    const scan = scanRequests({ ...env, command: config });
    if (once) return void await scan;
    scan.catch((e: Error) => {
      // Exit if a permission is missing. Otherwise every scan would run the fence command again,
      // without ever answering the request.
      exitIfNotPermitted(e);
      log(`error: a request was not served: ${e.message}`);
    });
    await pause(config.delayMs);
    if (!reload) continue;
    reload = false;
    log("caught SIGHUP, reading the configuration again");
    config = await readConfig(path).catch((e: Error) => {
      log(`warning: ${e.message.replace(/, exiting$/, "")}; the previous configuration stays`);
      return config;
    });
  }
}

/**
 * Returns whether the mount with this hexadecimal rid is running on this host. The state directory
 * is checked too, because a mount that is still joining has no mount record yet.
 */
function runsHere(text: string): boolean {
  const rid = BigInt(`0x${text}`);
  return liveRecords(runtimeDir()).some((r) => r.rid === text) ||
    HostRecords.all(stateDir()).some((r) => r.runningAs(rid) !== null && !r.provablyDead(rid));
}

let journal: ((line: string) => void) | undefined;

function log(line: string): void {
  if (logsToJournal()) return (journal ??= daemonLog())(line);
  printLine(`[${new Date().toISOString().replace("T", " ").replace("Z", "")}] ${printable(line)}`);
}

interface Config {
  readonly run: string;
  readonly args: string[];
  readonly delayMs: number;
}

/**
 * Runs the configuration file, a shell fragment, in bash. Returns its environment as NAME=VALUE.
 */
async function variablesOf(path: string): Promise<string[]> {
  const unreadable = new FsError(ENOENT, `${path}: cannot be read as configuration, exiting`);
  const saved = await loadSmallFile(path).catch((e) =>
    Promise.reject(e instanceof OversizedError ? e : unreadable)
  );
  const shell = exactCommand("bash", ["-c", "set -a; . <(cat) >&2 && env -0", path], {
    stdin: "piped",
    stdout: "piped",
  }).spawn();
  await ReadableStream.from([bytesOfText(editedText(saved))]).pipeTo(shell.stdin);
  const { success, stdout } = await shell.output();
  if (!success) throw unreadable;
  return new TextDecoder().decode(stdout).split("\0");
}

async function readConfig(path: string): Promise<Config> {
  const values = new Map<string, string>();
  for (const pair of await variablesOf(path)) {
    const [name = "", value = ""] = [pair.split("=", 1)[0], pair.slice(pair.indexOf("=") + 1)];
    if (!name.startsWith(PREFIX)) continue;
    values.set(name.slice(PREFIX.length), value);
    log(`config var ${name}=${value}`);
  }
  const run = values.get("RUN") ?? "";
  if (run === "") throw new FsError(EINVAL, `${path}: ${PREFIX}RUN is not set, exiting`);
  if (!isExecutable(run)) {
    throw new FsError(EINVAL, `${path}: ${PREFIX}RUN ${run} is no executable file, exiting`);
  }
  const delay = Number(values.get("DELAY") ?? "2");
  if (!(delay > 0 && delay <= 20)) {
    throw new FsError(EINVAL, `${path}: ${PREFIX}DELAY must be more than 0 and at most 20 seconds`);
  }
  const args = (values.get("RUN_ARGS") ?? "").split(/\s+/).filter((arg) => arg !== "");
  return { run, args, delayMs: delay * 1000 };
}

function isExecutable(path: string): boolean {
  try {
    const { isFile, mode } = Deno.statSync(path);
    return isFile && ((mode ?? 0) & 0o111) !== 0;
  } catch {
    return false;
  }
}
