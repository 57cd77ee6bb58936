/**
 * `scoutfs fenced`: the fencing daemon (interfaces §14), with the configuration file of the
 * reference's scoutfs-fenced, for mounts of this program and of the kernel module alike.
 */

import { EINVAL, ENOENT } from "../format/errno.ts";
import { FsError } from "../fs/io/errors.ts";
import { exactCommand } from "../fs/sys/programs.ts";
import { scanRequests } from "./fenced/scan.ts";
import { runtimeDir } from "./mount/paths.ts";
import { liveRecords } from "./mount/record.ts";
import type { CommandSpec } from "./terminal/command.ts";
import { printLine } from "./terminal/output.ts";

const CONFIG = "/etc/scoutfs/scoutfs-fenced.conf";
const PREFIX = "SCOUTFS_FENCED_";

export const command: CommandSpec = {
  setup(c) {
    c.option("-1, --once", "look for requests once, serve them, and end")
      .option("-c, --config <FILE>", `configuration (default $${PREFIX}CONFIG_FILE or ${CONFIG})`)
      .addHelpText(
        "after",
        `\nThe configuration is a shell fragment: ${PREFIX}RUN=COMMAND, ${PREFIX}RUN_ARGS="ARGS", ` +
          `${PREFIX}DELAY=SECONDS.\nCOMMAND gets ${PREFIX}REQ_RID and ${PREFIX}REQ_IP, and exits 0 ` +
          "only when that mount cannot write to the devices any more.",
      )
      .action(async (options) => {
        const path = options.config ?? Deno.env.get(`${PREFIX}CONFIG_FILE`) ?? CONFIG;
        const config = await readConfig(path);
        const env = {
          roots: [`${runtimeDir()}/fs/scoutfs`, "/sys/fs/scoutfs"],
          command: { run: config.run, args: config.args },
          runsHere: (rid: string) => liveRecords(runtimeDir()).some((r) => r.rid === rid),
          log,
        };
        for (;;) {
          await scanRequests(env);
          if (options.once === true) return;
          await new Promise((resolve) => setTimeout(resolve, config.delayMs));
        }
      });
  },
};

function log(line: string): void {
  printLine(`[${new Date().toISOString().replace("T", " ").replace("Z", "")}] ${line}`);
}

interface Config {
  readonly run: string;
  readonly args: string[];
  readonly delayMs: number;
}

/** The file is a shell's, so a shell reads it. */
async function readConfig(path: string): Promise<Config> {
  const script = 'set -a; [ -r "$0" ] && . "$0" >&2 && env -0';
  const { success, stdout } = await exactCommand("bash", ["-c", script, path], {
    stdin: "null",
    stderr: "inherit",
  }).output();
  if (!success) throw new FsError(ENOENT, `${path}: cannot be read as configuration, exiting`);
  const values = new Map<string, string>();
  for (const pair of new TextDecoder().decode(stdout).split("\0")) {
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
