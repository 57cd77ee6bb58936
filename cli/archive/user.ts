/**
 * `scoutfs archive status` and `stage` for ordinary users, who have neither configuration nor keys.
 *
 * Invariant: all is done through descriptors that the user opened for reading, so the kernel decides
 * what they may see and stage.
 */

import { Slots } from "../../archive/base/slots.ts";
import { survivable } from "../../archive/base/errors.ts";
import { HOME_NAME } from "../../format/archive_names.ts";
import { isDirectory, isFile } from "../../archive/state/inodes.ts";
import { STAGE_LOCK_BYTE } from "../../archive/state/stage_lock.ts";
import { ROOT_INO, SM_SIZE } from "../../format/constants.ts";
import { EAGAIN, EINVAL, ENOSYS, ENOTTY, EOPNOTSUPP, strerror } from "../../format/errno.ts";
import { O_NOFOLLOW, O_PATH } from "../../format/linux.ts";
import { jsonText } from "../../format/text.ts";
import { FsError } from "../../fs/io/errors.ts";
import { lockByteOf } from "../../fs/live/byte_locks.ts";
import { nullFor } from "../../fs/live/descriptor.ts";
import { type LiveFile, openFile, type StatMore } from "../../fs/live/file.ts";
import { entriesOf } from "../../fs/live/names.ts";
import type { Stat } from "../../fs/live/stat.ts";
import { O_RDONLY } from "../../fs/sys/libc.ts";
import { pause } from "../../fs/sys/pause.ts";
import { MOST_INODES, type ShownSafety } from "../../archive/query/question.ts";
import { asUser } from "./ask.ts";
import { fileLines, type OwnStatus, safetyRows } from "./file_lines.ts";
import { type FileOptions, Outcomes } from "./outcomes.ts";
import { stampOfOpen } from "./open_stamp.ts";
import { type ListOption, withListed } from "./path_list.ts";
import { needsRecursive } from "./paths.ts";
import type { Report } from "./report.ts";

/** Each read that waits takes a thread. */
const STAGED_AT_ONCE = 8;
const HINT_AFTER_MS = 5000;
const BUSY_TRIES = 20, BUSY_MS = 500;

type Info = Stat & Omit<StatMore, "crtime">;

interface Walk {
  readonly report: Report;
  readonly recursive: boolean;
  readonly slots: Slots;
  use(file: LiveFile, info: Info): Promise<void>;
}

/** Uses a file; returns whether `path` is a directory to go into. */
async function visit(walk: Walk, path: string, isNamed: boolean): Promise<boolean> {
  await using found = await openFile(path, { flags: O_PATH | (isNamed ? 0 : O_NOFOLLOW) });
  const stat = await found.stat();
  if (!isFile(stat) && !isDirectory(stat)) {
    if (isNamed) walk.report.note(`${path}: not a regular file, skipped`);
    return false;
  }
  await using file = await found.reopen(O_RDONLY);
  const more = await file.statMore().catch(nullFor(ENOTTY, EINVAL, ENOSYS, EOPNOTSUPP));
  if (more === null) throw new FsError(EINVAL, `'${path}' is not in a ScoutFS volume`);
  if (isFile(stat)) await walk.use(file, { ...more, ...stat });
  else if (!walk.recursive && isNamed) throw needsRecursive(path);
  return isDirectory(stat) && walk.recursive;
}

async function visitAll(walk: Walk, paths: readonly string[], areNamed = true): Promise<void> {
  const { report, slots } = walk, dirs: string[] = [];
  await Promise.all(paths.map((path) =>
    report.attempt(async () => {
      if (await slots.run(() => visit(walk, path, areNamed))) dirs.push(path);
    })
  ));
  for (const path of dirs) await report.attempt(() => descend(walk, path));
}

async function descend(walk: Walk, path: string): Promise<void> {
  await using dir = await openFile(path);
  const ours = (await dir.stat()).ino === ROOT_INO ? HOME_NAME : null;
  for await (const entries of entriesOf(dir)) {
    await visitAll(
      walk,
      entries.filter(({ name }) => name !== ours).map(({ name }) =>
        `${path.replace(/\/+$/, "")}/${name}`
      ),
      false,
    );
  }
}

