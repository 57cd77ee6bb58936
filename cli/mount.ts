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
import { foregroundLog } from "./daemon/log.ts";
import { toSyslog } from "./daemon/syslog.ts";
import { noteFailure } from "./mount/failure_note.ts";
import { MountLog } from "./mount/log.ts";
import { optionHelp } from "./mount/option_help.ts";
import type { MountEvents, MountParams } from "./mount/running.ts";
import { ForcedUnmount } from "./mount/umount_helper.ts";
import { exactArguments } from "./terminal/arguments.ts";
import { type CommandSpec, UsageError } from "./terminal/command.ts";
import { errnoOfFailure, printError, printLine } from "./terminal/output.ts";
import { selfArgs } from "../fs/sys/self.ts";
import { protectFromMemoryPressure } from "./mount/host.ts";
import { restartWords } from "./mount/restart_note.ts";

/**
 * Set in the environment of the background child, which reports to its parent on standard output.
 */
const CHILD = "SCOUTFS_MOUNT_CHILD";

/** The child's exit status after `umount -f`. It keeps systemd from restarting an fstab mount. */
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
        // Keep other users from writing our runtime files, or they could answer fence requests.
        Deno.umask(Deno.umask() | 0o022);
        if (isHelper() && words.includes("remount")) {
          return await (await import("./mount/remount.ts")).remount(mountpoint, words);
        }
        const params = paramsOf({ dataPath, words: [...words, ...restartWords()] }, mountpoint);
        if (mayBeLeftOut(params)) return;
        if (opts.foreground === true) {
          await runMount(params, { log: foregroundLog(), onReady: () => {} });
          Deno.exit(0);
        }
        if (Deno.env.get(CHILD) === "1") await serveInBackground(params);
        else await startChild();
      });
  },
};

/**
 * Imports the mount's code on demand, because the parent of a background mount does not need it.
 */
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

/**
 * Returns how long programs may keep the mount busy after it is asked to end. The systemd unit sets
 * this limit, because systemd would kill a mount that stays busy.
 */
function cutOffMs(): number | null {
  const seconds = Deno.env.get("SCOUTFS_STOP_SECONDS");
  if (seconds === undefined) return null;
  if (/^\d+$/.test(seconds)) return Number(seconds) * 1000;
  throw new UsageError(`SCOUTFS_STOP_SECONDS: '${seconds}' is no number of seconds`);
}

/** Returns whether mount(8) has started this process, through the script in install/helpers.ts. */
const isHelper = (): boolean => Deno.env.get("SCOUTFS_AS_HELPER") === "1";

/** Returns whether to skip the mount. For mount(8), a missing device is no error with `nofail`. */
function mayBeLeftOut({ dataPath, options }: MountParams): boolean {
  return isHelper() && options.vfs.includes("nofail") &&
    [dataPath, options.metadevPath].some((path) => path !== "" && !exists(path));
}

function collect(value: string, before: string[] = []): string[] {
  return [...before, value];
}

/** How long the parent waits before it prints "still waiting", and for a failed child to exit. */
const PATIENCE_MS = 10_000;

/**
 * Runs in the parent: starts the same command line as a child, and waits for the child to report
 * success or an error. The child stays in our process group until it has mounted. At an automount
 * point, the kernel admits only the automounter's process group, and makes every other process wait
 * for this very mount.
 */
async function startChild(): Promise<void> {
  // Apply the protection in the parent, so that all threads of the child's runtime inherit it. The
  // child logs it if the protection is refused.
  protectFromMemoryPressure();
  const child = exactCommand(Deno.execPath(), [...selfArgs(), ...exactArguments(Deno.args)], {
    env: { [CHILD]: "1" },
    stdin: "null",
    stdout: "piped",
    stderr: "inherit",
  }).spawn();
  // If the user interrupts the parent, cancel the child's mount too.
  let givenUp = false;
  for (const signal of ["SIGINT", "SIGTERM"] as const) {
    Deno.addSignalListener(signal, () => {
      givenUp = true;
      try {
        child.kill("SIGTERM");
      } catch {
        // The child has already ended. Its output is read below.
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
  if (line === "ready") Deno.exit(0);
  // Wait for the child to exit, because our caller may kill leftover processes or mount again.
  await Promise.race([child.status, pause(PATIENCE_MS)]);
  const [, errno, message] = /^error (\d+) (.*)$/.exec(line) ?? [];
  if (message === undefined) {
    // If we sent the child a signal, the child probably had no signal listeners yet.
    if (givenUp) throw new FsError(EINTR, "interrupted while mounting");
    throw new FsError(
      EIO,
      `the mount process ended without giving a reason; see ${runtimeDir()}/mount.log`,
    );
  }
  throw new FsError(Number(errno), message);
}

/** Runs in the child: mounts, reports the result to the parent, and detaches from the terminal. */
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
        noteFailure(params.mountpoint, null);
        clearInterval(watch);
        libc.setsid();
        // Release these descriptors first, because our caller continues as soon as we report
        // "ready".
        letGoOf(inherited.filter((fd) => fd > 2));
        Deno.chdir("/");
        printLine("ready");
        letGoOf(standardStreams());
      },
    });
  } catch (e) {
    const message = e instanceof Error ? e.message : String(e);
    const errno = errnoOfFailure(e) ?? EIO;
    const isService = params.cutOffMs !== null;
    const wasMeant = errno === EINTR || e instanceof ForcedUnmount;
    if (isService && !wasMeant) noteFailure(params.mountpoint, message);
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

/**
 * Returns descriptors 0 to 2, and the duplicates of them that the runtime holds in each isolate.
 */
function standardStreams(): number[] {
  const link = (fd: number): string => {
    try {
      return Deno.readLinkSync(`/proc/self/fd/${fd}`);
    } catch {
      return ""; // Already closed, like the descriptor that listed /proc/self/fd.
    }
  };
  const standard = new Set([0, 1, 2].map(link));
  standard.delete("");
  return openDescriptors().filter((fd) => standard.has(link(fd)));
}

/**
 * Points these descriptors at /dev/null. Otherwise a process that waits for the end of our output,
 * or for a lock that we inherited, would have to wait until the mount ends.
 */
function letGoOf(descriptors: readonly number[]): void {
  const nowhere = libc.open(cString("/dev/null"), O_RDWR, 0);
  for (const fd of descriptors) libc.dup2(nowhere, fd);
}
