/** `import --exclude`: patterns of paths from the source's root, which match as git's do. */

import { Buffer } from "node:buffer";
import { bytesOfText } from "../../../format/text.ts";

/** Whether the path, or a directory above it, is left out. What matches a file matches a directory too. */
export type IsExcluded = (path: string, isDirectory?: boolean) => boolean;

/** The library remembers each path that it has judged, so it is renewed after so many. */
const PATHS_PER_MATCHER = 10_000;

/** git matches bytes. Line ends become other characters, since the library treats them apart. */
const asBytes = (text: string): string =>
  Buffer.from(bytesOfText(text)).toString("latin1")
    .replace(/[\n\r\x80-\xff]/g, (byte) => String.fromCharCode(0x100 + byte.charCodeAt(0)));

export async function exclusionsOf(patterns: readonly string[] = []): Promise<IsExcluded> {
  if (patterns.length === 0) return () => false;
  const { default: ignore } = await import("ignore");
  // An argument is never a comment, and `./` is how a shell completes a name.
  const rules = patterns.map((one) => asBytes(one).replace(/^#/, "\\#").replace(/^\.\//, "/"));
  const newMatcher = () => ignore({ ignorecase: false, allowRelativePaths: true }).add(rules);
  let matcher = newMatcher(), judged = 0;
  return (path, isDirectory = false) => {
    if (++judged % PATHS_PER_MATCHER === 0) matcher = newMatcher();
    // The name of a member or an object need not be a proper path.
    const plain = path.split("/").filter((name) => name !== "" && name !== ".").join("/");
    const end = isDirectory || path.endsWith("/") ? "/" : "";
    return plain !== "" && matcher.ignores(asBytes(plain) + end);
  };
}
