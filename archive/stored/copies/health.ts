/**
 * Collects the archive's health for `status`: when each medium was last read, which files have too
 * few good copies, and what is damaged. Also raises the keeper's alert for damaged files.
 */

import { type Problem, problem } from "../../base/job_result.ts";
import { NO_LOST_WRITES } from "../../../format/damage_record.ts";
import type { Copies } from "./copies.ts";
import { dependentsOf } from "./stamped_files.ts";
import { MAX_COUNTED, MAX_NAMED, nameOf, survey } from "./survey.ts";
import { clockJump } from "../state/clock.ts";
import type { Archive } from "../state/home.ts";
import { lossOn } from "../state/losses.ts";
import { goodCopies, isGood, safetyOf } from "./safety.ts";
import { isRestoreDue } from "../state/unread.ts";
import { type Kind, type Medium, sumOf } from "./media.ts";
import { lossText } from "../catalog/advice.ts";
import { rethrowIfFatal } from "../../base/errors.ts";
import { droppedState } from "../state/dropped.ts";
import { DAMAGE_ALERT, isDamaged, REPAIR_ADVICE, unmarkingDamaged } from "../state/damage.ts";
import { changeAll } from "../state/inodes.ts";
import { type VerifyRound, verifyRoundOf } from "./verify_pace.ts";
import { DAMAGED, FOREVER } from "../state/queues.ts";

export interface MediumStatus {
  readonly target: string;
  readonly barcode: string | null;
  readonly packs: number;
  readonly bytes: number;
  readonly badPacks: number;
  /**
   * When a copy on the medium was last stored or verified. Cold copies are verified only by size.
   */
  readonly lastRead: number;
  /** Every copy on the medium has been stored or verified since this time. */
  readonly allReadSince: number;
}

export interface Health {
  readonly media: MediumStatus[];
  readonly verifyRound: VerifyRound;
  /** Files that have been copied, but have a bad, missing or unreadable copy. */
  readonly endangered: {
    files: number;
    /** True if counting stopped early, so that there may be more files. */
    isPartial: boolean;
    /** The files with the fewest good copies. */
    named: { path: string; good: number; wanted: number }[];
  };
  /** Files whose online data does not match its checksum. */
  readonly damaged: { files: number; named: string[] };
  /**
   * True if the archive may have files that the volume lacks, for example if `restore --all` has
   * yet to finish after `adopt`.
   */
  readonly isRestoreDue: boolean;
  /**
   * Files that fsck has dropped. `isPartial` is true if the files that the latest repair has
   * dropped are not counted yet.
   */
  readonly dropped: { files: number; named: readonly string[]; isPartial: boolean };
  /** Whether the volume has known damage. Null if its record of damage cannot be read. */
  readonly isVolumeDamaged: boolean | null;
  /**
   * Files that have lost data which a program believes it has written. `isPartial` is true if there
   * are more such files than `named` lists.
   */
  readonly lostWrites: { named: string[]; isPartial: boolean };
  /** Why reclaiming distrusts the clock, or null. */
  readonly clockProblem: string | null;
  /**
   * One message for each target on which a restore point that is still needed was found unreadable.
   */
  readonly catalogProblems: string[];
}

const statusOf = ({ target, barcode, groups }: Medium): MediumStatus => ({
  target,
  barcode,
  packs: sumOf(groups, "packs"),
  bytes: sumOf(groups, "bytes"),
  badPacks: sumOf(groups.filter(({ state }) => state === "bad"), "packs"),
  lastRead: groups.reduce((at, { newest }) => Math.max(at, newest), 0),
  allReadSince: groups.reduce((at, { oldest }) => Math.min(at, oldest), Infinity),
});

