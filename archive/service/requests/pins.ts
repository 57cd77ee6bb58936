/**
 * Sets, removes and lists pins, which keep files online. The keeper later applies a changed pin to
 * the files that it covers (stage/pinned.ts).
 */

import { ENOENT, ENOSPC } from "../../../format/errno.ts";
import { FsError } from "../../../fs/io/errors.ts";
import type { InodeInfo } from "../../../fs/live/volume.ts";
import { newId } from "../../base/env.ts";
import { batchesOf, InodeSet } from "../../stored/catalog/inode_set.ts";
import { surveyTrees } from "../../stored/copies/survey.ts";
import { expiryTime } from "../../stored/state/clock.ts";
import type { Archive } from "../../stored/state/home.ts";
import { isDirectory } from "../../stored/state/inodes.ts";
import {
  changePins,
  Coverage,
  longestOf,
  type Pin,
  pinning,
  pinsOn,
  unpinning,
} from "../../stored/state/pins.ts";
import { FOREVER, PINS } from "../../stored/state/queues.ts";
import { stampForStaging } from "../../stored/state/stamp.ts";
import { mib, spaceToHold } from "./limits.ts";
import { writersRoom } from "../../transfer/space/watermarks.ts";

const BATCH = 1024;

/** A pin as commands display it. */
export interface ShownPin {
  readonly ino: number;
  /** Relative to the volume's root. Null if the inode currently has no name. */
  readonly path: string | null;
  readonly isTree: boolean;
  /** When the pin ends, in milliseconds since 1970. Null if it never ends. */
  readonly until: number | null;
}

/**
 * The result of unpinning an inode. Pins on directories above the inode may still cover it. `above`
 * is then the one that lasts longest.
 */
export interface Unpinned extends Pick<ShownPin, "ino" | "path"> {
  readonly hadPin: boolean;
  readonly above: ShownPin | null;
}

interface PinBatch {
  readonly infos: InodeInfo[];
  readonly coverage: Coverage;
}

async function batchOf(archive: Archive, inos: readonly number[]): Promise<PinBatch> {
  const infos = (await archive.volume.describe(inos)).flatMap((info, i) => {
    if (!(info instanceof FsError)) return info;
    if (info.errno === ENOENT) return [];
    throw new FsError(info.errno, `inode ${inos[i]}: ${info.message}`);
  });
  return { infos, coverage: await Coverage.of(archive, infos) };
}

async function* inBatches(archive: Archive, inos: readonly number[]): AsyncIterable<PinBatch> {
  for (const some of batchesOf(inos, BATCH)) yield await batchOf(archive, some);
}

/** Yields the inodes whose pins have not ended, in the order in which the pins end. */
async function* pinned(archive: Archive): AsyncIterable<PinBatch> {
  const from = { seq: await expiryTime(archive) + 1, ino: 0 };
  for await (const entries of PINS.walk(archive.volume, FOREVER, from)) {
    yield await batchOf(archive, [...new Set(entries.map(({ ino }) => ino))]);
  }
}

/** Prepares `pin` for display. The pin must be on `info` or on a directory above it. */
function shown(coverage: Coverage, info: InodeInfo, pin: Pin): ShownPin {
  const { ino, until } = pin, isTree = ino !== info.ino || isDirectory(info);
  return {
    ino,
    path: coverage.pathOfPin(pin, info),
    isTree,
    until: until < FOREVER ? until : null,
  };
}

function pinsOver(coverage: Coverage, info: InodeInfo): readonly Pin[] {
  const pins = coverage.pinsOver(info);
  if (!(pins instanceof FsError)) return pins;
  throw new FsError(pins.errno, `cannot read the pins over inode ${info.ino}: ${pins.message}`);
}

/**
 * Throws ENOSPC if the files at or below `inos` do not fit on the data device beside those that are
 * pinned already. A pin that stages nothing always fits, so earlier pins are then not walked.
 */
