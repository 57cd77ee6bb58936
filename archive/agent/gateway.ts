/**
 * Queues the files for which Versity's S3 gateway asks; stage/queue.ts stages them and answers. No index
 * has the gateway's flag, so the keeper follows meta_seq.
 *
 * Invariant: the saved cursor passes only files that are answered or in that queue.
 */

import type { InodeChange, InodeInfo } from "../../fs/live/volume.ts";
import { queueing } from "../transfer/stage/queue.ts";
import type { Archive } from "../stored/state/home.ts";
import { changeAll, isFile } from "../stored/state/inodes.ts";
import { FOREVER, TO_STAGE } from "../stored/state/queues.ts";
import { answerToGateway, isAskedByGateway } from "../stored/state/sam_flags.ts";
import { changesFrom } from "../stored/state/changes.ts";

const CURSOR = "gateway.cursor";

/** The gateway does not tell who has asked, so the file's owner is charged. */
const changeFor = (info: InodeInfo): InodeChange => ({
  ino: info.ino,
  set: info.offlineBlocks === 0 ? [answerToGateway(info, 0n)] : queueing(info, true),
});

/** Returns whether a file was asked for since the last call. */
export async function followGateway(archive: Archive): Promise<boolean> {
  const { volume, home } = archive, before = await home.get(CURSOR) ?? 0;
  let last = before, isAsked = false;
  await volume.sync();
  // A walk that has no end makes the other nodes commit.
  for await (const { infos, next } of changesFrom(archive, { seq: last + 1, ino: 0 }, FOREVER)) {
    const asked = infos.filter((info) =>
      isFile(info) && isAskedByGateway(info) && !TO_STAGE.has(info)
    );
    await changeAll(volume, asked.map(changeFor));
    last = next.seq;
    isAsked ||= asked.length > 0;
  }
  if (last !== before) await home.set(CURSOR, last);
  return isAsked;
}
