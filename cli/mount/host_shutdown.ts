/** A host that shuts down puts a pause of its mount off: its services may still have to write. */

import { pause } from "../../fs/sys/pause.ts";
import { exists } from "../../fs/sys/paths.ts";
import { AT_SHUTDOWN } from "../../net/departure.ts";

/** What is left of the leader's patience for the commit. */
const COMMIT_MS = 15_000;

export async function untilHostLetsPause(): Promise<void> {
  if (await isShuttingDown()) await pause(AT_SHUTDOWN.limitMs - AT_SHUTDOWN.stayMs - COMMIT_MS);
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
