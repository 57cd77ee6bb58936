/**
 * `scoutfs prepare-empty-data-device META DATA`: prepares a new data device for a volume that uses
 * no data blocks, because all its files were released or removed (interfaces §12.1).
 */

import { SM_SIZE } from "../format/constants.ts";
import { EINVAL } from "../format/errno.ts";
import { errnoError } from "../fs/io/errors.ts";
import { SystemRandom } from "../fs/sys/clock.ts";
import { type BlockDevice, openDevice } from "../fs/sys/device.ts";
import { checkEmptyData, writeEmptyData } from "../fs/volume/offline.ts";
import { type CommandSpec, UsageError } from "./terminal/command.ts";
import { printLine } from "./terminal/output.ts";
import { referenceSize } from "./terminal/sizes.ts";
import { blocksText, identityLines, sizeLines, summary } from "./terminal/summary.ts";
import { openToChange } from "./terminal/devices.ts";
import { closeImages, newKeyRecord } from "./terminal/new_key.ts";
import { checkOverwrite, countUses } from "./terminal/signatures.ts";
import { Refusal } from "../fs/volume/refusal.ts";
import { printable } from "../format/text.ts";

const VALUES_AT = 26;

/** Returns the lines that say why the volume cannot use this empty data device. */
function obstacles(usedBlocks: number, neededBlocks: number, data: BlockDevice | null): string[] {
  const found: string[] = [];
  if (usedBlocks !== 0) {
    found.push(
      `Data block allocator metadata shows ${
        blocksText(usedBlocks, SM_SIZE)
      } data blocks used by ` +
        "files.  They must be removed, truncated, or released before a new empty data device",
      "can be used.",
    );
  }
  const blocks = Math.floor((data?.size ?? Infinity) / SM_SIZE);
  if (data !== null && blocks < neededBlocks) {
    found.push(
      `new data device ${data.name} of size ${
        referenceSize(data.size)
      } has ${blocks} 4KiB blocks, ` +
        `it needs at least ${blocksText(neededBlocks, SM_SIZE)} blocks.`,
    );
  }
  return found;
}

export const command: CommandSpec = {
  setup(c) {
    c.argument("[meta-device]", "metadata device of the volume")
      .argument("[data-device]", "the new data device")
      .option("-c, --check", "only say whether it could be done; DATA-DEVICE may be left out")
      .option(
        "-f, --force",
        "overwrite whatever DATA-DEVICE holds; twice if it seems mounted",
        countUses,
      )
      .action(async (metaPath, dataPath, options) => {
        const { check } = options, force = Number(options.force ?? 0);
        if (metaPath === undefined) throw new UsageError("no metadata device argument given");
        if (dataPath === undefined && !check) {
          throw new UsageError("no data device argument given");
        }
        const meta = openDevice(metaPath, { write: true, exclusive: true });
        const data = dataPath === undefined
          ? null
          : await openToChange(dataPath, { isCheck: check });
        const { superBlock, usedBlocks } = checkEmptyData(meta, new SystemRandom());
        const found = obstacles(usedBlocks, superBlock.totalDataBlocks, data);
        if (found.length > 0 && check) {
          printLine(
            `${
              found.map(printable).join("\n")
            }\nErrors were found that must be addressed before a new empty\n` +
              "data device could be prepared and used.",
          );
          throw errnoError(EINVAL);
        }
        if (found.length > 0) throw new Refusal(EINVAL, found);
        if (data !== null) await checkOverwrite(data, force);
        if (check) return printLine("All checks passed.");
        closeImages(meta, data!);
        writeEmptyData(meta, data!, superBlock, newKeyRecord());
        printLine(
          summary("Successfully initialized empty data device for scoutfs filesystem:", VALUES_AT, [
            ["meta device path", metaPath],
            ["data device path", dataPath!],
            ...identityLines(superBlock),
            ["format version", `${superBlock.fmtVers}`],
            ...sizeLines(superBlock),
          ]),
        );
      });
  },
};
