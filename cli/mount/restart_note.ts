/**
 * What a mount that runs as a service leaves for its automatic restart. The unit names the file, and
 * packaging/systemd/may-start removes it whenever somebody starts the service.
 */

import { readFile } from "../../fs/sys/host_record.ts";

/** `down`: it was unmounted, or has met damage that each new mount would meet again. */
type RestartNote = "ro" | "rw" | "down";

const pathOfNote = () => Deno.env.get("SCOUTFS_RESTART_NOTE");

export function noteForRestart(note: RestartNote, log: (line: string) => void): void {
  const path = pathOfNote();
  try {
    if (path !== undefined && readFile(path) !== "down") Deno.writeTextFileSync(path, note);
  } catch (e) {
    log(`warning: a restart will not know that this mount is ${note}: ${(e as Error).message}`);
  }
}

/** The option with which a mount comes back as it was last remounted. */
export function restartWords(): string[] {
  const path = pathOfNote(), note = path && readFile(path);
  return note === "ro" || note === "rw" ? [note] : [];
}
