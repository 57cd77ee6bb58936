/** `scoutfs archive reclaim` and `drain`. Both print their plan, then what they did. */

import { suggestion } from "../../archive/base/policy/document.ts";
import { drain } from "../../archive/upkeep/reclaim/drain.ts";
import { giveUpPoints } from "../../archive/upkeep/reclaim/give_up.ts";
import { reclaim, type Reclaiming } from "../../archive/upkeep/reclaim/reclaim.ts";
import { droppedState, settleDropped } from "../../archive/stored/state/dropped.ts";
import { type Archive, openArchive } from "../../archive/stored/state/home.ts";
import { requireOwned } from "../../archive/stored/state/ownership.ts";
import { invalidValue } from "../terminal/command.ts";
import { formatSize } from "../terminal/sizes.ts";
import { envOf } from "../../archive/host/env.ts";
import { amountText, counted, timeText } from "./progress.ts";
import type { DryRun, Report } from "./report.ts";

interface ReclaimOptions extends DryRun {
  readonly trustClock?: boolean;
  readonly shortenKeep?: boolean;
  readonly audit?: boolean;
  readonly giveUpPoints?: boolean;
  readonly giveUpDropped?: boolean;
}

interface DrainOptions extends DryRun {
  /** Names with commas between them. */
  readonly to?: string;
  readonly keep?: boolean;
  readonly cartridge?: string;
}

const sum = (numbers: readonly number[]): number => numbers.reduce((a, b) => a + b, 0);
const packsText = (files: number, bytes: number): string => amountText({ files, bytes }, "pack");
const listText = (packs: readonly { bytes: number }[]): string =>
  packsText(packs.length, sum(packs.map(({ bytes }) => bytes)));

function planLines(plan: Reclaiming, will: string): string[] {
  const { merge, remove, repack, postpone, wait } = plan;
  const lines = merge.map(({ target, points }) =>
    `${will} merge ${counted(points, "old restore point")} on ${target}`
  );
  if (remove.length > 0) lines.push(`${will} remove ${listText(remove)}`);
  if (repack.length > 0) {
    const frees = formatSize(sum(repack.map(({ frees }) => frees)));
    lines.push(`${will} repack ${listText(repack)}, which frees about ${frees} in a later run`);
  }
  if (postpone.length > 0) {
    lines.push(`${will} leave ${listText(postpone)} to repack: run this again in a day`);
  }
  if (wait.length > 0) {
    const first = timeText(wait.reduce((time, { until }) => Math.min(time, until), Infinity));
    lines.push(`${will} leave ${listText(wait)} marked for deletion, for a run after ${first}`);
  }
  return lines.length > 0 ? lines : ["nothing to reclaim"];
}

/** Gives up the restore points that are damaged or lost. Returns whether there were any. */
async function giveUp(report: Report, archive: Archive, dryRun = false): Promise<boolean> {
  let hasAny = false;
  await giveUpPoints(archive, { dryRun }, (lost) => {
    const { target, points, from, to } = lost;
    const span = from === null ? "" : `, from ${timeText(from)} to ${timeText(to)}`;
    const what = `give up ${counted(points, "restore point")} on ${target}${span}`;
    const line = dryRun ? `would ${what}, unless another target has what is lost` : `will ${what}`;
    report.result({ kind: "give-up", ...lost }, line);
    hasAny = true;
  });
  return hasAny;
}

export async function reclaimAll(report: Report, options: ReclaimOptions) {
  await using env = await envOf(report);
  const { dryRun, trustClock: trustsClock, shortenKeep: shortensKeep, audit: audits } = options,
    archive = await openArchive(env);
  if (options.giveUpDropped && await giveUpDropped(report, archive, dryRun) && dryRun) return;
  // If there are restore points to give up, a dry run stops here, because reclaiming cannot be
  // planned until they are really given up.
  if (options.giveUpPoints && await giveUp(report, archive, dryRun) && dryRun) return;
  report.showProgress();
  const done = await reclaim(archive, { dryRun, trustsClock, shortensKeep, audits }, (plan) => {
    report.result({ kind: "plan", ...plan }, ...planLines(plan, dryRun ? "would" : "will"));
  });
  if (done === null) return;
  report.result(
    { kind: "done", ...done },
    `removed ${listText(done.remove)}, repacked ${listText(done.repack)}`,
  );
}

