/** `scoutfs release FILE -V VERSION`: frees the blocks of archived data (interfaces §12.4). */

import { HOME_NAME } from "../format/archive_names.ts";
import { EPERM } from "../format/errno.ts";
import { printable } from "../format/text.ts";
import { FsError } from "../fs/io/errors.ts";
import type { LiveFile } from "../fs/live/file.ts";
import { mountTable } from "../fs/sys/mount_table.ts";
import { exists, realPath } from "../fs/sys/paths.ts";
import { lacksGoodCopy, stampOfOpen } from "../archive/host/client/open_stamp.ts";
import { O_RDWR } from "../fs/sys/libc.ts";
import { type CommandSpec, UsageError } from "./terminal/command.ts";
import { liveFile } from "./terminal/live.ts";
import { parseSize, parseU64 } from "./terminal/parse.ts";

/** Returns the root of the volume of `path`, if it has our archive. A bind mount may hide it. */
function archivedRootOf(path: string): string | undefined {
  const real = `${realPath(path)}/`, table = mountTable();
  const own = table.findLast(({ target }) => real.startsWith(target.replace(/\/?$/, "/")));
  return table.find(({ device, root, target }) =>
    device === own?.device && root === "/" && exists(`${target}/${HOME_NAME}`)
  )?.target;
}

/**
 * Refuses to discard data of which our archive has no copy. On a volume without our archive,
 * another agent may keep the copies.
 */
async function refuseUncopied(file: LiveFile, path: string, version: bigint): Promise<void> {
  const top = archivedRootOf(path);
  if (top === undefined) return;
  const { dataVersion, dataSeq, onlineBlocks, offlineBlocks } = await file.statMore();
  // The mount itself refuses another version.
  if (dataVersion !== version || onlineBlocks === 0) return;
  const stamp = await stampOfOpen(file);
  // As in `trustedStamp`: with another data_seq, the version's number may have been reused.
  const isStamped = stamp !== null && (stamp.dataSeq === dataSeq || offlineBlocks > 0);
  if (isStamped && !await lacksGoodCopy(top, stamp)) return;
  throw new FsError(
    EPERM,
    `${
      printable(path)
    }: the archive has no copy of it: \`scoutfs archive release --wait\` copies ` +
      "it first, and --force discards its data",
  );
}

export const command: CommandSpec = {
  setup(c) {
    c.argument("[file]", "file of a mount")
      .option("-V, --data-version <version>", "data_version of the contents that the archive has")
      .option("-o, --offset <offset>", "first byte, a multiple of 4096 (default: 0)")
      .option("-l, --length <length>", "bytes, a multiple of 4096 (default: the file's size)")
      .option("-f, --force", "discard the data even if this volume's archive has no copy of it")
      .action(async (file, options) => {
        if (file === undefined) throw new UsageError("must provide path to file");
        const version = options.dataVersion === undefined ? 0n : parseU64(options.dataVersion);
        if (version === 0n) throw new UsageError("must provide file version --data-version");
        const offset = parseSize(options.offset ?? "0"), length = parseSize(options.length ?? "0");
        await using path = await liveFile(file, O_RDWR);
        if (!options.force) await refuseUncopied(path, file, version);
        await path.release({ dataVersion: version, offset, ...length > 0n && { length } });
      });
  },
};
