/**
 * Queues the files for which Versity's S3 gateway asks; stage/queue.ts stages them and answers. No index
 * has the gateway's flag, so the keeper follows meta_seq.
 *
 * Invariant: the saved cursor passes only files that are answered or in that queue.
 */

import type { InodeChange, InodeInfo } from "../../fs/live/volume.ts";
import { queueing } from "../stage/queue.ts";
import type { Archive } from "../state/home.ts";
import { changeAll, describeReadable, isFile } from "../state/inodes.ts";
import { FOREVER, TO_STAGE } from "../state/queues.ts";
import { answerToGateway, isAskedByGateway } from "../state/sam_flags.ts";

const CURSOR = "gateway.cursor";

/** The gateway does not tell who has asked, so the file's owner is charged. */
const changeFor = (info: InodeInfo): InodeChange => ({
  ino: info.ino,
  set: info.offlineBlocks === 0 ? [answerToGateway(info, 0n)] : queueing(info, true),
});

export class Gateway {
  /** All changes up to this were seen. */
  #seen: number | null = null;

  /** Returns whether a file was asked for since the last call. */
  async step({ volume, home, signal }: Archive): Promise<boolean> {
    let last = this.#seen ??= await home.get(CURSOR) ?? 0, hasFiles = false, isAsked = false;
    await volume.sync();
    // A walk that has no end makes the other nodes commit.
    for await (const entries of volume.walk("meta_seq", { seq: last + 1, ino: 0 }, FOREVER)) {
      last = entries.at(-1)!.seq;
      signal.throwIfAborted();
      // Saving the cursor is a change too, which must not be the reason for the next.
      const inos = entries.map(({ ino }) => ino).filter((ino) => ino !== home.stateIno);
      const asked = (await describeReadable(volume, inos))
        .filter((info) => isFile(info) && isAskedByGateway(info) && !TO_STAGE.has(info));
      await changeAll(volume, asked.map(changeFor));
      hasFiles ||= inos.length > 0;
      isAsked ||= asked.length > 0;
    }
    if (hasFiles) await home.set(CURSOR, last);
    this.#seen = last;
    return isAsked;
  }
}
