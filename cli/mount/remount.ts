/**
 * `mount -o remount`, as the helper of mount(8) carries it out: the kernel's flags, and those of our
 * options that a running mount can change. mount(8) adds all that fstab says, so the others are
 * checked and otherwise left as they are.
 */

import { EINVAL } from "../../format/errno.ts";
import { isKernelFlag, isReadOnly } from "../../fs/engine/generic_options.ts";
import { liveOption, liveOptionNames, parseMountOptions } from "../../fs/engine/options.ts";
import { HIDDEN_NAME } from "../../fs/fuse/hidden_tree.ts";
import { FsError } from "../../fs/io/errors.ts";
import { libc, sysError } from "../../fs/sys/libc.ts";
import { runTool } from "../../fs/sys/programs.ts";
import { OpenPath } from "../terminal/ioctl.ts";
import { errnoOfFailure } from "../terminal/output.ts";
import { scoutfsAt } from "./record.ts";

export async function remount(mountpoint: string, words: readonly string[]): Promise<void> {
  const { source, target, type, options } = scoutfsAt(mountpoint);
  const values = liveValues(words.filter((word) => word !== "remount"));
  using root = new OpenPath(target);
  // Their files can be written only while the mount can.
  const wasWritable = !isReadOnly(options);
  if (wasWritable) setLive(root, values);
  const flags = ["remount", ...words.filter(isKernelFlag)].join(",");
  // Both names keep mount(8) from reading fstab again.
  const why = await runTool("mount", ["-i", "-t", type, "-o", flags, source, target]);
  if (why !== null) throw new FsError(EINVAL, why);
  if (!wasWritable) setLive(root, values);
  // What is read-only is durable, also where the kernel does not pass sync on.
  if (isReadOnly(words) && libc.fdatasync(root.fd) !== 0) throw sysError(mountpoint);
}

/** The last value of each option that can change. Throws FsError for any word that is wrong. */
function liveValues(words: readonly string[]): Map<string, number> {
  const values = new Map<string, number>();
  for (const word of words) {
    const parsed = parseMountOptions(word), [name = ""] = word.split("=");
    if (liveOptionNames.includes(name)) values.set(name, liveOption(parsed, name));
  }
  return values;
}

function setLive(root: OpenPath, values: ReadonlyMap<string, number>): void {
  for (const [name, value] of values) {
    const file = `/proc/self/fd/${root.fd}/${HIDDEN_NAME}/mount_options/${name}`;
    try {
      if (Number(Deno.readTextFileSync(file)) !== value) Deno.writeTextFileSync(file, `${value}`);
    } catch (e) {
      throw sysError(`mount option ${name}`, errnoOfFailure(e) ?? EINVAL);
    }
  }
}
