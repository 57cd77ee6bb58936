/**
 * `scoutfs resize-devices`: lets a mounted volume use the new space of devices that have grown
 * (interfaces §12.1). Without any size, it uses the whole of both devices.
 */

import { dirname } from "node:path";
import { LG_SIZE, SM_SIZE } from "../format/constants.ts";
import { EINVAL } from "../format/errno.ts";
import { printable } from "../format/text.ts";
import { IoctlError } from "../fs/live/descriptor.ts";
import { moduleMountAt } from "../fs/live/module_mounts.ts";
import type { DeviceBlocks, LiveMount } from "../fs/live/mount.ts";
import { recordAt } from "../fs/live/mount_records.ts";
import { openDevice } from "../fs/sys/device.ts";
import { runtimeDir } from "../fs/sys/host_dirs.ts";
import { mountAt } from "../fs/sys/mount_table.ts";
import { realPath } from "../fs/sys/paths.ts";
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

/** Returns the sizes of a mount's devices as this host sees them, in blocks. */
function wholeDevices(path: string): DeviceBlocks<bigint> {
  let mountpoint = realPath(path);
  while (mountAt(mountpoint) === undefined && mountpoint !== "/") mountpoint = dirname(mountpoint);
  const mount = recordAt(runtimeDir(), mountpoint) ?? moduleMountAt(mountpoint);
  if (mount === undefined) {
    throw invalidValue(`${printable(path)}: its devices are not known here, so give -m or -d`);
  }
  const blocksOf = (kind: string, path: string, blockSize: number): bigint => {
    const device = openDevice(path, { write: false }), { size } = device;
    device.close();
    checkDeviceLimit(`${kind} device`, size);
    return BigInt(Math.floor(size / blockSize));
  };
  return {
    meta: blocksOf("metadata", mount.meta, LG_SIZE),
    data: blocksOf("data", mount.data, SM_SIZE),
  };
}

async function hasBlocks(
  volume: LiveMount,
  { meta, data }: DeviceBlocks<bigint>,
): Promise<boolean> {
  const { totalMetaBlocks, totalDataBlocks } = await volume.statfsMore();
  return BigInt(totalMetaBlocks) === meta && BigInt(totalDataBlocks) === data;
}

export const command: CommandSpec = {
  setup(c) {
    c.argument(...PATH_ARGUMENT)
      .option("-m, --meta-size <size>", "new size of the metadata device, e.g. 64G")
      .option(
        "-d, --data-size <size>",
        "new size of the data device; with neither size, all of both",
      )
      .option(...PATH_OPTION)
      .action(async (path, options) => {
        const meta = blocks(options.metaSize, "metadata", LG_SIZE);
        const data = blocks(options.dataSize, "data", SM_SIZE);
        const where = mountPath(options.path, path);
        await using volume = await liveMount(where);
        const hasSize = (options.metaSize ?? options.dataSize) !== undefined;
        const wanted = hasSize ? { meta, data } : wholeDevices(where);
        if (!hasSize && await hasBlocks(volume, wanted)) {
          return printLine("the volume already fills both devices: if one has grown, rescan it");
        }
        try {
          await volume.resizeDevices(wanted);
        } catch (e) {
          if (!(e instanceof IoctlError) || e.errno !== EINVAL) throw e;
          throw invalidValue(
            `${e.message}: a size can only grow, and not beyond the device as each host sees it: rescan it everywhere`,
          );
        }
      });
  },
};
