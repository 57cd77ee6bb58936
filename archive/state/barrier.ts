/** Waits until the volume's indexes have all that any node has changed up to now. */

import type { Archive } from "./home.ts";
import { describeOne } from "./inodes.ts";
import { FOREVER } from "./queues.ts";

/** Nodes of the reference commit only by themselves, every ten seconds. */
const TRIES = 150;
const PAUSE_MS = 200;

/** Returns false if some node did not commit in time. */
export async function awaitCommits({ home, volume, clock }: Archive): Promise<boolean> {
  // A transaction that begins now is younger than all that are open.
  for (const round of [0, 1]) {
    await home.set("copy.tick", round);
    await volume.sync();
  }
  const { metaSeq } = await describeOne(volume, home.stateIno);
  for (let tries = 0; await volume.committedSeq() < metaSeq; tries++) {
    if (tries === TRIES) return false;
    // A walk that begins has the other nodes commit.
    if (tries === 0) {
      await Array.fromAsync(volume.walk("meta_seq", { seq: metaSeq, ino: 0 }, FOREVER));
    } else await clock.sleep(PAUSE_MS);
  }
  return true;
}
