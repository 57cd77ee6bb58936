/**
 * Finds out whether space can still be freed for a file that cannot be staged (prospect.ts).
 * room.ts calls `outlookFor` when a file does not fit. stage/room_wait.ts calls `recountFor` before
 * a waiting program gets ENOSPC.
 *
 * Invariant: `outlookFor` can miss files. `recountFor` returns the prospect `none` only after every
 * node has committed, and after it has also counted the files that no queue lists.
 */

import type { Agent } from "../../agent.ts";
import { restAfter, SHARE } from "../../base/pauses.ts";
import { awaitCommits } from "../../stored/state/barrier.ts";
import { FOREVER } from "../../stored/state/queues.ts";
import { runningEntries } from "../../stored/state/roster.ts";
import { type Need, type Prospect, prospectOf } from "./prospect.ts";
import { queuedForReleasing } from "./release_queue.ts";
import { onlyFree, SupplyCount, uncopiedFiles, type Walk } from "./supply.ts";

/** The need of the file `ino`, whose own online data cannot make room for it. */
export interface StagingNeed extends Need {
  /** Null for a run of files. */
  readonly ino: number | null;
}

/**
 * Returns the files that may have become releasable although the keeper has not queued them yet.
 * Returns null if they cannot be listed cheaply.
 */
export type FindUnqueued = (agent: Agent) => Promise<{ ino: number }[] | null>;

async function count(agent: Agent, need: StagingNeed, others: readonly Walk[]) {
  const { volume } = agent;
  const agents = (await runningEntries(agent)).map(({ entry }) => entry);
  const keeper = agents.filter(({ term }) => term > 0).sort((a, b) => b.term - a.term)[0] ?? null;
  // Read `seq` before the free space. A file that takes some of that space afterwards then counts
  // only as being in use, so the prospect `coming` never relies on the same blocks twice.
  const seq = await volume.committedSeq(), uncopied = await uncopiedFiles(agent, agents, FOREVER);
  const counting = new SupplyCount(agent, onlyFree(await volume.dataSpace(), keeper), seq);
  if (need.ino !== null) counting.skip(need.ino);
  // The walk of changed files begins where copying stood before this count, so it also finds the
  // files that are copied meanwhile.
  await counting.until(need, [...queuedForReleasing(agent, FOREVER), ...uncopied, ...others]);
  return counting.supply;
}

/** Returns the prospect of `need`. A count that took long is reused for a while. */
export async function outlookFor(agent: Agent, need: StagingNeed): Promise<Prospect> {
  const { staging, clock } = agent, from = clock.monotonic(), last = staging.lastCount;
  const isReusable = last !== null && need.bytes <= last.bytes && from < last.until;
  const known = isReusable ? await last.supply : null;
  if (known !== null) return prospectOf(agent, need, known);
  // Share no failure. The count may end only because the job that began it was stopped.
  const counting = count(agent, need, []), supply = counting.catch(() => null);
  const own = staging.lastCount = { supply, bytes: need.bytes, until: Infinity };
  await supply;
  own.until = clock.monotonic() + restAfter(clock.monotonic() - from, SHARE.estimate);
  return prospectOf(agent, need, await counting);
}

/** Like `outlookFor`, but misses no file. It costs a commit on every node. */
export async function recountFor(
  agent: Agent,
  need: StagingNeed,
  findUnqueued: FindUnqueued,
): Promise<Prospect> {
  const { volume } = agent;
  // A file that keeps changing is in no walk. List the open files before the commits, so that a
  // file that is closed meanwhile is either listed or committed.
  const open = [...await volume.openForWriting()].map((ino) => ({ ino }));
  const unqueued = await awaitCommits(agent) ? await findUnqueued(agent) : null;
  if (unqueued === null) return { kind: "uncertain" };
  const supply = await count(agent, need, [[open, unqueued]]);
  // The count has missed the files that were released while it ran.
  supply.inUse += Math.max(0, (await volume.dataSpace()).free - supply.free);
  return prospectOf(agent, need, supply);
}
