/**
 * Notes that a target has got objects without the lock that the keeper maintains there. That
 * happens while nodes disagree about `lock_for`, or while the setting is taken out for a time. The
 * note makes `status` warn, and makes the keeper lock all objects again (reclaim/locks.ts).
 *
 * Invariant: a writer sets the note after it has stored its objects, and the keeper clears the note
 * before it lists the target. So an object cannot slip between the listing and the note. No note
 * is left for labels, for gap and void marks, for the restore points that a drain writes, or if the
 * writer fails just after storing.
 */

import type { Target } from "../../base/target.ts";
import type { Archive } from "./home.ts";

/** Call this after storing objects on the target whose id is `id`. */
export async function noteShortLocks({ home }: Archive, target: Target, id: string): Promise<void> {
  const round = (await home.get(`locks.${id}`))?.round;
  if (!round || round.lockMs <= (target.locks?.lockMs ?? 0)) return;
  if (!await home.get(`unlocked.${id}`)) await home.set(`unlocked.${id}`, true);
}
