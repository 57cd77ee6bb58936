/**
 * Copies imported files from their sources. They have a queue of their own and are copied in turns,
 * so that what users write never waits behind an import that takes weeks.
 */

import type { Volume } from "../../../fs/live/volume.ts";
import { type JobResult, NOTHING_DONE, problem } from "../../base/job_result.ts";
import type { Agent } from "../../agent.ts";
import { Copies } from "../../stored/copies/copies.ts";
import { survey, type TellOutcome } from "../../stored/copies/survey.ts";
import { awaitsItsImport } from "../../stored/state/origin.ts";
import { FOREVER, IMPORTED } from "../../stored/state/queues.ts";
import { Copier } from "./copier.ts";
import { type IsSpaceAwaited, QueueTurn } from "./turn.ts";

const ALERT = "sources of imports";

/** Returns the lowest import number, from `seq` on, that has files waiting for a copy. */
const nextImport = async (volume: Volume, seq: number): Promise<number | null> =>
  (await IMPORTED.head(volume, FOREVER, { seq, ino: 0 })).at(0)?.seq ?? null;

/**
 * Copies imported files for one turn. With `yieldsWhenFull`, the copying stops early if the data
 * device is above its upper watermark, since only copying other files can free space.
 */
export async function copyImported(
  agent: Agent,
  tell: TellOutcome,
  { yieldsWhenFull, isSpaceAwaited }: { yieldsWhenFull: boolean; isSpaceAwaited: IsSpaceAwaited },
): Promise<JobResult> {
  const { volume, policy, progress } = agent, turn = new QueueTurn(agent, isSpaceAwaited);
  let nr = await nextImport(volume, 0);
  if (nr === null) return NOTHING_DONE;
  const copied = progress.stampedFiles;
  let isFull = false, away: string | null = null;
  await using copier = new Copier(agent, tell, { isCalledOff: turn.check, isSpaceAwaited });
  const mustEnd = async () => await turn.check() || isFull || copier.packs.areAllBlocked;
  for (; nr !== null && !await mustEnd(); nr = await nextImport(volume, nr + 1)) {
    for await (const entries of IMPORTED.walk(volume, nr, { seq: nr, ino: 0 })) {
      const committedSeq = await volume.committedSeq(), { files } = await survey(agent, entries);
      const due = files.filter(({ info }) => awaitsItsImport(info) && info.dataSeq <= committedSeq);
      await copier.add(due, await Copies.of(agent), committedSeq);
      const { total, free } = await volume.dataSpace();
      isFull = yieldsWhenFull && total - free > policy.release.above * total;
      if (await mustEnd() || copier.awaySources.has(nr)) break;
    }
    away ??= copier.awaySources.get(nr) ?? null;
  }
  const hasMore = turn.isOver && !isFull;
  await copier.packs.finish();
  return {
    // Report "none" if nothing was copied, since an immediate retry would fail in the same way.
    progress: progress.stampedFiles === copied ? "none" : hasMore ? "more" : "some",
    problems: away === null ? [] : [problem(ALERT, "file", `imported files wait: ${away}`)],
  };
}
