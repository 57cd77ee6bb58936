/** `scoutfs release FILE -V VERSION`: frees the blocks of archived data (interfaces §12.4). */

import { EPERM } from "../format/errno.ts";
import { printable } from "../format/text.ts";
import { FsError } from "../fs/io/errors.ts";
import type { LiveFile } from "../fs/live/file.ts";
import { mountTable } from "../fs/sys/mount_table.ts";
import { realPath } from "../fs/sys/paths.ts";
import { O_RDWR } from "../fs/sys/libc.ts";
import { hasArchive } from "./archive/presence.ts";
import { type CommandSpec, UsageError } from "./terminal/command.ts";
import { liveFile } from "./terminal/live.ts";
import { parseSize, parseU64 } from "./terminal/parse.ts";

/** Whether the volume of `path` has our archive. A bind mount may hide the volume's root. */
function isArchived(path: string): boolean {
  const real = `${realPath(path)}/`, table = mountTable();
  const own = table.findLast(({ target }) => real.startsWith(target.replace(/\/?$/, "/")));
  return table.some(({ device, root, target }) =>
    device === own?.device && root === "/" && hasArchive(target)
  );
}

/**
 * Refuses to discard data unless our archive has a good copy of it. On a volume without our archive,
 * another agent may keep the copies.
 */
async function requireGoodCopy(file: LiveFile, path: string, version: bigint, config: string) {
  if (!isArchived(path)) return;
  const { dataVersion, onlineBlocks } = await file.statMore();
  // The mount itself refuses another version.
  if (dataVersion !== version || onlineBlocks === 0) return;
  const { reasonToKeep } = await import("./archive/release_check.ts");
  const reason = await reasonToKeep(config, await file.stat()).catch((e: unknown) => {
    if (!(e instanceof FsError)) throw e;
    return `its copies cannot be checked (${e.message.split(";")[0]})`;
  });
  if (reason === null) return;
  const cures = "use `scoutfs archive release --wait`, or --force to discard its data unchecked";
  throw new FsError(EPERM, printable(`${path}: ${reason}: ${cures}`));
}

export const command: CommandSpec = {
  setup(c) {
    c.argument("[file]", "file of a mount")
      .option("-V, --data-version <version>", "data_version of the contents that the archive has")
      .option("-o, --offset <offset>", "first byte, a multiple of 4096 (default: 0)")
      .option("-l, --length <length>", "bytes, a multiple of 4096 (default: the file's size)")
      .option("-c, --config <file>", "the archive's configuration", "/etc/scoutfs/archive.toml")
      .option("-f, --force", "discard the data without checking this volume's archive for a copy")
      .action(async (file, options) => {
        if (file === undefined) throw new UsageError("must provide path to file");
        const version = options.dataVersion === undefined ? 0n : parseU64(options.dataVersion);
        if (version === 0n) throw new UsageError("must provide file version --data-version");
        const offset = parseSize(options.offset ?? "0"), length = parseSize(options.length ?? "0");
        await using path = await liveFile(file, O_RDWR);
        if (!options.force) await requireGoodCopy(path, file, version, options.config);
        await path.release({ dataVersion: version, offset, ...length > 0n && { length } });
      });
  },
};
