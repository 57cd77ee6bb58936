/**
 * Refuses a file of S3 keys that other users can read. Only the commands that begin to use such a
 * file call this, so that a running site is not stopped by it.
 */

import { TOO_OPEN } from "../../archive/base/policy/age_keys.ts";
import { exists } from "../../fs/sys/paths.ts";
import { invalidValue } from "../terminal/command.ts";

/** A missing file is left to the code that reads it. */
export function requirePrivateCredentials(path: string): void {
  if (!exists(path) || (Deno.statSync(path).mode! & TOO_OPEN) === 0) return;
  throw invalidValue(
    `credentials ${path}: other users can read or change it: run \`chmod 600\` on it`,
  );
}
