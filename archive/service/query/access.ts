/**
 * Permission checks for queries and stage requests. These run as root on behalf of an ordinary
 * user, so they must check her permissions themselves. She may see only what the kernel would let
 * her list and stat.
 */

import { strerror } from "../../../format/errno.ts";
import { FsError } from "../../../fs/io/errors.ts";
import type { Viewer } from "../../stored/state/rights.ts";

export { mayList, mayRead, maySearch, type Viewer } from "../../stored/state/rights.ts";

export const ROOT: Viewer = { uid: 0, gids: [] };

/** Creates the error that a system call would give for a path: the errno with its standard text. */
export const pathError = (errno: number): FsError => new FsError(errno, strerror(errno));