async function drainCartridge(
  report: Report,
  archive: Archive,
  target: string,
  barcode: string,
  dryRun = false,
) {
  const { media } = archive.targets.get(target)!;
  if (media === undefined) throw invalidValue(`target ${target} has no cartridges`);
  await requireOwned(archive, target);
  const text = ({ objects: files, bytes }: { objects: number; bytes: number }) =>
    `${amountText({ files, bytes }, "object")} from ${barcode} to other cartridges`;
  const plan = await media.drain(barcode, { dryRun: true });
  report.result(
    { kind: "plan", target, barcode, ...plan },
    `${dryRun ? "would" : "will"} move ${text(plan)}`,
  );
  if (dryRun) return;
  const done = await media.drain(barcode, { dryRun: false });
  report.result(
    { kind: "done", ...done },
    `moved ${text(done)}`,
    `${barcode} can be reused, or thrown away after \`scoutfs archive tape forget ${barcode}\``,
  );
}

export async function drainTarget(report: Report, target: string, options: DrainOptions) {
  await using env = await envOf(report);
  const { dryRun, keep, cartridge } = options, to = options.to?.split(",");
  const unknown = [target, ...to ?? []].find((name) => !env.targets.has(name));
  if (unknown !== undefined) {
    throw invalidValue(
      `unknown target '${unknown}'; ${suggestion(unknown, [...env.targets.keys()])}`,
    );
  }
  const archive = await openArchive(env);
  if (cartridge !== undefined) {
    return await drainCartridge(report, archive, target, cartridge, dryRun);
  }
  if (!dryRun) report.showProgress("copied");
  const done = await drain(archive, { target, to, keep, dryRun }, (plan) => {
    const packs = packsText(plan.packs, plan.bytes);
    const what = keep
      ? `copy ${packs} of`
      : `move ${packs} and ${counted(plan.points, "restore point")} off`;
    const lacking = `${formatSize(plan.bytesToCopy)} are not yet on ${plan.to.join(", ")}`;
    report.result(
      { kind: "plan", ...plan },
      `${dryRun ? "would" : "will"} ${what} ${target}: ${lacking}`,
    );
  });
  if (done === null) return;
  const { packs, bytes, left, empty } = done;
  const end = empty === null ? "" : `: ${target} can be taken out of the configuration`;
  report.result(
    { kind: "done", packs, bytes, left, checkedAt: empty?.checkedAt ?? null },
    ...empty === null
      ? []
      : [`found empty at ${timeText(empty.checkedAt)}; not checked: ${empty.unchecked}`],
    `${keep ? "copied" : "moved"} ${packsText(packs, bytes)}${end}`,
  );
  for (const { pack, reason, isWaiting } of left) {
    const subject = { catalog: "the catalog on", stores: "target" }[pack] ?? `pack ${pack} on`;
    const line = `${subject} ${target}: ${reason}`;
    if (isWaiting) report.note(line);
    else report.problem(line);
  }
  if (left.length > 0) {
    const when = left.every(({ isWaiting }) => isWaiting)
      ? "later"
      : "once the errors are resolved: `scoutfs archive verify` repairs what it can";
    report.problem(`not all is done: keep target ${target}, and run this again ${when}`);
  }
}

/**
 * Gives up the files that fsck has dropped, and returns whether there were any. It accesses no
 * target, so it works even if a target is lost.
 */
async function giveUpDropped(report: Report, archive: Archive, dryRun = false): Promise<boolean> {
  const { dropped: { files, seen }, unseen } = await droppedState(
    archive,
    await archive.volume.damage(),
  );
  if (files === 0 && unseen === null) return false;
  const what = unseen === null ? counted(files, "file") : "all";
  report.result(
    { kind: "gave_up_dropped", files },
    `${dryRun ? "would give" : "giving"} up ${what} that fsck has dropped`,
  );
  if (!dryRun) await settleDropped(archive, unseen ?? seen);
  return true;
}
