/** `scoutfs archive stage` for ordinary users. */

import { Slots } from "../../archive/base/slots.ts";
import { survivable } from "../../archive/base/errors.ts";
import { STAGE_LOCK_BYTE } from "../../archive/state/stage_lock.ts";
import { SM_SIZE } from "../../format/constants.ts";
import { EAGAIN, strerror } from "../../format/errno.ts";
import { lockByteOf } from "../../fs/live/byte_locks.ts";
import { nullFor } from "../../fs/live/descriptor.ts";
import type { LiveFile } from "../../fs/live/file.ts";
import { type FileOptions, Outcomes } from "./outcomes.ts";
import { type ListOption, withListed } from "./path_list.ts";
import type { Report } from "./report.ts";
import { visitAll, type Walk } from "./user_walk.ts";

/** Each read that waits takes a thread. */
const STAGED_AT_ONCE = 8;
const HINT_AFTER_MS = 5000;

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
