/** For `status`: when each medium was read, and which files have too few good copies. */

import type { Copies } from "../data/copies.ts";
import { nameOf, survey } from "../data/survey.ts";
import { clockJump } from "../state/clock.ts";
import type { Archive } from "../state/home.ts";
import { lossOn } from "../state/losses.ts";
import type { PackRecord } from "../state/pack_records.ts";
import { packTag, stampForStaging } from "../state/stamp.ts";
import { type DamagedFiles, damagedFiles } from "./damaged_files.ts";
import { mediaOf, type Medium } from "./media.ts";
import { lossText } from "./points.ts";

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

export interface Health {
  readonly media: MediumStatus[];
  /** Files that were copied, and of whose copies one is bad or missing. */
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
  /** Why reclaiming does not believe the clock. */
  readonly clockProblem: string | null;
  /** A line for each target on which a kept point was found unreadable. */
  readonly catalogProblems: string[];
}

const statusOf = ({ target, barcode, copies }: Medium): MediumStatus => ({
  target,
  barcode,
  packs: copies.length,
  bytes: copies.reduce((sum, { record }) => sum + record.size, 0),
  badPacks: copies.filter(({ copy }) => copy.state === "bad").length,
  lastRead: copies.reduce((at, { copy }) => Math.max(at, copy.at), 0),
  allReadSince: copies.reduce((at, { copy }) => Math.min(at, copy.at), Infinity),
});

async function endangeredIn(archive: Archive, copies: Copies, records: readonly PackRecord[]) {
  const names = [...archive.targets.keys()], seen = new Set<number>();
  const isGood = (name: string, record: PackRecord | null) =>
    copies.isVerified(name, record) || copies.isUnread(name, record);
  const goodOf = (record: PackRecord) => names.filter((name) => isGood(name, record)).length;
  const weak = records.filter((record) =>
    goodOf(record) < Math.max(1, names.filter((name) => copies.belongs(name, record)).length)
  ).sort((a, b) => goodOf(a) - goodOf(b));
  const found: Health["endangered"] = { files: 0, isPartial: false, named: [] };
  for (const { id } of weak) {
    for await (const inos of archive.volume.search(packTag(id))) {
      if (seen.size >= MAX_COUNTED) return { ...found, isPartial: true };
      const unseen = inos.filter((ino) => !seen.has(ino) && seen.add(ino));
      for (const file of (await survey(archive, unseen.map((ino) => ({ ino })))).files) {
        const stamp = stampForStaging(file.info), wanted = file.verdict?.copies ?? [];
        if (stamp === null) continue;
        const packs = await copies.packsOf(stamp);
        const good = wanted.filter((name) => packs.every((p) => isGood(name, p))).length;
        if (good === wanted.length) continue;
        if (found.files++ < MAX_NAMED) {
          found.named.push({ path: nameOf(file), good, wanted: wanted.length });
        }
      }
    }
  }
  return found;
}

export async function healthOf(
  archive: Archive,
  copies: Copies,
  records: readonly PackRecord[],
): Promise<Health> {
  const losses = await Promise.all(archive.targets.keys().map((name) => lossOn(archive, name)));
  return {
    catalogProblems: losses.flatMap((loss) =>
      loss === null ? [] : lossText(loss.reason, loss.triedAt > 0)
    ),
    media: (await mediaOf(archive, copies, records)).map(statusOf),
    endangered: await endangeredIn(archive, copies, records),
    damaged: await damagedFiles(archive),
    isRestoreDue: await archive.home.get("partial") === true,
    clockProblem: await clockJump(archive, archive.clock.now()),
  };
}
