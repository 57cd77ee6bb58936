/** Waits until the volume's indexes have all that any node has changed up to now. */

import type { Archive } from "./home.ts";
import { describeOne } from "./inodes.ts";
import { FOREVER } from "./queues.ts";

/** Nodes of the reference commit only by themselves, every ten seconds. */
const TRIES = 150;
const PAUSE_MS = 200;

/** A walk that begins has our mounts commit, also where it finds nothing. It waits for no others. */
export async function askForCommits({ volume }: Archive): Promise<void> {
  await volume.sync();
  await Array.fromAsync(volume.walk("meta_seq", { seq: FOREVER, ino: 0 }, FOREVER));
}

/** Returns false if some node did not commit in time. */
export async function awaitCommits(archive: Archive): Promise<boolean> {
  const { home, volume, clock } = archive;
  // A transaction that begins now is younger than all that are open.
  for (const round of [0, 1]) {
    await home.set("copy.tick", round);
    await volume.sync();
  }
  const { metaSeq } = await describeOne(volume, home.stateIno);
  for (let tries = 0; await volume.committedSeq() < metaSeq; tries++) {
    if (tries === TRIES) return false;
    await (tries === 0 ? askForCommits(archive) : clock.sleep(PAUSE_MS));
  }
  return true;
}
