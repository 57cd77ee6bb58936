/**
 * Connects commands and the library to the stage requests of a volume. Root's process accesses the
 * requests in the volume directly. Any other user's process goes through the agent's socket.
 */

import { basename, dirname, resolve } from "node:path";
import { POLL, pollAfter } from "../../base/pauses.ts";
import type { AskedPath, Requests, RequestStatus } from "../../service/requests/api.ts";
import { isOver } from "../../service/requests/api.ts";
import { ECONNREFUSED, ECONNRESET, EINVAL, EXDEV } from "../../../format/errno.ts";
import { errnoOf, FsError } from "../../../fs/io/errors.ts";
import { mountAt, type MountEntry, mountTable } from "../../../fs/sys/mount_table.ts";
import { realPath } from "../../../fs/sys/paths.ts";
import { isVolume, physical, volumeOf } from "./ask.ts";
import type { CommandContext } from "../context.ts";
import { systemClock } from "../clock.ts";

const DIRECTORIES_KEPT = 10_000;

export interface ArchiveConnection extends AsyncDisposable {
  readonly requests: Requests;
  /**
   * Converts a path as the user typed it into a path for a request. A connection to a local mount
   * throws EXDEV if the path is outside the volume. `isForJob` says that the request keeps its
   * files online, and so follows a listed symbolic link (`AskedPath.isListed`).
   */
  asked(path: string, isListed: boolean, isForJob?: boolean): AskedPath;
}

/**
 * Returns the mount of the volume that contains `path`. Without a path, returns the volume of the
 * working directory, or else the only mounted volume.
 */
export function mountFor(path?: string): MountEntry {
  const found = volumeOf(physical(path ?? "."));
  if (found !== undefined) return found;
  if (path !== undefined) throw new FsError(EINVAL, `'${path}' is not in a ScoutFS volume`);
  const all = [...new Map(mountTable().filter(isVolume).map((m) => [m.device, m])).values()];
  if (all.length === 1) return all[0];
  const count = all.length === 0 ? "no volume is" : "several volumes are";
  throw new FsError(EINVAL, `${count} mounted here: run this in a directory of the one you mean`);
}

/**
 * Returns the function that converts typed paths for one mount (`ArchiveConnection.asked`). If a
 * path comes from a list, the function resolves only its parent directory. It caches the result,
 * since even a long list has few directories.
 */
function askedIn({ target }: MountEntry): ArchiveConnection["asked"] {
  const dirs = new Map<string, string | null>();
  const fromRoot = (path: string) => {
    const real = physical(path), mount = volumeOf(real);
    // Compare with the current mount, because the volume may have been mounted again with another
    // device number.
    const isOwn = mount && (mount.target === target || mount.device === mountAt(target)?.device);
    return isOwn ? `${mount.root}/${real.slice(mount.target.length)}` : null;
  };
  const below = (dir: string, name: string) => {
    if (dirs.size >= DIRECTORIES_KEPT) dirs.clear();
    if (!dirs.has(dir)) dirs.set(dir, fromRoot(dir));
    return dirs.get(dir) && `${dirs.get(dir)}/${name}`;
  };
  return (shown, isListed, isForJob = false) => {
    // Follow a link here, because the agent knows the volume by only one name. The link may lead
    // through another, such as a bind mount or a link at /home.
    const meant = isListed && isForJob ? realPath(shown) : shown;
    const name = basename(meant), isPlain = isListed && name !== "..";
    // Refuse the empty path, so that an unset variable in a script does not select everything.
    const path = shown === "" ? null : isPlain && below(dirname(meant), name) || fromRoot(shown);
    if (path === null) throw new FsError(EXDEV, `'${shown}' is not in the volume at ${target}`);
    return { path, shown, isListed };
  };
}

/** Connects to the volume that contains `path`. For root, that must be the configured volume. */
export async function connect(context: CommandContext, path?: string): Promise<ArchiveConnection> {
  if (Deno.uid() !== 0) {
    const mount = mountFor(path), { AgentRequests } = await import("../sockets/request_client.ts");
    const requests = new AgentRequests(mount.target);
    return { requests, asked: askedIn(mount), async [Symbol.asyncDispose]() {} };
  }
  const [{ envOf }, { openArchive }, { VolumeRequests }, { ROOT }] = await Promise.all([
    import("../env.ts"),
    import("../../stored/state/home.ts"),
    import("../../service/requests/volume_requests.ts"),
    import("../../service/query/access.ts"),
  ]);
  await using stack = new AsyncDisposableStack();
  const env = stack.use(await envOf(context)), top = realPath(resolve(env.config.mount));
  const requests = new VolumeRequests(await openArchive(env), ROOT, top);
  const asked = askedIn(mountFor(top));
  if (path !== undefined) asked(path, false);
  const opened = stack.move();
  return { requests, asked, [Symbol.asyncDispose]: () => opened.disposeAsync() };
}

/**
 * Like `ArchiveConnection.asked`, but does not throw for a path outside the volume. It returns an
 * invalid path instead, which the request then records as a failed file.
 */
export function askedOrMissing(
  { asked }: ArchiveConnection,
  shown: string,
  isListed: boolean,
  isForJob = false,
): AskedPath {
  try {
    return asked(shown, isListed, isForJob);
  } catch (e) {
    if (!(e instanceof FsError)) throw e;
    return { path: "..", shown };
  }
}

export const isAgentAway = (e: unknown): boolean =>
  e instanceof FsError && [ECONNREFUSED, ECONNRESET].includes(errnoOf(e));

/**
 * Polls a request and yields its status, until the request is over. The request outlives the agent,
 * so while no agent is reachable this yields null and keeps polling.
 */
export async function* watch(
  requests: Requests,
  id: string,
  signal = new AbortController().signal,
): AsyncIterable<RequestStatus | null> {
  const clock = systemClock(signal), began = performance.now();
  for (;;) {
    signal.throwIfAborted();
    const status = await requests.status(id).catch((e) =>
      isAgentAway(e) ? null : Promise.reject(e)
    );
    yield status;
    if (status !== null && isOver(status)) return;
    await clock.sleep(pollAfter(POLL.request, performance.now() - began));
  }
}
