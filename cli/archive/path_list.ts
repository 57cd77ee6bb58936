/** The paths of a command: its arguments, and those of `--files-from`. */

import { linesOf, type List, spellingOf } from "../../archive/base/lists.ts";
import { errnoOfCall } from "../../archive/stored/targets/disk_file.ts";
import { strerror } from "../../format/errno.ts";
import { FsError } from "../../fs/io/errors.ts";
import { exists, runtimePath } from "../../fs/sys/paths.ts";

export interface ListOption {
  readonly filesFrom?: string;
}

/** Of any kind of file. `-` is standard input. `option` is for messages. */
export const listAt = (option: string, path: string, name = path): List => ({
  name: path === "-" ? "standard input" : name,
  async *chunks() {
    try {
      yield* (path === "-" ? Deno.stdin : await Deno.open(runtimePath(path))).readable;
    } catch (e) {
      throw new FsError(errnoOfCall(e), `${option}: ${path}: ${strerror(errnoOfCall(e))}`);
    }
  },
});

/** `mayBeGone`: the paths need not exist, so only `# ` tells a comment from a name such as `#draft#`. */
export async function withListed(
  paths: readonly string[],
  { filesFrom }: ListOption,
  { mayBeGone = false } = {},
): Promise<readonly string[]> {
  if (filesFrom === undefined) return paths;
  const list = listAt("--files-from", filesFrom), all = [...paths];
  for await (const { text, nr, isExact } of linesOf(list)) {
    const path = isExact ? text : await spellingOf(text, `${list.name}:${nr}`, exists);
    const isComment = !isExact && (mayBeGone ? /^#+(\s|$)/ : /^#/).test(path) && !exists(path);
    if (!isComment) all.push(path);
  }
  return all;
}
