/**
 * Creates a batch of an import's new files, in one call to the mount where possible. A file from a
 * stream gets its data at once. If that file is large or sparse, or replaces another file, it is
 * written in the staging directory.
 *
 * Invariants for a file with data:
 * - The file gets its name only when it is complete and has matched its listed checksums. Until
 *   then, the file that it replaces stays.
 * - The file counts as needing its source until it has a stamp.
 */

import { IMPORTED_VERSION } from "../../../format/archive_names.ts";
import { EEXIST, EFBIG, ENOSPC } from "../../../format/errno.ts";
import { FsError } from "../../../fs/io/errors.ts";
import type { Link, NewXattr, WholeInode } from "../../../fs/live/volume.ts";
import { DamageError, rethrowIfFatal } from "../../base/errors.ts";
import type { MemberData } from "../../base/import_source.ts";
import { DRY_RUN_INO, newFile } from "../inode_builder/new_inodes.ts";
import { needsSteps } from "../inode_builder/staging_directory.ts";
import { chunked, ListedChecksums } from "../read/origins.ts";
import { lengthOf } from "../../stored/pack/sparse_map.ts";
import { describeOne } from "../../stored/state/inodes.ts";
import { importTag, madeTag, type Origin, originAttributes } from "../../stored/state/origin.ts";
import { withPinOf } from "../../stored/state/pins.ts";
import { TO_COPY } from "../../stored/state/queues.ts";
import { baselineAttribute, listedHashOf } from "./baseline.ts";
import { CONFLICT, type ImportContext, type WantedFile } from "./context.ts";

const WRITE_BYTES = 1 << 20;

/**
 * The new inode's number, or an error. Null means that the stream broke off, which the listing
 * reports.
 */
type CreateResult = number | FsError | null;
type FileWithData = WantedFile & { readonly origin: Origin; readonly data: MemberData };

const hasData = (file: WantedFile): file is FileWithData =>
  file.origin !== null && file.data !== undefined;

/**
 * Describes the new inode. For a file with `data`, the result lacks the data and the attributes
 * from `attributesOfData`, which the caller adds.
 */
function inodeOf({ link, record, origin, baseline, data, predecessor }: WantedFile): WholeInode {
  const plain = newFile(link, { record, pieces: [] }, true);
  const inode = predecessor ? { ...plain, xattrs: withPinOf(predecessor, plain.xattrs) } : plain;
  if (origin === null) {
    const made = [madeTag(baseline.import), "0"] as const;
    return { ...inode, xattrs: [...inode.xattrs, baselineAttribute(baseline), made] };
  }
  if (data !== undefined) return inode;
  const offline = { size: origin.size, dataVersion: IMPORTED_VERSION };
  const listed = listedHashOf(origin.checksums);
  const own = baselineAttribute({ ...baseline, version: `${IMPORTED_VERSION}`, listed });
  return { ...inode, offline, xattrs: [...inode.xattrs, own, ...originAttributes(origin)] };
}

const attributesOfData = ({ baseline, origin }: FileWithData, version: bigint): NewXattr[] => [
  baselineAttribute({ ...baseline, version: `${version}`, listed: listedHashOf(origin.checksums) }),
  [importTag(origin.import), `${origin.size}`],
  [madeTag(origin.import), `${origin.size}`],
];

/**
 * Describes the inode for `Volume.make`. Returns null if the file must be created in steps, and an
 * error if its data does not match a listed checksum.
 */
function wholeInodeOf(file: WantedFile): WholeInode | FsError | null {
  if (!hasData(file)) return inodeOf(file);
  const { bytes } = file.data;
  if (bytes === undefined || file.replaces !== undefined) return null;
  const checksums = new ListedChecksums(file.origin), inode = inodeOf(file);
  checksums.update(bytes, 0);
  try {
    checksums.finish();
  } catch (e) {
    return rethrowIfFatal(e);
  }
  return Object.assign(inode, {
    online: { data: bytes, dataVersion: IMPORTED_VERSION },
    xattrs: [...inode.xattrs, ...attributesOfData(file, IMPORTED_VERSION)],
  });
}

/**
 * Creates the files, and yields each with its result. If the caller stops early, the remaining
 * files that need steps are not created.
 */
export async function* makeFiles(
  context: ImportContext,
  files: readonly WantedFile[],
): AsyncIterable<readonly [WantedFile, CreateResult]> {
  const { stagingDir, archive: { volume } } = context;
  if (stagingDir === null) return yield* files.map((file) => [file, DRY_RUN_INO] as const);
  const inodes = files.map(wholeInodeOf);
  const isWhole = (one: WholeInode | FsError | null): one is WholeInode =>
    one !== null && !(one instanceof FsError);
  const results = (await volume.make(inodes.filter(isWhole))).values();
  for (const [i, file] of files.entries()) {
    const inode = inodes[i], result = isWhole(inode) ? results.next().value! : inode;
    // After ENOSPC, retry in steps. `Volume.make` needs all of the file's blocks at once, whereas a
    // series of writes can use blocks as other mounts give them up.
    const lacksRoom = hasData(file) && result instanceof FsError && result.errno === ENOSPC;
    yield [file, needsSteps(result) || lacksRoom ? await makeInSteps(context, file) : result];
  }
}

async function makeInSteps(context: ImportContext, file: WantedFile): Promise<CreateResult> {
  const { volume, signal } = context.archive,
    stagingDir = context.stagingDir!,
    inode = inodeOf(file);
  const onRefusal = (why: string, ino: number) => context.refused(file.path, ino, why);
  if (!hasData(file)) return await stagingDir.makeInSteps(inode, onRefusal).catch(rethrowIfFatal);
  const { origin, data } = file;
  if (lengthOf(data.ranges) > await context.deviceBytes()) {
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
    const { dataVersion } = await describeOne(volume, ino);
    // Queue the file for copying. The agent may have seen the inode before it had its final name,
    // and would then not look at it again.
    return [...attributesOfData(file, dataVersion), TO_COPY.entry(0)];
  };
  const makeRoom = async () => {
    if (file.replaces === undefined) return;
    if (!await context.removeIfStill(file.link, file.replaces)) throw new FsError(EEXIST, CONFLICT);
    context.counts.replaced++;
  };
  const made = await stagingDir.makeInSteps(inode, onRefusal, { fill, makeRoom }).catch(
    rethrowIfFatal,
  );
  return made instanceof DamageError && !isRead ? null : made;
}
