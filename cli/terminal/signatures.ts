/**
 * Keeps the commands that overwrite a device or an image file from destroying another filesystem by
 * accident: `mkfs`, `metarestore` and `prepare-empty-data-device`. Each skips the check with -f.
 */

import { EINVAL } from "../../format/errno.ts";
import { FsError } from "../../fs/io/errors.ts";
import type { BlockDevice } from "../../fs/sys/device.ts";
import { exactCommand } from "../../fs/sys/programs.ts";
import { findSignature } from "../../fs/volume/signatures.ts";

/**
 * Refuses a device on which blkid(8) or `findSignature` finds a filesystem or a partition table.
 */
export async function refuseSignatures(dev: BlockDevice): Promise<void> {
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
