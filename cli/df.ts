/** `scoutfs df`: used and free space of the two devices (interfaces §12.1). */

import { LG_SIZE, SM_SIZE } from "../format/constants.ts";
import { EIO, errnoText } from "../format/errno.ts";
import { FsError } from "../fs/io/errors.ts";
import { IoctlError } from "../fs/live/descriptor.ts";
import type { DeviceBlocks, StatfsMore } from "../fs/live/mount.ts";
import { mountPath, PATH_ARGUMENT, PATH_OPTION } from "./terminal/arguments.ts";
import type { CommandSpec } from "./terminal/command.ts";
import { liveMount } from "./terminal/live.ts";
import { printLine } from "./terminal/output.ts";
import { referenceSize } from "./terminal/sizes.ts";

/** Space of one device, in blocks of `blockSize` bytes. */
export interface Space {
  type: "MetaData" | "Data";
  blockSize: number;
  total: number;
  used: number;
  free: number;
  /** Whole percent. */
  usedPercent: number;
}

/** Computes the two rows of `df`. Reserved metadata blocks do not count as free. */
export function computeSpace(st: StatfsMore, free: DeviceBlocks): [Space, Space] {
  const row = (
    type: Space["type"],
    blockSize: number,
    total: number,
    freeBlocks: number,
  ): Space => {
    const used = total - freeBlocks;
    const usedPercent = total === 0 ? 0 : Math.trunc(used * 100 / total);
    return { type, blockSize, total, used, free: freeBlocks, usedPercent };
  };
  const metaFree = Math.max(0, free.meta - st.reservedMetaBlocks);
  return [
    row("MetaData", LG_SIZE, st.totalMetaBlocks, metaFree),
    row("Data", SM_SIZE, st.totalDataBlocks, free.data),
  ];
}

/** The table: every column right-aligned to its widest cell and followed by two spaces. */
export function formatSpace(rows: readonly Space[], human: boolean): string[] {
  const blocks = (r: Space, n: number) => human ? referenceSize(n * r.blockSize) : `${n}`;
  const cells = [
    ["Type", "Size", "Total", "Used", "Free", "Use%"],
    ...rows.map((r) => [
      r.type,
      `${r.blockSize / 1024}KB`,
      blocks(r, r.total),
      blocks(r, r.used),
      blocks(r, r.free),
      `${r.usedPercent}`,
    ]),
  ];
  const widths = cells[0]!.map((_, i) => Math.max(...cells.map((row) => row[i]!.length)));
  return cells.map((row) => row.map((cell, i) => cell.padStart(widths[i]!) + "  ").join(""));
}

export const command: CommandSpec = {
  setup(c) {
    c.argument(...PATH_ARGUMENT)
      .option("-h, --human-readable", "print sizes with units instead of blocks")
      .option(...PATH_OPTION)
      .option("--json", "print one JSON array")
      .action(async (path, options) => {
        await using volume = await liveMount(mountPath(options.path, path));
        const st = await volume.statfsMore().catch((e) => {
          if (!(e instanceof IoctlError)) throw e;
          throw new FsError(EIO, `statfs_more returned -1: error ${errnoText(e.errno)}`);
        });
        const rows = computeSpace(st, await volume.freeBlocks());
        if (options.json) printLine(JSON.stringify(rows));
        else for (const line of formatSpace(rows, options.humanReadable === true)) printLine(line);
      });
  },
};
