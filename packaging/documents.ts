/** The manual as packages hold it: laid out as in a checkout, so that its links work. */

import { cpSync } from "node:fs";
import npm from "../package.json" with { type: "json" };

/** Where the Debian package and the RPM put it. */
export const MANUAL_HOME = "/usr/share/doc/scoutfs";

/** Its files and folders. npm's list decides for all packages. */
export const MANUAL = npm.files.filter((path) => path === "docs" || path.endsWith(".md"));

export function copyManual(to: string): void {
  for (const path of MANUAL) {
    cpSync(new URL(`../${path}`, import.meta.url), `${to}/${path}`, { recursive: true });
  }
}
