/** The flags that Versity's S3 gateway sets on a file: a decimal number, of which other bits stay. */

import type { InodeInfo } from "../../../fs/live/volume.ts";

export const SAM_FLAGS = "scoutfs.hide.sam_flags";
export const STAGE = 1n, STAGE_FAILED = 2n, NO_COPIES = 4n;

/** What is no number counts as 0. */
export const samFlagsOf = ({ xattrs }: Pick<InodeInfo, "xattrs">): bigint =>
  BigInt(/^\s*(\d{1,20})\s*$/.exec(xattrs.get(SAM_FLAGS) ?? "")?.[1] ?? 0);

export const isAskedByGateway = (info: InodeInfo): boolean => (samFlagsOf(info) & STAGE) !== 0n;

/** The attribute that takes the request back. `failed` is `STAGE_FAILED` or 0. */
export const answerToGateway = (info: InodeInfo, failed: bigint): readonly [string, string] => [
  SAM_FLAGS,
  `${samFlagsOf(info) & ~(STAGE | STAGE_FAILED) | failed}`,
];
