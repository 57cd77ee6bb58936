/**
 * Checks for an export of everything that the volume has nothing newer, since people give up the
 * volume on that answer. `export` calls it before it writes, because a repeat would not replace
 * stale files, and again at the end, for the changes that were made meanwhile.
 *
 * Invariant: the check changes nothing, and a volume that is not mounted here is no failure.
 */

import type { Config } from "../../archive/base/policy/config.ts";
import { requireNoFlaw } from "../../archive/base/policy/flaws.ts";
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
import { EAGAIN, ENOTCONN, ETIMEDOUT } from "../../format/errno.ts";
import { FsError } from "../../fs/io/errors.ts";
import type { InodeInfo } from "../../fs/live/volume.ts";
import { mountAt } from "../../fs/sys/mount_table.ts";
import { realPath } from "../../fs/sys/paths.ts";
import { SILENT, unlessLate, unlessSilent } from "./silence.ts";

export type ExportStage = "before writing" | "after writing";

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

/** Returns the path of the first of these inodes that an export has to include, or null. */
async function firstPath(archive: Archive, infos: readonly InodeInfo[]): Promise<string | null> {
  const named = infos.filter((info) => !isUnlinked(info));
  const coverage = await Coverage.of(archive, named);
  for (const info of named) {
    const path = coverage.pathOf(info) ?? `inode ${info.ino}`;
    if (!isInHome(path)) return path || ".";
  }
  return null;
}

/** Returns the path of something that was changed after the point, or null. */
async function changedAfter(archive: Archive, point: ExportedPoint): Promise<string | null> {
  const { volume, home } = archive, seq = point.era === await home.get("era") ? point.seq + 1 : 0;
  for await (const entries of volume.walk("committed_meta_seq", { seq, ino: 0 }, FOREVER)) {
    // Reading and releasing a file also advance its meta_seq, but leave its ctime.
    const changed = (await describePresent(volume, entries.map(({ ino }) => ino)))
      .filter((info) => millisecondsOf(info.ctime) > point.time);
    const path = await firstPath(archive, changed);
    if (path !== null) return path;
  }
  return null;
}

interface Shortfall {
  readonly what: string;
  /** What to do before copying. */
  readonly first?: string;
}

/** Returns what the volume has and the export lacks, or null. */
async function shortfallOf(env: ArchiveEnv, point: ExportedPoint): Promise<Shortfall | null> {
  const archive = await ownArchive(env, point.archive), { volume } = env;
  if (archive === null) return null;
  // The volume learns of a store to a mapping only when the kernel writes the page back, at the
  // latest when the file is closed. So ask for the open files first, and then for the changes.
  const open = await firstPath(
    archive,
    await describePresent(volume, [...await volume.openForWriting()]),
  );
  if (open !== null) {
    const what = `files that are open for writing, such as ${open}`;
    return { what, first: "stop the programs that write them" };
  }
  await askForCommits(archive);
  const path = await changedAfter(archive, point);
  if (path !== null) {
    return { what: `changes that are newer than the restore point, such as ${path}` };
  }
  const { backlog } = await uncopied(archive);
  return backlog.files > 0 ? { what: "files that are not copied yet" } : null;
}

/**
 * Throws unless the point has all that the volume has. The configuration is read again from `file`,
 * because `config` has no real uids in its rules.
 */
export async function checkVolume(
  file: string,
  { mount }: Config,
  point: ExportedPoint,
  stage: ExportStage,
): Promise<void> {
  const silence = () =>
    new FsError(ETIMEDOUT, `${mount} does not answer, and may have newer files: ${AS_IT_IS}`);
  const cannotCheck = (e: unknown): never => {
    if (!(e instanceof FsError)) throw e;
    throw new FsError(e.errno, `cannot check ${mount} for newer files: ${e.message}; ${AS_IT_IS}`);
  };
  const open = async () => {
    const config = readConfig(file);
    // Only a file's rule tells whether its copy is missing.
    requireNoFlaw(config.policy, "unknown user");
    // A monitor of its own keeps the warnings about a host's agent out of an export.
    return await openEnv(config, new Monitor(() => {}));
  };
  const env = await unlessLate(
    open().catch((e: unknown) => {
      const isAbsent = e instanceof FsError && e.errno !== ENOTCONN &&
        !mountAt(realPath(mount))?.type.endsWith("scoutfs");
      return isAbsent ? null : cannotCheck(e);
    }),
  );
  if (env === null) return;
  if (env === SILENT) throw silence();
  await using closing = new AsyncDisposableStack();
  closing.use(env);
  const shortfall = await unlessSilent(env.volume, shortfallOf(env, point)).catch(cannotCheck);
  if (shortfall === null) return;
  if (shortfall === SILENT) {
    // Leave the volume open, since closing it would wait for the hanging calls.
    closing.move();
    throw silence();
  }
  const { what, first } = shortfall;
  const where = stage === "after writing" ? ", to a new file or a new, empty directory" : "";
  throw new FsError(
    EAGAIN,
    `the volume has ${what}: ${
      first ? `${first}, ` : ""
    }run \`scoutfs archive copy -r ${mount}\` ` +
      `and \`scoutfs archive run --once\`, and export again${where}; or ${AS_IT_IS}`,
  );
}
