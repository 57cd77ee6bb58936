/** Checks that a user could reach the mount point, before the agent acts on that user's behalf. */

import { dirname } from "node:path";
import { maySearch, pathError, type Viewer } from "../../service/query/access.ts";
import { ACCESS_ACL } from "../../stored/catalog/record.ts";
import { aclText } from "../../stored/tree/entry.ts";
import { EACCES, EOPNOTSUPP } from "../../../format/errno.ts";
import { nullFor } from "../../../fs/io/errors.ts";
import { openFile } from "../../../fs/live/file.ts";
import { realPath } from "../../../fs/sys/paths.ts";

/**
 * Throws EACCES unless `viewer` may search every directory above `mount`. These directories can
 * shut a user out of the whole volume.
 */
export async function requireWayTo(mount: string, viewer: Viewer): Promise<void> {
  for (let path = realPath(mount); path !== "/";) {
    await using dir = await openFile(path = dirname(path), { blocking: true });
    const acl = aclText(await dir.getXattr(ACCESS_ACL).catch(nullFor(EOPNOTSUPP)) ?? "");
    if (!maySearch(viewer, { ...await dir.stat(), acl })) throw pathError(EACCES);
  }
}
