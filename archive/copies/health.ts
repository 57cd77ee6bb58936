/** For `status`: when each medium was read, and which files have too few good copies. */

import type { Copies } from "./copies.ts";
import { dependentsOf } from "./stamped_files.ts";
import { nameOf } from "./survey.ts";
import { clockJump } from "../state/clock.ts";
import type { Archive } from "../state/home.ts";
import { lossOn } from "../state/losses.ts";
import { goodCopies, isGood, safetyOf } from "./safety.ts";
import { isRestoreDue } from "../state/unread.ts";
import { type DamagedFiles, damagedFiles } from "./damaged_files.ts";
import type { GroupSum, Kind, Medium } from "./media.ts";
import { lossText } from "../catalog/advice.ts";
import { survivable } from "../base/errors.ts";
import { droppedState } from "../state/dropped.ts";

const MAX_COUNTED = 100_000;
const MAX_NAMED = 100;

export interface MediumStatus {
  readonly target: string;
  readonly barcode: string | null;
  readonly packs: number;
  readonly bytes: number;
  readonly badPacks: number;
  /** When a copy was last stored or verified there. Of cold ones only the size is checked. */
  readonly lastRead: number;
  /** All were, since then. */
  readonly allReadSince: number;
}

/** One round of the agent's verifying, which reads every copy that is not cold. */
export interface VerifyRound {
  readonly bytes: number;
  /** How long it takes at `verify.rate`, at the least. Null at a rate of 0: the agent verifies nothing. */
  readonly ms: number | null;
  /** The settings `verify.rate` and `verify.every`. */
  readonly bytesPerSecond: number;
  readonly everyMs: number;
  /** A round takes longer than `verify.every`. */
  readonly isTooSlow: boolean;
}

export interface Health {
  readonly media: MediumStatus[];
  readonly verifyRound: VerifyRound;
  /** Files that were copied, and of whose copies one is bad, missing or unreadable. */
  readonly endangered: {
    files: number;
    /** There may be more than were counted. */
    isPartial: boolean;
    /** Those with the fewest good copies. */
    named: { path: string; good: number; wanted: number }[];
  };
  /** Files whose online data does not have its checksum. */
  readonly damaged: DamagedFiles;
  /** The volume has adopted the archive, and `restore --all` is outstanding. */
  readonly isRestoreDue: boolean;
  /** Files that fsck has dropped. `isPartial`: a repair has yet to be looked at. */
  readonly dropped: { files: number; named: readonly string[]; isPartial: boolean };
  /** Whether the volume has known damage; null: its record of that cannot be read now. */
  readonly isVolumeDamaged: boolean | null;
  /** Why reclaiming does not believe the clock. */
  readonly clockProblem: string | null;
  /** A line for each target on which a kept point was found unreadable. */
  readonly catalogProblems: string[];
}

const sumOf = (groups: readonly GroupSum[], field: "packs" | "bytes"): number =>
  groups.reduce((sum, group) => sum + group[field], 0);

const statusOf = ({ target, barcode, groups }: Medium): MediumStatus => ({
  target,
  barcode,
  packs: sumOf(groups, "packs"),
  bytes: sumOf(groups, "bytes"),
  badPacks: sumOf(groups.filter(({ state }) => state === "bad"), "packs"),
  lastRead: groups.reduce((at, { newest }) => Math.max(at, newest), 0),
  allReadSince: groups.reduce((at, { oldest }) => Math.min(at, oldest), Infinity),
});

function verifyRoundOf({ targets, policy }: Archive, media: readonly Medium[]): VerifyRound {
  const { bytesPerSecond, everyMs } = policy.verify;
  const read = media.filter(({ target }) => !targets.get(target)!.isCold);
  const bytes = sumOf(read.flatMap(({ groups }) => groups), "bytes");
  const ms = bytesPerSecond === 0 ? null : Math.ceil(1000 * bytes / bytesPerSecond);
  return { bytes, ms, bytesPerSecond, everyMs, isTooSlow: ms !== null && ms > everyMs };
}

async function* weakestFirst(copies: Copies, weak: readonly Kind[]) {
  const goodOf = ({ sample }: Kind) => goodCopies(copies, sample);
  for (const kind of weak.toSorted((a, b) => goodOf(a) - goodOf(b))) yield* kind.packs();
}

async function endangeredIn(archive: Archive, copies: Copies, weak: readonly Kind[]) {
  const seen = new Set<number>();
  const found: Health["endangered"] = { files: 0, isPartial: false, named: [] };
  for await (const id of weakestFirst(copies, weak)) {
    for await (const files of dependentsOf(archive, id)) {
      if (seen.size >= MAX_COUNTED) return { ...found, isPartial: true };
      for (const file of files.filter(({ info }) => !seen.has(info.ino) && seen.add(info.ino))) {
        const wanted = file.verdict?.copies ?? [];
        const good = (await safetyOf(copies, file)).copies
          .filter(({ target, state }) => wanted.includes(target) && isGood(state)).length;
        if (good === wanted.length) continue;
        if (found.files++ < MAX_NAMED) {
          found.named.push({ path: nameOf(file), good, wanted: wanted.length });
        }
      }
    }
  }
  return found;
}

async function volumeHealth(
  archive: Archive,
): Promise<Pick<Health, "dropped" | "isVolumeDamaged">> {
  const record = await archive.volume.damage().catch(survivable),
    isKnown = !(record instanceof Error);
  const { dropped: { files, named }, unseen } = await droppedState(
    archive,
    isKnown ? record : null,
  );
  return {
    dropped: { files, named, isPartial: unseen !== null },
    isVolumeDamaged: isKnown ? (record?.findings.length ?? 0) > 0 : null,
  };
}

/** `weak`: the kinds of records that are so by `isWeak`. */
export async function healthOf(
  archive: Archive,
  copies: Copies,
  media: readonly Medium[],
  weak: readonly Kind[],
): Promise<Health> {
  const losses = await Promise.all(archive.targets.keys().map((name) => lossOn(archive, name)));
  return {
    catalogProblems: losses.flatMap((loss) =>
      loss === null ? [] : lossText(loss.reason, loss.triedAt > 0)
    ),
    media: media.map(statusOf),
    verifyRound: verifyRoundOf(archive, media),
    endangered: await endangeredIn(archive, copies, weak),
    damaged: await damagedFiles(archive),
    isRestoreDue: await isRestoreDue(archive),
    ...await volumeHealth(archive),
    clockProblem: await clockJump(archive, archive.clock.now()),
  };
}
