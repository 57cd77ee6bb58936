/**
 * Finds out where the paths of a configuration lead, for the checks that keep the volume, the
 * targets and an export apart. A path may be on a file server that hangs, and that must hold up
 * neither a command nor a reload.
 *
 * Invariant: a path that hangs occupies one thread, however often it is asked for.
 */

import { access, constants } from "node:fs/promises";
import { basename, dirname, join } from "node:path";
import { errnoOfCall, reasonOfCall } from "../stored/targets/disk_file.ts";
import { ELOOP, ENAMETOOLONG, ENOENT, ENOTDIR, EROFS } from "../../format/errno.ts";

const DEADLINE_MS = 3000;
/** The errors which prove that a path leads to no file. */
const NO_FILE = [ENOENT, ENOTDIR, ELOOP, ENAMETOOLONG];

export interface Place {
  /** The path without symbolic links. Its last components need not exist. */
  readonly real: string;
  /** The device number of the path, or of its nearest ancestor that exists. */
  readonly device: number;
  /** The inode number of the path, or null if the path does not exist or has a `failure`. */
  readonly ino: number | null;
  /** The error that prevented the lookup, or null if the path was found or certainly is absent. */
  readonly failure: string | null;
}

/** The lookups whose calls have not returned yet. Each resolves with null at its deadline. */
const running = new Map<string, Promise<Place | null>>();

async function resolved(path: string): Promise<Place> {
  try {
    const real = await Deno.realPath(path), { dev, ino } = await Deno.stat(path);
    return { real, device: dev, ino, failure: null };
  } catch (e) {
    const { real, device } = await resolved(dirname(path));
    const failure = NO_FILE.includes(errnoOfCall(e)) ? null : reasonOfCall(e);
    return { real: join(real, basename(path)), device, ino: null, failure };
  }
}

/** Returns null if the path's filesystem does not answer in time. */
export function placeOf(path: string): Promise<Place | null> {
  if (!running.has(path)) {
    const { promise, resolve } = Promise.withResolvers<Place | null>();
    const timer = setTimeout(resolve, DEADLINE_MS, null);
    running.set(path, promise);
    void resolved(path).then((place) => {
      clearTimeout(timer);
      running.delete(path);
      resolve(place);
    });
  }
  return running.get(path)!;
}

/**
 * Returns why not even root could create files in `directory`, which need not exist yet, or null.
 * Call it only for a path that has just answered.
 */
export async function whyUnwritable(directory: string): Promise<string | null> {
  try {
    await access(`${directory}/`, constants.W_OK);
    return null;
  } catch (e) {
    const errno = errnoOfCall(e);
    if (errno === ENOENT) return await whyUnwritable(dirname(directory));
    return [...NO_FILE, EROFS].includes(errno) ? reasonOfCall(e) : null;
  }
}

/** Resolves each path's symbolic links. A path that does not answer stays as it is. */
export const realPathsOf = <K>(paths: Iterable<[K, string]>): Promise<[K, string][]> =>
  Promise.all(
    Array.from(
      paths,
      async ([key, path]): Promise<[K, string]> => [key, (await placeOf(path))?.real ?? path],
    ),
  );
