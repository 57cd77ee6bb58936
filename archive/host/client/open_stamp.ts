/** Reads a file's stamp through an open descriptor. That needs neither a configuration nor root. */

import { PREFIX } from "../../stored/state/home.ts";
import { type Stamp, stampForStaging } from "../../stored/state/stamp.ts";
import type { LiveFile } from "../../../fs/live/file.ts";

async function archiveXattrs(file: LiveFile): Promise<Map<string, string>> {
  const xattrs = new Map<string, string>();
  for (const name of (await Array.fromAsync(file.hiddenXattrNames())).flat()) {
    if (name.startsWith(PREFIX)) xattrs.set(name, await file.getXattr(name) ?? "");
  }
  return xattrs;
}

export async function stampOfOpen(file: LiveFile): Promise<Stamp | null> {
  const xattrs = await archiveXattrs(file);
  return stampForStaging({ ...await file.statMore(), size: (await file.stat()).size, xattrs });
}
