/**
 * `scoutfs resize-devices`: lets a mounted volume use the new space of devices that have grown
 * (interfaces §12.1).
 */

import { LG_SIZE, SM_SIZE } from "../format/constants.ts";
import { EINVAL } from "../format/errno.ts";
import { IoctlError } from "../fs/live/descriptor.ts";
import { mountPath, PATH_ARGUMENT, PATH_OPTION } from "./terminal/arguments.ts";
import { type CommandSpec, invalidValue } from "./terminal/command.ts";
import { liveMount } from "./terminal/live.ts";
import { printLine } from "./terminal/output.ts";
import { parseSize } from "./terminal/parse.ts";
import { checkDeviceLimit } from "../fs/volume/device_limit.ts";

/**
 * Converts a size to whole blocks. Without a size it returns 0, which leaves the device as it is.
 */
function blocks(text: string | undefined, device: "metadata" | "data", blockSize: number): bigint {
  if (text === undefined) return 0n;
  const bytes = parseSize(text), whole = bytes / BigInt(blockSize);
  const size = whole * BigInt(blockSize);
  checkDeviceLimit(`${device} device`, Number(size));
  if (size !== bytes) {
    printLine(
      `${device} device size ${bytes} is not a multiple of ${blockSize} ${device} block size, ` +
        `truncating down to ${size} byte size`,
    );
  }
  return whole;
}

export const command: CommandSpec = {
  setup(c) {
    c.argument(...PATH_ARGUMENT)
      .option("-m, --meta-size <size>", "new size of the metadata device, e.g. 64G")
      .option("-d, --data-size <size>", "new size of the data device")
      .option(...PATH_OPTION)
      .action(async (path, options) => {
        const meta = blocks(options.metaSize, "metadata", LG_SIZE);
        const data = blocks(options.dataSize, "data", SM_SIZE);
        await using volume = await liveMount(mountPath(options.path, path));
        try {
          await volume.resizeDevices({ meta, data });
        } catch (e) {
          if (!(e instanceof IoctlError) || e.errno !== EINVAL) throw e;
          throw invalidValue(
            `${e.message}: a size can only grow, and not beyond the device as each host sees it: rescan it everywhere`,
          );
        }
      });
  },
};
