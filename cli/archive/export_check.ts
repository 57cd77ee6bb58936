/**
 * Checks after an export of everything that the volume has nothing newer, since people give up the
 * volume on that answer. `export` calls it last, so that a hanging volume cannot hold up the files.
 *
 * Invariant: the check changes nothing, and a volume that is not mounted here is no failure.
 */

import type { Config } from "../../archive/base/policy/config.ts";
import { openEnv, readConfig } from "../../archive/host/env.ts";
import { uncopied } from "../../archive/service/status/status.ts";
import { askForCommits } from "../../archive/stored/state/barrier.ts";
import { type Archive, Home, isInHome } from "../../archive/stored/state/home.ts";
import { describePresent, isUnlinked, millisecondsOf } from "../../archive/stored/state/inodes.ts";
import { Coverage } from "../../archive/stored/state/pins.ts";
import { FOREVER } from "../../archive/stored/state/queues.ts";
import type { ExportedPoint } from "../../archive/transfer/export/export.ts";
import type { ArchiveEnv } from "../../archive/base/env.ts";
import { Monitor } from "../../archive/base/monitor.ts";
import { ENOTCONN } from "../../format/errno.ts";
import { FsError } from "../../fs/io/errors.ts";
import { mountAt } from "../../fs/sys/mount_table.ts";
import { realPath } from "../../fs/sys/paths.ts";
import type { Report } from "./report.ts";
import { SILENT, unlessLate, unlessSilent } from "./silence.ts";

const AS_IT_IS = "give `--at now` to export the archive as it is";

/** Returns null unless the volume has that archive, and has ever been the owner of a target. */
async function ownArchive(env: ArchiveEnv, id: string): Promise<Archive | null> {
  const home = await Home.find(env.volume);
  if (home === null || await home.get("id") !== id) return null;
  for (const target of (await home.targetIds(env.targets.keys())).values()) {
    if (await home.get(`claim.${target}`) !== null) return { ...env, home, id };
  }
  return null;
}

/** Returns the path of something that was changed after the point, or null. */
async function changedAfter(archive: Archive, point: ExportedPoint): Promise<string | null> {
  const { volume, home } = archive, seq = point.era === await home.get("era") ? point.seq + 1 : 0;
  for await (const entries of volume.walk("committed_meta_seq", { seq, ino: 0 }, FOREVER)) {
    // Reading and releasing a file also advance its meta_seq, but leave its ctime.
    const changed = (await describePresent(volume, entries.map(({ ino }) => ino)))
      .filter((info) => !isUnlinked(info) && millisecondsOf(info.ctime) > point.time);
    const coverage = await Coverage.of(archive, changed);
    for (const info of changed) {
      const path = coverage.pathOf(info) ?? `inode ${info.ino}`;
      if (!isInHome(path)) return path || ".";
    }
  }
  return null;
}

/** Returns what the volume has and the export lacks, or null. */
async function shortfallOf(env: ArchiveEnv, point: ExportedPoint): Promise<string | null> {
  const archive = await ownArchive(env, point.archive);
  if (archive === null) return null;
  await askForCommits(archive);
  const path = await changedAfter(archive, point);
  if (path !== null) return `changes that are newer than the restore point, such as ${path}`;
  return (await uncopied(archive)).backlog.files > 0 ? "files that are not copied yet" : null;
}

/** `config` has no real uids in its rules, so the configuration is read again. */
export async function checkVolume(report: Report, config: Config, point: ExportedPoint) {
  const giveUp = (): never => {
    report.problem(`${config.mount} does not answer, and may have newer files: ${AS_IT_IS}`);
    return Deno.exit();
  };
  const open = async () => {
    // A monitor of its own keeps the warnings about a host's agent out of an export.
    return await openEnv(readConfig(report.options.config), new Monitor(() => {}));
  };
  const found = await unlessLate(
    open().catch((e: unknown) => {
      if (!(e instanceof FsError)) throw e;
      if (e.errno === ENOTCONN || mountAt(realPath(config.mount))?.type.endsWith("scoutfs")) {
        report.problem(`cannot check ${config.mount} for newer files: ${e.message}; ${AS_IT_IS}`);
      }
      return null;
    }),
  );
  if (found === null) return;
  await using env = found === SILENT ? giveUp() : found;
  const shortfall = await unlessSilent(env.volume, shortfallOf(env, point));
  if (shortfall === SILENT) return giveUp();
  if (shortfall === null) return;
  report.problem(
    `the volume has ${shortfall}: run \`scoutfs archive copy -r ${config.mount}\` and ` +
      `\`scoutfs archive run --once\`, and export again; or ${AS_IT_IS}`,
  );
}
