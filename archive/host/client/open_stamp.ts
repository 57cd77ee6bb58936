/**
 * Reads a file's stamp, and the records of its packs, through open descriptors. That needs no
 * configuration, and the stamp needs no root either.
 */

import { PREFIX } from "../../stored/state/home.ts";
import { recordOf, recordPathOf } from "../../stored/state/pack_records.ts";
import { type Stamp, stampForStaging } from "../../stored/state/stamp.ts";
import { ENOENT } from "../../../format/errno.ts";
import { nullFor } from "../../../fs/io/errors.ts";
import { type LiveFile, openFile } from "../../../fs/live/file.ts";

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

/**
 * Whether the volume at `top` records no verified copy of one of the stamp's packs. Only root can
 * read the records, so the result is false for other users.
 */
export async function lacksGoodCopy(top: string, { pieces }: Stamp): Promise<boolean> {
  if (Deno.uid() !== 0) return false;
  for (const id of new Set(pieces.map(({ pack }) => pack))) {
    await using file = await openFile(`${top}/${recordPathOf(id)}`, { blocking: true })
      .catch(nullFor(ENOENT));
    const record = file &&
      recordOf({ ino: (await file.stat()).ino, xattrs: await archiveXattrs(file) });
    if (!record?.copies.values().some(({ state }) => state === "verified")) return true;
  }
  return false;
}
