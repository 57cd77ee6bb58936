/** Checks that a user could reach the mount point, before the agent acts on that user's behalf. */

import { maySearch, pathError, type Viewer } from "../../service/query/access.ts";
import { EACCES } from "../../../format/errno.ts";
import { realPath } from "../../../fs/sys/paths.ts";
import { lineAbove } from "../lines.ts";

/**
 * Throws EACCES unless `viewer` may search every directory above `mount`. These directories can
 * shut a user out of the whole volume.
 */
export async function requireWayTo(mount: string, viewer: Viewer): Promise<void> {
  const line = await lineAbove(realPath(mount));
  if (!line.every((dir) => maySearch(viewer, dir))) throw pathError(EACCES);
}
