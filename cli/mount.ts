/**
 * `scoutfs mount`: mounts a volume. Without -f a child process in the background serves it, and
 * this command returns when the mount is usable, or prints the child's one-line error.
 */

import { EINTR, EIO } from "../format/errno.ts";
import { printable, textOfBytes } from "../format/text.ts";
import { splitOptions } from "../fs/engine/generic_options.ts";
import { isKnownOption, parseMountOptions } from "../fs/engine/options.ts";
import { FsError } from "../fs/io/errors.ts";
import { runtimeDir, stateDir } from "../fs/sys/host_dirs.ts";
import { cString, libc, O_RDWR } from "../fs/sys/libc.ts";
import { exists } from "../fs/sys/paths.ts";
import { pause } from "../fs/sys/pause.ts";
import { exactCommand, inheritedDescriptors, openDescriptors } from "../fs/sys/programs.ts";
import { findDevices } from "./mount/by_uuid.ts";
import { completeLine, type MountLine } from "./mount/last_mounts.ts";
import { requestTimeoutWarning } from "../fs/fuse/connection_limits.ts";
import { logText } from "./daemon/log.ts";
import { toSyslog } from "./daemon/syslog.ts";
import { MountLog } from "./mount/log.ts";
import { optionHelp } from "./mount/option_help.ts";
import type { MountEvents, MountParams } from "./mount/running.ts";
import { ForcedUnmount } from "./mount/umount_helper.ts";
import { exactArguments } from "./terminal/arguments.ts";
import { type CommandSpec, UsageError } from "./terminal/command.ts";
import { errnoOfFailure, printError, printLine, tryPrintError } from "./terminal/output.ts";
import { selfArgs } from "../fs/sys/self.ts";
import { protectFromMemoryPressure } from "./mount/host.ts";
import { restartWords } from "./mount/restart_note.ts";

/** Set in the child's environment: it reports on standard output. */
const CHILD = "SCOUTFS_MOUNT_CHILD";

/** Of the child after `umount -f`: systemd does not mount a line of fstab again then. */
const FORCED_STATUS = 2;

export const command: CommandSpec = {
  setup(c) {
    c.argument("[data-device]", "the data device or image file")
      .argument("[mountpoint]", "the directory to mount on")
      .option("-f, --foreground", "stay in the foreground, and log to standard error")
      .option(
        "-o, --options <options>",
        "mount options, of which metadev_path=PATH is required",
        collect,
      )
      .option("-s, --sloppy", "ignore unknown mount options")
      .addHelpText("after", `\n${optionHelp()}`)
      .addHelpText(
        "after",
        "\nOn a single host, give quorum_slot_nr=0. A mount that has neither that option\n" +
          "nor server_addr waits until another mount leads the cluster.",
      )
      .action(async (dataPath, mountpoint, opts) => {
        if (dataPath === undefined || mountpoint === undefined) {
          throw new UsageError("must provide a data device and a mount point");
        }
        const words = (opts.options as string[] | undefined ?? []).flatMap(splitOptions)
          .filter((word) => !opts.sloppy || word === "remount" || isKnownOption(word));
        // Whoever can write our files can answer fence requests.
        Deno.umask(Deno.umask() | 0o022);
        if (isHelper() && words.includes("remount")) {
          return await (await import("./mount/remount.ts")).remount(mountpoint, words);
        }
        const params = paramsOf({ dataPath, words: [...words, ...restartWords()] }, mountpoint);
        if (mayBeLeftOut(params)) return;
        if (opts.foreground === true) {
          await runMount(params, {
            // A terminal or pipe that is gone must not end a mount.
            log: (line) => tryPrintError(logText(line)),
            onReady: () => {},
          });
          Deno.exit(0);
        }
        if (Deno.env.get(CHILD) === "1") await serveInBackground(params);
        else await startChild();
      });
  },
};

/** Loaded late: the parent of a mount in the background needs nothing of it. */
async function runMount(params: MountParams, events: MountEvents): Promise<void> {
  await (await import("./mount/main.ts")).runMount(params, events);
}

function paramsOf(given: MountLine, mountpoint: string): MountParams {
  const { dataPath, words } = completeLine(stateDir(), given, mountpoint);
  const options = parseMountOptions(words.join(","));
  const { meta, data } = findDevices(options.metadevPath, dataPath);
  const referenceIoctls = Deno.env.get("SCOUTFS_REFERENCE_IOCTLS") === "1";
  return {
    dataPath: data,
    mountpoint,
    options: { ...options, metadevPath: meta, referenceIoctls },
    words,
    cutOffMs: cutOffMs(),
  };
}

/** The unit sets it: systemd would kill a mount that its users keep. */
function cutOffMs(): number | null {
  const seconds = Deno.env.get("SCOUTFS_STOP_SECONDS");
  if (seconds === undefined) return null;
  if (/^\d+$/.test(seconds)) return Number(seconds) * 1000;
  throw new UsageError(`SCOUTFS_STOP_SECONDS: '${seconds}' is no number of seconds`);
}