async function endangeredIn(copies: Copies, weak: readonly Kind[]) {
  const seen = new Set<number>(), goodOf = ({ sample }: Kind) => goodCopies(copies, sample);
  const found: Health["endangered"] = { files: 0, isPartial: false, named: [] };
  async function* weakestFirst() {
    for (const kind of weak.toSorted((a, b) => goodOf(a) - goodOf(b))) {
      for await (const id of kind.packs()) yield* dependentsOf(copies.archive, id);
    }
  }
  for await (const files of weakestFirst()) {
    if (seen.size >= MAX_COUNTED) return { ...found, isPartial: true };
    for (const file of files.filter(({ info }) => !seen.has(info.ino) && seen.add(info.ino))) {
      const wanted = file.rule?.copies ?? [];
      const good = (await safetyOf(copies, file)).copies
        .filter(({ target, state }) => wanted.includes(target) && isGood(state)).length;
      if (good === wanted.length || found.files++ >= MAX_NAMED) continue;
      found.named.push({ path: nameOf(file), good, wanted: wanted.length });
    }
  }
  return found;
}

/**
 * Counts and names the damaged files. If `tidies` is set, it also removes from the queue `DAMAGED`
 * the files that have since been rewritten or released, and it stops after the first batch with a
 * damaged file.
 */
async function damagedFiles(archive: Archive, tidies = false): Promise<Health["damaged"]> {
  const names: string[] = [];
  for await (const entries of DAMAGED.walk(archive.volume, FOREVER)) {
    const { files } = await survey(archive, entries);
    const outdated = files.map(({ info }) => info).filter((info) => tidies && !isDamaged(info));
    await changeAll(archive.volume, outdated.map(unmarkingDamaged));
    names.push(...files.filter(({ info }) => isDamaged(info)).map(nameOf));
    if (names.length >= (tidies ? 1 : MAX_COUNTED)) break;
  }
  return { files: names.length, named: names.slice(0, MAX_NAMED) };
}

/**
 * Returns a problem if any file is damaged. Otherwise clears the alert for damaged files, even if
 * it was copying that raised the alert.
 */
export async function watchDamagedFiles(archive: Archive): Promise<Problem[]> {
  const [name] = (await damagedFiles(archive, true)).named;
  if (name === undefined) {
    archive.monitor.clear(DAMAGE_ALERT);
    return [];
  }
  const what = `files are damaged on the data device, such as ${name}`;
  return [problem(DAMAGE_ALERT, "file", `${what}: ${REPAIR_ADVICE}`)];
}

async function namedLostWrites(archive: Archive, { files, isPartial } = NO_LOST_WRITES) {
  const found = files.length === 0 ? [] : (await survey(archive, files)).files;
  const names = new Map(found.map((file) => [file.info.ino, nameOf(file)]));
  return { named: files.map(({ ino }) => names.get(ino) ?? `inode ${ino}`), isPartial };
}

/**
 * Collects the health report. `weak` are the groups of packs that have too few good copies
 * (`isWeak`).
 */
export async function healthOf(copies: Copies, media: Medium[], weak: Kind[]): Promise<Health> {
  const { archive } = copies, damage = await archive.volume.damage().catch(rethrowIfFatal);
  const losses = await Promise.all(copies.names.map((name) => lossOn(archive, name)));
  const isKnown = !(damage instanceof Error);
  const { dropped: { files, named }, unseen } = await droppedState(
    archive,
    isKnown ? damage : null,
  );
  return {
    catalogProblems: losses.flatMap((loss) => loss ? lossText(loss.reason, loss.triedAt > 0) : []),
    media: media.map(statusOf),
    verifyRound: verifyRoundOf(archive, media),
    endangered: await endangeredIn(copies, weak),
    damaged: await damagedFiles(archive),
    isRestoreDue: await isRestoreDue(archive),
    dropped: { files, named, isPartial: unseen !== null },
    isVolumeDamaged: isKnown ? (damage?.findings.length ?? 0) > 0 : null,
    lostWrites: await namedLostWrites(archive, isKnown ? damage?.lostWrites : undefined),
    clockProblem: await clockJump(archive, archive.clock.now()),
  };
}