export async function requireRoomForPins(archive: Archive, inos: readonly number[]): Promise<void> {
  const { total } = await archive.volume.dataSpace(), seen = new InodeSet();
  let space = 0, stages = false;
  const add = async (roots: readonly number[]) => {
    for await (const { files } of surveyTrees(archive, roots)) {
      for (const { info } of files) {
        if (seen.has(info.ino)) continue;
        seen.add(info.ino);
        space += spaceToHold(info, stampForStaging(info));
        stages ||= info.offlineBlocks > 0;
      }
      const most = stages ? total - writersRoom(archive.policy.release.above, total) : total;
      if (space <= most) continue;
      throw new FsError(
        ENOSPC,
        `the files do not fit: all pins together would need at least ${mib(space, Math.ceil)}, ` +
          `and the data device has ${mib(most)} for them: pin fewer, or unpin others`,
      );
    }
  };
  await add(inos);
  if (!stages) return;
  for await (const { infos } of pinned(archive)) await add(infos.map(({ ino }) => ino));
}

/** Pins the inodes, replacing any pins that they have. If `until` is null, the pins never end. */
export async function pin(
  archive: Archive,
  inos: readonly number[],
  { until, dryRun }: { until: number | null; dryRun: boolean },
  tell: (pin: ShownPin) => void,
): Promise<void> {
  const { random } = archive, end = Math.min(until ?? FOREVER, FOREVER);
  for await (const { infos, coverage } of inBatches(archive, inos)) {
    if (!dryRun) {
      await changePins(archive, infos.map((info) => pinning(info, newId(random), end)));
    }
    for (const info of infos) {
      tell({ ino: info.ino, path: coverage.pathOf(info), isTree: isDirectory(info), until });
    }
  }
}

/** Removes the pins of the inodes. With `recursive`, also removes all pins below them. */
export async function unpin(
  archive: Archive,
  inos: readonly number[],
  { recursive, dryRun }: { recursive: boolean; dryRun: boolean },
  tell: (result: Unpinned) => void,
): Promise<void> {
  const named = new Set(inos);
  const removeFrom = async (infos: readonly InodeInfo[], coverage: Coverage) => {
    const results = infos.map((info): Unpinned => {
      const stays = ({ ino }: Pin) => ino !== info.ino && !named.has(ino);
      const above = named.has(info.ino) && longestOf(pinsOver(coverage, info).filter(stays));
      return {
        ino: info.ino,
        path: coverage.pathOf(info),
        hadPin: PINS.has(info),
        above: above ? shown(coverage, info, above) : null,
      };
    });
    const changes = infos.filter((info) => PINS.has(info)).map(unpinning);
    if (!dryRun) await changePins(archive, changes);
    results.forEach(tell);
  };
  for await (const { infos, coverage } of recursive ? pinned(archive) : []) {
    const below = infos.filter((info) => !named.has(info.ino) && coverage.isBelow(info, named));
    await removeFrom(below, coverage);
  }
  for await (const { infos, coverage } of inBatches(archive, inos)) {
    await removeFrom(infos, coverage);
  }
}

/**
 * Yields the pins that have not ended. With `roots`, yields only those on, above or below these
 * inodes.
 */
export async function* listPins(
  archive: Archive,
  roots: readonly number[] | null,
): AsyncIterable<ShownPin> {
  const named = new Set(roots), covering = new Set<number>();
  for await (const { infos, coverage } of inBatches(archive, roots ?? [])) {
    for (const { ino } of infos.flatMap((info) => pinsOver(coverage, info))) covering.add(ino);
  }
  for await (const { infos, coverage } of pinned(archive)) {
    for (const info of infos) {
      const own = longestOf(pinsOn(info));
      const isWanted = roots === null || covering.has(info.ino) || coverage.isBelow(info, named);
      if (own !== undefined && isWanted) yield shown(coverage, info, own);
    }
  }
}

/** Returns for each file the longest-lasting pin that covers it, if any. */
export async function longestPins(archive: Archive, files: readonly InodeInfo[]) {
  const coverage = await Coverage.of(archive, files);
  return files.map((info) => {
    const longest = longestOf(pinsOver(coverage, info));
    return longest && shown(coverage, info, longest);
  });
}
