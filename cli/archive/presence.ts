/** Tells `release` and `status`, which may have no configuration, whether a volume has our archive. */

import { HOME_NAME, STATE_NAME } from "../../format/archive_names.ts";
import { EACCES } from "../../format/errno.ts";
import { errno } from "../../fs/sys/libc.ts";
import { exists } from "../../fs/sys/paths.ts";

/** A closed `.archive` counts as ours. After a repair, ours can lack its state. */
export const hasArchive = (top: string): boolean =>
  exists(`${top}/${HOME_NAME}`) &&
  [STATE_NAME, "packs"].some((name) => exists(`${top}/${HOME_NAME}/${name}`) || errno() === EACCES);
