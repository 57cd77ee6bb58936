/** Other versions of the program, for trials of upgrades. */

import { existsSync } from "node:fs";
import { resolve } from "node:path";
import { system, THIS_CHECKOUT } from "./installation.ts";

/** `version` is a checkout, or a commit, which is unpacked into `dir`. */
export async function checkoutOf(version: string, dir: string): Promise<string> {
  if (existsSync(`${version}/scoutfs.ts`)) return resolve(version);
  const unpack = 'git -C "$0" archive "$1" | tar -x -C "$2"';
  await system("bash", "-o", "pipefail", "-c", unpack, THIS_CHECKOUT, version, dir);
  return dir;
}
