/** `scoutfs move-blocks FROM TO`: moves data without copying it (interfaces §12.4). */

import { O_RDWR } from "../fs/sys/libc.ts";
import { type CommandSpec, UsageError } from "./terminal/command.ts";
import { liveFile } from "./terminal/live.ts";
import { parseSize, parseU64 } from "./terminal/parse.ts";

export const command: CommandSpec = {
  setup(c) {
    c.argument("[from]", "file that loses the data")
      .argument("[to]", "file of the same mount that gets it")
      .option("-f, --from-offset <offset>", "first byte in FROM, a multiple of 4096")
      .option("-l, --length <length>", "bytes: a multiple of 4096, or up to the end of FROM")
      .option("-t, --to-offset <offset>", "where the data goes in TO, a multiple of 4096")
      .action(async (from, to, { fromOffset, length, toOffset }) => {
        if (from === undefined) throw new UsageError("must provide from file path");
        if (to === undefined) throw new UsageError("must provide to file path");
        if (fromOffset === undefined) throw new UsageError("must provide from offset");
        if (length === undefined) throw new UsageError("must provide length");
        if (toOffset === undefined) throw new UsageError("must provide to offset");
        const range = {
          fromOffset: parseU64(fromOffset),
          length: parseSize(length),
          toOffset: parseSize(toOffset),
        };
        await using source = await liveFile(from, O_RDWR);
        await using target = await liveFile(to, O_RDWR);
        await target.moveBlocks({ from: source, ...range });
      });
  },
};