async function statusOf(file: LiveFile, info: Info): Promise<OwnStatus> {
  const { ino, size, onlineBlocks, offlineBlocks } = info;
  const pieces = (await stampOfOpen(file))?.pieces ?? [];
  const data = offlineBlocks === 0 ? "online" : onlineBlocks === 0 ? "offline" : "partly offline";
  const sha256 = pieces[0]?.length === size ? pieces[0].sha256 : null;
  return { ino, path: file.path, size, data, sha256, pieces };
}

/** Only the agent knows the rules and the copies. Returns why it has not answered, or null. */
async function printJudged(report: Report, files: readonly OwnStatus[]): Promise<string | null> {
  const judged = new Map<number, ShownSafety>(), inos = files.map(({ ino }) => ino);
  const ask = () =>
    asUser(report, files[0].path, { kind: "safety", inos }, (reply) => {
      if ("safety" in reply) judged.set(reply.ino, reply);
    }).catch(survivable);
  let failure = await ask();
  // The agent takes only a few questions of each user at once.
  for (let tries = 1; failure?.errno === EAGAIN && tries < BUSY_TRIES; tries++) {
    await pause(BUSY_MS);
    failure = await ask();
  }
  for (const own of files) {
    const known = judged.get(own.ino), json = { ...own, ...jsonText("path", own.path) };
    const rows = known ? safetyRows(known) : { safety: "not known" };
    report.result({ ...json, safety: "unknown", ...known }, ...fileLines(own, rows));
  }
  return failure?.message ?? null;
}

export async function status(report: Report, paths: readonly string[]): Promise<void> {
  const waiting: OwnStatus[] = [], reasons = new Set<string | null>();
  let device = 0;
  const flush = async () => {
    if (waiting.length > 0) reasons.add(await printJudged(report, waiting.splice(0)));
  };
  const use: Walk["use"] = async (file, info) => {
    // Each volume has its own agent, and its own inode numbers.
    if (waiting.length === MOST_INODES || device !== info.device) await flush();
    device = info.device;
    waiting.push(await statusOf(file, info));
  };
  await visitAll({ report, recursive: true, slots: new Slots(1), use }, paths);
  await flush();
  for (const reason of reasons) if (reason !== null) report.note(`copies are not known: ${reason}`);
}

/** The first offline byte from `start` on. */
async function nextOffline(file: LiveFile, start: number): Promise<number | null> {
  for await (const extents of file.extents(start)) {
    const extent = extents.find(({ offline }) => offline);
    if (extent !== undefined) return Math.max(start, Number(extent.logical));
  }
  return null;
}

/** The agent stages what a reader waits for, and the whole file for one who has this lock. */
async function readOffline(file: LiveFile): Promise<void> {
  // Beside a program that has locked the whole file, it is staged as for any reader.
  await lockByteOf(file, STAGE_LOCK_BYTE).catch(nullFor(EAGAIN));
  for (let at: number | null = 0; (at = await nextOffline(file, at)) !== null; at += SM_SIZE) {
    await file.read(new Uint8Array(1), at);
  }
}

export async function stage(
  report: Report,
  paths: readonly string[],
  options: FileOptions & ListOption,
): Promise<void> {
  const { recursive = false, dryRun = false } = options, all = await withListed(paths, options);
  const outcomes = new Outcomes(report, "stage", dryRun), { staged } = report.monitor.done;
  let waiting = 0;
  const use: Walk["use"] = async (file, { ino, size: bytes, offlineBlocks }) => {
    const subject = { ino, path: file.path, bytes, reason: null };
    if (offlineBlocks === 0) return outcomes.add({ ...subject, result: "already" });
    const hint = setTimeout(
      () => waiting++ === 0 && report.note(`waiting for the agent to stage ${file.path}`),
      HINT_AFTER_MS,
    );
    const failure = dryRun ? null : await readOffline(file).catch(survivable);
    clearTimeout(hint);
    if (failure) {
      return outcomes.add({ ...subject, result: "failed", reason: strerror(failure.errno) });
    }
    staged.files++;
    staged.bytes += bytes;
    outcomes.add({ ...subject, result: "done" });
  };
  if (!dryRun) report.showProgress("staged");
  const walk = { report, recursive, slots: new Slots(STAGED_AT_ONCE), use };
  await visitAll(walk, all, options.filesFrom === undefined);
  outcomes.sumUp();
}
