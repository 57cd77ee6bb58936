/** A host that shuts down puts a pause of its mount off: its services may still have to write. */

import { pause } from "../../fs/sys/pause.ts";
import { exists } from "../../fs/sys/paths.ts";
import { PUT_OFF_MS } from "../../net/departure.ts";

export async function untilHostLetsPause(): Promise<void> {
  if (await isShuttingDown()) await pause(PUT_OFF_MS);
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
