/**
 * Prepares a mount for a pause, which a departing leader requests with PAUSE (net/departure.ts).
 * If this host is shutting down, the mount waits `PUT_OFF_MS`, because the host's services may
 * still have to write. In every case, the mount then asks the kernel to write back the changes that
 * programs have made to mapped files.
 */

import { type MountEntry, mountTable } from "../../fs/sys/mount_table.ts";
import { runTool } from "../../fs/sys/programs.ts";
import { pause } from "../../fs/sys/pause.ts";
import { exists } from "../../fs/sys/paths.ts";
import { PUT_OFF_MS } from "../../net/departure.ts";

const WRITE_BACK_MS = 10_000;

/** Resolves when the mount may pause. `device` is the mount's MAJOR:MINOR. */
export async function untilHostLetsPause(device: string): Promise<void> {
  if (await isShuttingDown()) await pause(PUT_OFF_MS);
  await writeBack(mountTable().find((entry) => entry.device === device));
}

/**
 * Makes the kernel write back the mount's dirty pages, and waits up to `WRITE_BACK_MS` for that.
 */
export async function writeBack(place: Pick<MountEntry, "target"> | undefined): Promise<void> {
  if (place === undefined) return;
  // Before Linux 6.16, syncfs(2) returns while the pages are still on their way. The mount answers
  // fdatasync(2) of its root only when they have arrived.
  const sync = (flag: string) => runTool("sync", [flag, place.target]);
  await Promise.race([sync("-f").then(() => sync("-d")), pause(WRITE_BACK_MS)]);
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
