/**
 * Carries out the plan of `scoutfs setup`: writes the files, and enables and starts the units.
 * Files and units that are already in place are left alone, so the command can be repeated.
 */

import { EIO } from "../../format/errno.ts";
import { printable } from "../../format/text.ts";
import { FsError } from "../../fs/io/errors.ts";
import { removeIfThere } from "../../fs/sys/json_files.ts";
import { exists } from "../../fs/sys/paths.ts";
import { pause } from "../../fs/sys/pause.ts";
import { printLine } from "../terminal/output.ts";
import { AGENT_UNIT } from "./agent.ts";
import { initArchive, isArchived } from "./archive.ts";
import { CONFIG_DIR } from "./definitions.ts";
import type { Plan, PlannedFile } from "./plan.ts";
import { isEnabled, propertyOf, systemctl } from "./systemd.ts";

const MOUNT_SECS = 120;

/** Returns true if the volume is mounted afterwards. A dry run always returns false. */
export async function carryOut(
  { volume, files, hasMajority, archiveInit }: Plan,
  dryRun: boolean,
): Promise<boolean> {
  const { unit, mountpoint, source } = volume;
  const stateOf = (name: string) => propertyOf(name, "ActiveState"), before = stateOf(unit);
  const units = isArchived(mountpoint) ? [unit, AGENT_UNIT] : [unit];
  const step = (what: string, act: () => void) => {
    printLine(printable(dryRun ? `would ${what}` : what));
    if (!dryRun) act();
  };
  const enable = (name: string) => {
    if (!isEnabled(name)) step(`enable ${name}`, () => systemctl("enable", name));
    if (!stateOf(name).startsWith("activ")) {
      step(`start ${name}`, () => systemctl("start", "--no-block", name));
    }
  };
  for (const dir of [mountpoint, CONFIG_DIR].filter((dir) => !exists(dir))) {
    step(`make ${dir}`, () => Deno.mkdirSync(dir, { recursive: true, mode: 0o755 }));
  }
  for (const file of files) step(`write ${CONFIG_DIR}/${file.name}`, () => write(file));
  units.forEach(enable);
  if (before.startsWith("activ") && files.some(({ name }) => source === `${CONFIG_DIR}/${name}`)) {
    printLine(`warning: the mount keeps its old settings until you run systemctl restart ${unit}`);
  }
  if (!dryRun && before !== "active") {
    if (!hasMajority) {
      printLine("the mount waits until a majority of the members is set up");
      return false;
    }
    await untilStarted(unit);
  }
  if (archiveInit !== null) {
    if (dryRun) printLine(printable(["would run scoutfs archive init", ...archiveInit].join(" ")));
    else await initArchive(archiveInit);
    enable(AGENT_UNIT);
  }
  return !dryRun;
}

/** Writes a file atomically and durably, because the other hosts will depend on the cluster key. */
function write({ name, text, mode }: PlannedFile): void {
  const making = `${CONFIG_DIR}/.${name}.new`;
  removeIfThere(making);
  Deno.writeTextFileSync(making, text, { mode });
  sync(making);
  Deno.renameSync(making, `${CONFIG_DIR}/${name}`);
  sync(CONFIG_DIR);
}

function sync(path: string): void {
  using file = Deno.openSync(path);
  file.syncSync();
}

async function untilStarted(unit: string): Promise<void> {
  const restarts = () => Number(propertyOf(unit, "NRestarts")), before = restarts();
  for (let secs = 0; secs < MOUNT_SECS && restarts() <= before + 1; secs++) {
    if (propertyOf(unit, "ActiveState") === "active") return;
    await pause(1000);
  }
  throw new FsError(
    EIO,
    `${unit} is set up and keeps trying, but has not mounted: see journalctl -u ${unit}`,
  );
}
