/**
 * Carries out `mount -o remount` when mount(8) calls our helper. It changes the kernel's flags and
 * those of our options that a running mount can change. mount(8) passes all options from fstab too,
 * so the remaining options are only validated, and keep their values.
 */

import { EINVAL, EROFS } from "../../format/errno.ts";
import { isDirSync, isKernelFlag, isReadOnly } from "../../fs/engine/generic_options.ts";
import { liveOption, liveOptionNames, parseMountOptions } from "../../fs/engine/options.ts";
import { HIDDEN_NAME } from "../../fs/fuse/hidden_tree.ts";
import { FsError } from "../../fs/io/errors.ts";
import type { LiveMount } from "../../fs/live/mount.ts";
import { runtimeDir } from "../../fs/sys/host_dirs.ts";
import { libc, sysError } from "../../fs/sys/libc.ts";
import { runTool } from "../../fs/sys/programs.ts";
import { liveMount } from "../terminal/live.ts";
import { errnoOfFailure } from "../terminal/output.ts";
import { safeguardsOf } from "./record.ts";
import { recordAt, scoutfsAt } from "../../fs/live/mount_records.ts";

export async function remount(mountpoint: string, words: readonly string[]): Promise<void> {
  const { source, target, type, options, sharedOptions } = scoutfsAt(mountpoint);
  await using root = await liveMount(target);
  const values = [...liveValues(words.filter((word) => word !== "remount"))]
    .filter(([name, value]) => Number(onOption(root, name, Deno.readTextFileSync)) !== value);
  const inForce = recordAt(runtimeDir(), target)?.safeguards ?? [];
  const added = safeguardsOf(words).find((word) => !inForce.includes(word));
  if (added !== undefined) throw new FsError(EINVAL, `mount option ${added} takes a new mount`);
  // A mount decides when it starts whether each change of a name waits for a commit.
  if (isDirSync(words) && !isDirSync(sharedOptions)) {
    throw new FsError(EINVAL, "mount options sync and dirsync take a new mount");
  }
  // The option files can be written only while the mount is writable.
  const wasWritable = !isReadOnly(options);
  if (wasWritable) setLive(root, values);
  else if (isReadOnly(words) && values.length > 0) {
    throw sysError(`mount option ${values[0][0]}`, EROFS);
  }
  const flags = ["remount", ...words.filter(isKernelFlag)].join(",");
  // Passing both source and target keeps mount(8) from reading fstab again.
  const why = await runTool("mount", ["-i", "-t", type, "-o", flags, source, target]);
  if (why !== null) throw new FsError(EINVAL, why);
  if (!wasWritable) setLive(root, values);
  // Commit after a read-only remount, because the kernel does not forward sync to every mount.
  if (isReadOnly(words) && libc.fdatasync(root.fd) !== 0) throw sysError(mountpoint);
}

/**
 * Returns the last value given for each changeable option. Throws FsError for any invalid option.
 */
function liveValues(words: readonly string[]): Map<string, number> {
  const values = new Map<string, number>();
  for (const word of words) {
    const parsed = parseMountOptions(word), [name = ""] = word.split("=");
    if (liveOptionNames.includes(name)) values.set(name, liveOption(parsed, name));
  }
  return values;
}

function setLive(root: LiveMount, values: readonly [string, number][]): void {
  for (const [name, value] of values) {
    onOption(root, name, (file) => Deno.writeTextFileSync(file, `${value}`));
  }
}

function onOption<T>(root: LiveMount, name: string, act: (file: string) => T): T {
  try {
    return act(`/proc/self/fd/${root.fd}/${HIDDEN_NAME}/mount_options/${name}`);
  } catch (e) {
    throw sysError(`mount option ${name}`, errnoOfFailure(e) ?? EINVAL);
  }
}
