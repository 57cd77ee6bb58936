/**
 * Counts the space that releasing can free, now or later. Making room for staging and the keeper's
 * forecast call this. No target is asked, and nothing is changed.
 */

import type { Position } from "../../../fs/live/volume.ts";
import type { Agent } from "../../agent.ts";
import { survey } from "../../stored/copies/survey.ts";
import { FOREVER, RELEASABLE } from "../../stored/state/queues.ts";
import { isForReleasing, type Obstacle, ReleaseCheck, spaceOf } from "./obstacle.ts";

/** Batches double from this size. It is small, because the first file is often enough. */
const FIRST_BATCH = 64;

export type Walk = AsyncIterable<Position[]> | { ino: number }[][];

/** Yields the files of a walk that their rules let the agent release, each with its obstacle. */
async function* examine(agent: Agent, walk: Walk) {
  let size = FIRST_BATCH;
  for await (const entries of walk) {
    for (let from = 0; from < entries.length; size *= 2) {
      const { files } = await survey(agent, entries.slice(from, from += size));
      const check = new ReleaseCheck(agent, files, "automatic");
      for (const file of files.filter(isForReleasing)) {
        yield { file, obstacle: await check.obstacleTo(file, "records") };
      }
    }
  }
}

/** Returns the bytes that `releaseOldest` could free now, counting no further than `enough`. */
export async function releasableBytes(agent: Agent, enough: number): Promise<number> {
  let bytes = 0;
  for await (const { file, obstacle } of examine(agent, RELEASABLE.walk(agent.volume, FOREVER))) {
    if (obstacle === null && (bytes += spaceOf(file)) >= enough) break;
  }
  return bytes;
}

const STAYS: readonly (Obstacle["kind"] | undefined)[] = [
  "damaged",
  "pinned",
  "held",
  "open for writing",
  "being written",
];

/**
 * Returns the bytes that these files would free, now or once they are copied and their targets
 * answer. Counting stops above `enough`. Files that changed after `seq` or are open for writing do
 * not count.
 */
export async function freeableBytes(
  agent: Agent,
  walks: readonly Walk[],
  { enough, seq }: { enough: number; seq: number },
): Promise<number> {
  let bytes = 0;
  for (const walk of walks) {
    for await (const { file, obstacle } of examine(agent, walk)) {
      if (file.info.dataSeq > seq || STAYS.includes(obstacle?.kind)) continue;
      if ((bytes += spaceOf(file)) > enough) return bytes;
    }
  }
  return bytes;
}
