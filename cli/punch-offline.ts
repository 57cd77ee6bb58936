/** `scoutfs punch-offline FILE`: offline data becomes a hole (interfaces §12.4). */

import { O_RDWR } from "../fs/sys/libc.ts";
import { type CommandSpec, UsageError } from "./terminal/command.ts";
import { liveFile } from "./terminal/live.ts";
import { parseSize, parseU64 } from "./terminal/parse.ts";

export const command: CommandSpec = {
  setup(c) {
    c.argument("[file]", "file of a mount")
      .option("-o, --offset <offset>", "first byte, a multiple of 4096")
      .option("-l, --length <length>", "bytes, a multiple of 4096")
      .option("-V, --data-version <version>", "data_version of the contents that are meant")
      .action(async (file, { offset, length, dataVersion }) => {
        if (file === undefined) throw new UsageError("must provide path to file");
        if (offset === undefined) throw new UsageError("must provide offset");
        if (length === undefined) throw new UsageError("must provide length");
        if (dataVersion === undefined) throw new UsageError("must provide data_version");
        const range = {
          offset: parseSize(offset),
          length: parseSize(length),
          dataVersion: parseU64(dataVersion),
        };
        await using path = await liveFile(file, O_RDWR);
        await path.punchOffline(range);
      });
  },
};
