/**
 * What comes before a mount's pause. A host that shuts down puts it off, since its services may still
 * have to write, and the kernel hands over what programs have stored in mapped files.
 */

import { type MountEntry, mountTable } from "../../fs/sys/mount_table.ts";
import { runTool } from "../../fs/sys/programs.ts";
import { pause } from "../../fs/sys/pause.ts";
import { exists } from "../../fs/sys/paths.ts";
import { PUT_OFF_MS } from "../../net/departure.ts";

const WRITE_BACK_MS = 10_000;

/** `device`: the mount's number. */
export async function untilHostLetsPause(device: string): Promise<void> {
  if (await isShuttingDown()) await pause(PUT_OFF_MS);
  await writeBack(mountTable().find((entry) => entry.device === device));
}

/** Has the kernel write its changed pages of the mount, and waits for that for a while. */
export async function writeBack(place: Pick<MountEntry, "target"> | undefined): Promise<void> {
  if (place === undefined) return;
  await Promise.race([runTool("sync", ["-f", place.target]), pause(WRITE_BACK_MS)]);
}

async function isShuttingDown(): Promise<boolean> {
  if (!exists("/run/systemd/system")) return false;
  try {
    const { stdout } = await new Deno.Command("/bin/systemctl", {
      args: ["is-system-running"],
      cwd: "/",
      stdin: "null",
      stderr: "null",
      signal: AbortSignal.timeout(2_000),
    }).output();
    return new TextDecoder().decode(stdout).trim() === "stopping";
  } catch (e) {
    if (e instanceof Deno.errors.NotFound) return false;
    throw e;
  }
}