/** Called by mount(8), through the script of install/helpers.ts. */
const isHelper = (): boolean => Deno.env.get("SCOUTFS_AS_HELPER") === "1";

/** To mount(8), a device that is missing is no error where fstab says `nofail`. */
function mayBeLeftOut({ dataPath, options }: MountParams): boolean {
  return isHelper() && options.vfs.includes("nofail") &&
    [dataPath, options.metadevPath].some((path) => path !== "" && !exists(path));
}

function collect(value: string, before: string[] = []): string[] {
  return [...before, value];
}

/** After this a waiting mount says that it waits. */
const PATIENCE_MS = 10_000;

/**
 * The parent: starts this same command line again and waits for its word. The child stays in our
 * process group until it has mounted: at an automount point the kernel lets only the automounter's
 * group pass, and makes all others wait for this very mount.
 */
async function startChild(): Promise<void> {
  // Here already, so that the threads of the child's runtime have it too. The child reports refusals.
  protectFromMemoryPressure();
  const child = exactCommand(Deno.execPath(), [...selfArgs(), ...exactArguments(Deno.args)], {
    env: { [CHILD]: "1" },
    stdin: "null",
    stdout: "piped",
    stderr: "inherit",
  }).spawn();
  // Whoever gives up waiting for us gives up the mount.
  let givenUp = false;
  for (const signal of ["SIGINT", "SIGTERM"] as const) {
    Deno.addSignalListener(signal, () => {
      givenUp = true;
      try {
        child.kill("SIGTERM");
      } catch {
        // It has ended; what it said is read below.
      }
    });
  }
  const waiting = setTimeout(
    () => printError(`still waiting for the cluster; see ${runtimeDir()}/mount.log`),
    PATIENCE_MS,
  );
  let said = "";
  for await (const bytes of child.stdout) {
    said += textOfBytes(bytes);
    if (said.includes("\n")) break;
  }
  clearTimeout(waiting);
  const [line = ""] = said.split("\n");
  if (line === "ready") {
    const warning = requestTimeoutWarning();
    if (warning !== null) printError(`scoutfs: ${warning}`);
    Deno.exit(0);
  }
  // Whoever started us may kill what is left of it, or mount again.
  await Promise.race([child.status, pause(PATIENCE_MS)]);
  const [, errno, message] = /^error (\d+) (.*)$/.exec(line) ?? [];
  if (message === undefined) {
    // It had not yet come to listening for signals.
    if (givenUp) throw new FsError(EINTR, "interrupted while mounting");
    throw new FsError(
      EIO,
      `the mount process ended without giving a reason; see ${runtimeDir()}/mount.log`,
    );
  }
  throw new FsError(Number(errno), message);
}

/** The child: tells its parent how it went, then has nothing to do with any terminal. */
async function serveInBackground(params: MountParams): Promise<never> {
  let log: MountLog | null = null;
  let told = false;
  const inherited = inheritedDescriptors();
  const parent = Deno.ppid;
  const watch = setInterval(() => {
    if (Deno.ppid !== parent) Deno.kill(Deno.pid, "SIGTERM");
  }, 1000);
  try {
    const file = log = new MountLog(runtimeDir());
    await runMount(params, {
      log: (line) => file.write(line),
      onReady: () => {
        told = true;
        clearInterval(watch);
        libc.setsid();
        // First, since our starter goes on as soon as it hears that we are ready.
        letGoOf(inherited.filter((fd) => fd > 2));
        Deno.chdir("/");
        printLine("ready");
        letGoOf(standardStreams());
      },
    });
  } catch (e) {
    const message = e instanceof Error ? e.message : String(e);
    const errno = errnoOfFailure(e) ?? EIO;
    if (!told) {
      toSyslog(`error: cannot mount ${params.mountpoint}: ${message}`);
      printLine(`error ${errno} ${printable(message)}`);
    }
    if (errnoOfFailure(e) === undefined) {
      log?.write(`scoutfs error: ${(e as Error).stack ?? message}`);
    }
    Deno.exit(e instanceof ForcedUnmount ? FORCED_STATUS : 1);
  }
  Deno.exit(0);
}

/** Standard input, output and error, with the copies that the runtime holds in every isolate. */
function standardStreams(): number[] {
  const link = (fd: number): string => {
    try {
      return Deno.readLinkSync(`/proc/self/fd/${fd}`);
    } catch {
      return ""; // Closed, as the descriptor of this very listing.
    }
  };
  const standard = new Set([0, 1, 2].map(link));
  standard.delete("");
  return openDescriptors().filter((fd) => standard.has(link(fd)));
}

/**
 * Whoever waits for the end of our output, or for a lock that our starter held, must not wait for the
 * end of the mount.
 */
function letGoOf(descriptors: readonly number[]): void {
  const nowhere = libc.open(cString("/dev/null"), O_RDWR, 0);
  for (const fd of descriptors) libc.dup2(nowhere, fd);
}
