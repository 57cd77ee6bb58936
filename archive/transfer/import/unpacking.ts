/**
 * Makes a file whose source is a stream, and so writes its data to the volume.
 *
 * Invariants:
 * - It gets its name only when it is whole and has had its listed checksums. Until then the
 *   file that it replaces stays.
 * - It counts among the files that need their source until it has a stamp.
 */

import { EEXIST, EFBIG } from "../../../format/errno.ts";
import { FsError } from "../../../fs/io/errors.ts";
import type { Link, NewXattr, WholeInode } from "../../../fs/live/volume.ts";
import { DamageError, survivable } from "../../base/errors.ts";
import { chunked, ListedChecksums } from "../read/origins.ts";
import { lengthOf } from "../../stored/pack/sparse_map.ts";
import { describeOne } from "../../stored/state/inodes.ts";
import { importTag, madeTag } from "../../stored/state/origin.ts";
import { TO_COPY } from "../../stored/state/queues.ts";
import { baselineAttribute } from "./baseline.ts";
import { CONFLICT, type Making, type WantedFile } from "./making.ts";

const WRITE_BYTES = 1 << 20;

/** Null: the stream has broken off, and its listing tells of that. */
export async function unpack(making: Making, file: WantedFile, inode: WholeInode) {
  const { workshop, archive: { volume, signal } } = making, { origin, data, baseline } = file;
  if (workshop === null || origin === null || !data) {
    return (await making.make([inode], () => file.path))[0];
  }
  if (lengthOf(data.ranges) > await making.deviceBytes()) {
    const advice = "unpack its source, and import that";
    return new FsError(EFBIG, `it is larger than the data device: ${advice}`);
  }
  let isRead = false;
  const fill = async (link: Link, ino: number): Promise<NewXattr[]> => {
    const checksums = new ListedChecksums(origin);
    {
      await using source = data.open();
      await using written = await volume.openToWrite(link);
      let end = 0;
      for (const { offset, length } of chunked(data.ranges, WRITE_BYTES)) {
        signal.throwIfAborted();
        const bytes = new Uint8Array(length);
        await source.read(bytes, offset);
        checksums.update(bytes, offset);
        await written.write(bytes, offset);
        end = offset + bytes.length;
      }
      if (end < origin.size) await written.write(new Uint8Array(1), origin.size - 1);
    }
    isRead = true;
    checksums.finish();
    const version = `${(await describeOne(volume, ino)).dataVersion}`;
    // A pass that has met it without a name would not come by again.
    const queued = TO_COPY.entry(0);
    return [
      baselineAttribute({ ...baseline, version }),
      [importTag(making.nr), `${origin.size}`],
      [madeTag(making.nr), `${origin.size}`],
      queued,
    ];
  };
  const makeRoom = async () => {
    if (file.replaces === undefined) return;
    if (!await making.removeIfStill(file.link, file.replaces)) throw new FsError(EEXIST, CONFLICT);
    making.counts.replaced++;
  };
  const onRefusal = (why: string, ino: number) => making.refused(file.path, ino, why);
  const made = await workshop.makeInSteps(inode, onRefusal, { fill, makeRoom }).catch(survivable);
  return made instanceof DamageError && !isRead ? null : made;
}
