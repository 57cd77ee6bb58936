/**
 * Counts the space that releasing can free, now or later, by the obstacles of the online files.
 * Making room for staging (room.ts) and the keeper's forecast call this. No target is asked, and
 * nothing is changed.
 *
 * Invariant: the cost of a `SupplyCount` does not grow with the volume. It walks queues only, stops
 * as soon as the need is covered, and leaves a queue after `MOST_IN_VAIN` inodes that bring it no
 * nearer.
 */

import type { Agent } from "../../agent.ts";
import type { Supply } from "../../base/space_claims.ts";
import { survey, type SurveyedFile } from "../../stored/copies/survey.ts";
import { copyCursor } from "../../stored/state/copy_cursor.ts";
import type { RosterEntry } from "../../stored/state/home_values.ts";
import { FOREVER, TO_COPY } from "../../stored/state/queues.ts";
import { isForReleasing, type Obstacle, ReleaseCheck, spaceOf } from "./obstacle.ts";
import { isFailing, type Need, type Prospect, prospectOf } from "./prospect.ts";
import { queuedForReleasing } from "./release_queue.ts";

/** Batches double from this size. It is small, because the first file is often enough. */
const FIRST_BATCH = 64;
/** A count gives a walk up after so many inodes whose space it cannot rely on. */
export const MOST_IN_VAIN = 20_000;
/**
 * A count remembers so many files, in order not to count a file again in another queue. Beyond that
 * it may count too much, which only keeps a program waiting until its deadline.
 */
const MOST_REMEMBERED = 1_000_000;

type Inodes = readonly { readonly ino: number }[];
/** Batches of inodes. */
export type Walk = AsyncIterable<Inodes> | Iterable<Inodes>;

interface Examined {
  readonly file: SurveyedFile;
  readonly obstacle: Obstacle | null;
}

/**
 * Yields one result for each inode of the walk: the file and its obstacle, or null if the inode has
 * no online data that its rule lets the agent release.
 */
async function* examine(agent: Agent, walk: Walk): AsyncIterable<Examined | null> {
  let size = FIRST_BATCH;
  for await (const entries of walk) {
    for (let from = 0; from < entries.length; size *= 2) {
      const batch = entries.slice(from, from += size);
      const files = (await survey(agent, batch)).files.filter(isForReleasing);
      const check = new ReleaseCheck(agent, files, "automatic");
      for (const file of files) yield { file, obstacle: await check.obstacleTo(file, "records") };
      for (let rest = batch.length - files.length; rest > 0; rest--) yield null;
    }
  }
}

/** Returns the bytes that `releaseOldest` could free now, counting no further than `enough`. */
export async function releasableBytes(agent: Agent, enough: number): Promise<number> {
  let bytes = 0;
  for (const walk of queuedForReleasing(agent, FOREVER)) {
    for await (const found of examine(agent, walk)) {
      if (found?.obstacle === null && (bytes += spaceOf(found.file)) >= enough) return bytes;
    }
  }
  return bytes;
}

/**
 * Returns walks over the files that may need a copy. The files that `agents` are copying come
 * first, since the count may give the other walks up. Then follow the files that have changed up to
 * the data_seq `seq`, and the postponed ones.
 */
export async function uncopiedFiles(
  agent: Agent,
  agents: Iterable<Pick<RosterEntry, "workingOn">>,
  seq: number,
): Promise<Walk[]> {
  const { volume, progress } = agent;
  return [
    [[progress, ...agents].flatMap(({ workingOn }) => workingOn ?? [])],
    volume.walk("committed_data_seq", await copyCursor(agent), seq),
    TO_COPY.walk(volume, FOREVER),
  ];
}

/** Returns a supply in which no file has been counted yet. */
export const onlyFree = (
  space: { total: number; free: number },
  keeper: Supply["keeper"],
): Supply => (
  { ...space, keeper, releasable: 0, pending: new Map(), inUse: 0, unknown: 0 }
);

/** Adds the space of files to a supply. */
export class SupplyCount {
  readonly #seen = new Set<number>();

  /** Files that have changed after the data_seq `seq` count as being in use. */
  constructor(private readonly agent: Agent, readonly supply: Supply, readonly seq: number) {}

  /** Leaves a file out of the count. */
  skip(ino: number): void {
    this.#seen.add(ino);
  }

  /** Counts the files of these walks until space is coming for `need`, and returns its prospect. */
  async until(need: Need, walks: readonly Walk[]): Promise<Prospect> {
    const { agent, supply } = this;
    const isDecided = () => ["coming", "too large"].includes(prospectOf(agent, need, supply).kind);
    for (const walk of walks) {
      if (isDecided()) break;
      let inVain = 0;
      for await (const found of examine(agent, walk)) {
        if (found !== null && this.#add(found)) {
          if (isDecided()) break;
        } else if (++inVain === MOST_IN_VAIN) {
          supply.unknown = Infinity;
          break;
        }
      }
    }
    return prospectOf(agent, need, supply);
  }

  /**
   * Works like `until`, for files that were closed after the count began. It counts them even if
   * they have changed since `seq`, or were found in use earlier.
   */
  addClosed(need: Need, inos: ReadonlySet<number>): Promise<Prospect> {
    const later = new SupplyCount(this.agent, this.supply, Infinity);
    return later.until(need, [[[...inos].map((ino) => ({ ino }))]]);
  }

  /** Returns false if the agents cannot be relied on to free the file's space. */
  #add({ file, obstacle }: Examined): boolean {
    const { agent, supply } = this, { info } = file, bytes = spaceOf(file);
    if (this.#seen.has(info.ino)) return true;
    if (this.#seen.size < MOST_REMEMBERED) this.#seen.add(info.ino);
    const addTo = (share: "releasable" | "inUse" | "unknown") => {
      supply[share] += bytes;
      return share === "releasable";
    };
    switch (obstacle?.kind) {
      case "nothing to free":
      case "rule has no copies":
      case "rule keeps it":
      case "agent needs it":
      case "damaged":
      case "pinned":
        return false;
      case "held":
      case "open for writing":
      case "being written":
        return addTo("inUse");
      case "being moved":
      case "rule in doubt":
      case "agent files unknown":
      case "pins unreadable":
      case "records unreadable":
        return addTo("unknown");
      case undefined:
      case "being staged":
        return addTo(info.dataSeq > this.seq ? "inUse" : "releasable");
      case "unreachable":
      case "lacks copy": {
        if (info.dataSeq > this.seq) return addTo("inUse");
        const { targets } = obstacle, key = targets.join();
        const isBlocked = targets.some((name) => isFailing(agent, supply, name));
        // A later time in this queue means that copying the file has failed, and may fail again.
        const hasFailed = TO_COPY.has(info) && TO_COPY.timeOf(info) > agent.clock.now();
        if (hasFailed && !isBlocked) return addTo("unknown");
        supply.pending.set(key, { targets, bytes: (supply.pending.get(key)?.bytes ?? 0) + bytes });
        return !isBlocked;
      }
    }
  }
}
