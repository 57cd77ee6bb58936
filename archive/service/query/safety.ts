/**
 * Answers an ordinary user's `status`: reports the state of the copies of files that she may read.
 */

import { batchesOf } from "../../stored/catalog/inode_set.ts";
import { Copies } from "../../stored/copies/copies.ts";
import { safetyOf } from "../../stored/copies/safety.ts";
import { survey } from "../../stored/copies/survey.ts";
import type { Archive } from "../../stored/state/home.ts";
import { Coverage } from "../../stored/state/pins.ts";
import { mayList, mayRead, maySearch, type Viewer } from "./access.ts";
import type { Send } from "./question.ts";
import { rightsOf } from "../../stored/state/rights.ts";

const BATCH = 1024;

/**
 * Sends a reply for each file that the user may find and read. Skips the other inodes, as if they
 * did not exist.
 */
export async function tellSafety(
  archive: Archive,
  viewer: Viewer,
  inos: readonly number[],
  send: Send,
): Promise<void> {
  for (const batch of batchesOf(inos, BATCH)) {
    const { files } = await survey(archive, batch.map((ino) => ({ ino })));
    const above = await Coverage.of(archive, files.map(({ info }) => info));
    const open = new Set(above.directories.filter((dir) => maySearch(viewer, rightsOf(dir))));
    const copies = await Copies.of(archive);
    for (const file of files) {
      const { info } = file, lines = above.linesOf(info);
      // Answer only for a file that the user owns, or that is in a directory which she may list.
      // Otherwise she could learn about other people's files by trying every inode number.
      const isKnown = info.uid === viewer.uid ||
        lines.some(([parent]) => open.has(parent) && mayList(viewer, rightsOf(parent)));
      const isReached = lines.some((line) => line.every((dir) => open.has(dir)));
      if (!isKnown || !isReached || !mayRead(viewer, rightsOf(info))) continue;
      const { level, copies: states } = await safetyOf(copies, file);
      await send({ ino: info.ino, safety: level, copies: states });
    }
  }
}
