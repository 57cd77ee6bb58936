/** A point that proves something: it has all that any node did before, on every catalog target. */

import { EAGAIN, EIO } from "../../format/errno.ts";
import { FsError } from "../../fs/io/errors.ts";
import { catchUp } from "../agent/copy_pass.ts";
import { requeueChanged } from "../agent/requeue.ts";
import { writePoint } from "../catalog/point.ts";
import type { Archive } from "../state/home.ts";
import { describeOne } from "../state/inodes.ts";

const NOTHING = "so nothing is removed";

export async function writeFreshPoint(archive: Archive): Promise<void> {
  const { home, volume, policy } = archive;
  // A transaction that begins now is younger than all that are open.
  for (const round of [0, 1]) {
    await home.set("reclaim.tick", round);
    await volume.sync();
  }
  const { metaSeq } = await describeOne(volume, home.stateIno);
  await catchUp(archive);
  if (await volume.committedSeq() < metaSeq) {
    throw new FsError(EAGAIN, `another node does not commit, ${NOTHING}: see whether it hangs`);
  }
  const { targets } = await writePoint(archive, {
    census: true,
    onInodes: requeueChanged(archive),
  });
  const missed = policy.catalog.targets.find((name) => !targets.includes(name));
  if (missed !== undefined) throw new FsError(EIO, `target ${missed} took no point, ${NOTHING}`);
  const [unread] = await home.get<number[]>("catalog.failed") ?? [];
  if (unread !== undefined) {
    throw new FsError(EIO, `inode ${unread} cannot be read, ${NOTHING}: run \`scoutfs fsck\``);
  }
}
