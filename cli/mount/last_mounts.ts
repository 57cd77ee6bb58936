/**
 * How each volume was last mounted on this host, for lines that were copied from /proc/mounts. There
 * the kernel shows none of our options, not even the metadata device, and for an image file a loop
 * device that went away with the mount. One JSON file for each volume below the state directory.
 */

import { isGenericOption } from "../../fs/engine/generic_options.ts";
import { exists, realPath } from "../../fs/sys/paths.ts";
import { readJsonFiles, removeIfThere, writeJsonFile } from "../../fs/sys/json_files.ts";
import type { MountRecord } from "../../fs/live/mount_records.ts";

interface LastMount {
  readonly fsid: string;
  /** What /proc/mounts showed. */
  readonly source: string;
  readonly mountpoint: string;
  /** The data device or image. */
  readonly data: string;
  /** Options that /proc/mounts did not show. */
  readonly words: readonly string[];
  /** Milliseconds since 1970. */
  readonly at: number;
}

/** A data device and options to mount it with. */
export interface MountLine {
  readonly dataPath: string;
  readonly words: readonly string[];
}

/** Volumes remembered; those that were not mounted for longest are forgotten. */
const KEPT = 100;

const dirOf = (stateDir: string): string => `${stateDir}/last`;
const nameOf = (word: string): string => word.replace(/=.*/s, "");
const newestFirst = (stateDir: string): LastMount[] =>
  readJsonFiles<LastMount>(dirOf(stateDir)).sort((a, b) => b.at - a.at);

export function rememberMount(
  stateDir: string,
  record: MountRecord,
  given: readonly string[],
): void {
  const { fsid, data, source = data, mountpoint } = record;
  // `assume_fenced` vouches for one moment. An absolute path is kept as it was given: a link of
  // udev's survives a reboot, what it leads to may not.
  const words = given.filter((word) => !isGenericOption(word) && word !== "assume_fenced")
    .map((word) => /^metadev_path=[^/]/.test(word) ? `metadev_path=${record.meta}` : word);
  const last: LastMount = { fsid, source, mountpoint, data, words, at: Date.now() };
  writeJsonFile(dirOf(stateDir), fsid, last, 0o700);
  for (const old of newestFirst(stateDir).slice(KEPT)) {
    removeIfThere(`${dirOf(stateDir)}/${old.fsid}.json`);
  }
}

/** A line of /proc/mounts with what it lacks; any other line as it is. */
export function completeLine(stateDir: string, line: MountLine, mountpoint: string): MountLine {
  const names = new Set(line.words.map(nameOf));
  // The kernel shows this for every FUSE mount, and nobody types it.
  if (!names.has("user_id")) return line;
  const device = realPath(line.dataPath), place = realPath(mountpoint);
  const all = newestFirst(stateDir).filter((m) => exists(m.data));
  const here = all.filter((m) => m.mountpoint === place);
  // An image gets another loop device each time: only the mount point tells which one is meant.
  const isImage = (m: LastMount) => isLoop(device) && isLoop(m.source) && m.source !== m.data;
  const last = here.find((m) => m.source === line.dataPath) ?? here.find(isImage) ??
    all.find((m) => m.data === device);
  if (last === undefined) return line;
  return {
    dataPath: isImage(last) ? last.data : line.dataPath,
    words: [...last.words.filter((word) => !names.has(nameOf(word))), ...line.words],
  };
}

const isLoop = (path: string): boolean => /^\/dev\/loop\d+$/.test(path);
