/**
 * Keeps the commands that overwrite a device or an image file from destroying another filesystem by
 * accident: `mkfs`, `metarestore` and `prepare-empty-data-device`. One -f overwrites a
 * filesystem, and a second one a volume that another host may have mounted.
 */

import { QUORUM_BLKNO, QUORUM_BLOCKS, SM_SIZE } from "../../format/constants.ts";
import { EBUSY, EINVAL } from "../../format/errno.ts";
import { FsError } from "../../fs/io/errors.ts";
import type { BlockDevice } from "../../fs/sys/device.ts";
import { exactCommand } from "../../fs/sys/programs.ts";
import { findSignature } from "../../fs/volume/signatures.ts";
import { signatureOf, useOf } from "../fsck/devices.ts";
import { refuseIfWritten } from "./other_writers.ts";

/** Counts how often an option is given. The parser's types call the count `true`, so convert it. */
export const countUses = (_: string, before: number | undefined): number => (before ?? 0) + 1;

/** Throws FsError unless the device may be overwritten. `force` is the number of -f options. */
export async function checkOverwrite(dev: BlockDevice, force: number): Promise<void> {
  if (force === 0) return await refuseSignatures(dev);
  // The caller holds the lock of an image file, so only a block device can be mounted elsewhere.
  if (!dev.isBlockDevice || dev.size < (QUORUM_BLKNO + QUORUM_BLOCKS) * SM_SIZE) return;
  if (signatureOf(dev)?.kind !== "scoutfs") return;
  const { reasons, ended } = useOf(dev);
  if (reasons.length === 0 || ended) return;
  if (force > 1) return await refuseIfWritten(dev, "unmount it there");
  throw new FsError(
    EBUSY,
    `${dev.name}: may be mounted on another host, since ${reasons[0]}: unmount it there, or give ` +
      "-f twice if that host is off",
  );
}

/**
 * Refuses a device on which blkid(8) or `findSignature` finds a filesystem or a partition table.
 */
async function refuseSignatures(dev: BlockDevice): Promise<void> {
  const ours = findSignature(dev);
  const found = ours?.kind === "scoutfs" ? ours : await askBlkid(dev.name) ?? ours;
  if (found === undefined) return;
  const what = found.kind === "partition table"
    ? `a partition table (${found.type})`
    : `an existing ${found.type} superblock`;
  throw new FsError(EINVAL, `${dev.name}: appears to contain ${what}: -f overwrites it`);
}

/** Asks blkid(8) what the device holds. Returns undefined if blkid finds nothing or cannot run. */
async function askBlkid(
  path: string,
): Promise<{ kind: "filesystem" | "partition table"; type: string } | undefined> {
  let text: string;
  try {
    const { stdout } = await exactCommand("blkid", ["-p", "-o", "export", path], {
      stdin: "null",
      stderr: "null",
    }).output();
    text = new TextDecoder().decode(stdout);
  } catch (e) {
    if (e instanceof Deno.errors.NotFound || e instanceof Deno.errors.PermissionDenied) return;
    throw e;
  }
  const type = /^TYPE=(.*)$/m.exec(text)?.[1];
  if (type !== undefined) return { kind: "filesystem", type };
  const table = /^PTTYPE=(.*)$/m.exec(text)?.[1];
  return table === undefined ? undefined : { kind: "partition table", type: table };
}
