/** `scoutfs print`: the metadata of a device as text (interfaces §13). */

import { printVolume } from "../fs/volume/print.ts";
import { openDevice } from "../fs/sys/device.ts";
import { useFastCrc32c } from "../fs/sys/crc.ts";
import { type CommandSpec, UsageError } from "./terminal/command.ts";
import { Output, printError } from "./terminal/output.ts";
import { printable } from "../format/text.ts";

export const command: CommandSpec = {
  setup(c) {
    c.argument("[meta-device]", "metadata device or image file")
      .option(
        "-S, --skip-likely-huge",
        "leave out free extents, search files and the items of the filesystem",
      )
      .action(async (path, options) => {
        if (path === undefined) throw new UsageError("must provide metadata device path argument");
        await useFastCrc32c();
        const dev = openDevice(path, { write: false });
        const output = new Output();
        try {
          printVolume(dev, {
            skipLikelyHuge: options.skipLikelyHuge === true,
            out: (text) => output.write(text),
            warn: (line) => printError(printable(line)),
          });
        } finally {
          output.flush();
          dev.close();
        }
      });
  },
};
