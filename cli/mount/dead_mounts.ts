/**
 * What is left of a mount whose process has ended while programs still used it. The kernel keeps such
 * a filesystem, and with it the block device that it was mounted from, until the last of them lets go.
 *
 * A mount notes its block device in the runtime directory, beside the metadata device that it holds.
 * So whoever holds that metadata device later knows that the filesystem on the block device is dead.
 */

import { hasConnection } from "../../fs/fuse/abort.ts";
import { runtimeDir } from "../../fs/sys/host_dirs.ts";
import { readJsonFiles, removeIfThere, writeJsonFile } from "../../fs/sys/json_files.ts";

interface Source {
  /** MAJOR:MINOR */
  readonly device: string;
  readonly meta: string;
}

const dir = (): string => `${runtimeDir()}/sources`;

export function noteSource(source: Source): void {
  writeJsonFile(dir(), source.device, source);
}

/** The kernel has let go of the filesystem. */
export const forgetSource = (device: string): void => removeIfThere(`${dir()}/${device}.json`);

/** The block devices, as MAJOR:MINOR, that dead mounts keep. The caller holds `meta` exclusively. */
export const keptByDeadMounts = (meta: string): string[] =>
  readJsonFiles<Source>(dir()).filter((s) => s.meta === meta && hasConnection(s.device))
    .map((s) => s.device);
