/**
 * Formats the summary that a command prints after it has changed a volume: a heading and labelled
 * lines (interfaces §12.1).
 */

import { LG_SIZE, SM_SIZE } from "../../format/constants.ts";
import type { SuperBlock } from "../../format/super.ts";
import { formatUuid } from "../../fs/volume/open.ts";
import { referenceSize } from "./sizes.ts";
import { printable } from "../../format/text.ts";

/** `width` is the column at which the values begin, including a value's further lines. */
export function summary(
  heading: string,
  width: number,
  lines: readonly (readonly [label: string, value: string | readonly string[]])[],
): string {
  const text = lines.map(([label, value]) => {
    const values = typeof value === "string" ? [value] : value;
    return `  ${`${label}:`.padEnd(width - 2)}${
      values.map(printable).join("\n" + " ".repeat(width))
    }`;
  });
  return [heading, ...text].join("\n");
}

export const identityLines = (sb: SuperBlock): [string, string][] => [
  ["fsid", sb.hdr.fsid.toString(16)],
  ["uuid", formatUuid(sb.uuid)],
];

export const sizeLines = (sb: SuperBlock): [string, string][] => [
  ["64KB metadata blocks", blocksText(sb.totalMetaBlocks, LG_SIZE)],
  ["4KB data blocks", blocksText(sb.totalDataBlocks, SM_SIZE)],
];

/** `4096 (256.00 MB)` */
export const blocksText = (blocks: number, blockSize: number): string =>
  `${blocks} (${referenceSize(blocks * blockSize, " ")})`;
