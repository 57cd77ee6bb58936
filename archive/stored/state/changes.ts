/** The inodes that the keeper's jobs have to look at: those that have changed, and those of a queue. */

import type { Position } from "../../../fs/live/volume.ts";
import type { Archive } from "./home.ts";
import { describeReadable } from "./inodes.ts";
import { FOREVER, type Queue } from "./queues.ts";

/** Batches of the inodes that can be read, each with the place from which a later call goes on. */
export async function* changesFrom(
  { volume, home, signal }: Archive,
  from: Position,
  last: number,
) {
  for await (const entries of volume.walk("meta_seq", from, last)) {
    signal.throwIfAborted();
    // Storing a cursor changes the state's inode, which must not be a reason to store it again.
    const inos = new Set(entries.map(({ ino }) => ino).filter((ino) => ino !== home.stateIno));
    const next = { seq: entries.at(-1)!.seq, ino: entries.at(-1)!.ino + 1 };
    if (inos.size > 0) yield { infos: await describeReadable(volume, [...inos]), next };
  }
}

/** Batches of the inodes in a queue that can be read. */
export async function* inodesIn({ volume, signal }: Archive, queue: Queue, until = FOREVER) {
  for await (const entries of queue.walk(volume, until)) {
    signal.throwIfAborted();
    yield await describeReadable(volume, [...new Set(entries.map(({ ino }) => ino))]);
  }
}
