/** How this process starts its own program again. */

/** Arguments for `Deno.execPath()`, before those of the command line. */
export function selfArgs(): string[] {
  if (Deno.build.standalone) return [];
  // As packaging/launcher.sh starts it, where it was installed with its packages beside it.
  const installed = Deno.env.has("SCOUTFS_COMMAND")
    ? ["--no-config", "--no-lock", "--node-modules-dir=manual"]
    : [];
  return ["run", "--quiet", "--no-prompt", ...installed, "-A", Deno.mainModule];
}
