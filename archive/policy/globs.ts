/** Patterns of paths, read as .gitignore reads them. Wildcards match dot files and any byte. */

import picomatch from "picomatch";

const OPTIONS = { dot: true, flags: "s", noextglob: true, nonegate: true, posix: true };

/** `pattern` may begin with `mount`. Paths are from the volume's root, without a leading slash. */
export function globMatcher(pattern: string, mount: string): (path: string) => boolean {
  const rooted = `${pattern}/`.startsWith(`${mount}/`) ? pattern.slice(mount.length) : pattern;
  // To the library these characters are parts of a regular expression.
  const bare = rooted.replace(/^\.?\/+|\/+$/g, "").replace(/(?<!\\)[()|+"]/g, "\\$&");
  if (bare === "") return () => true;
  const glob = /\/./.test(rooted) ? bare : `**/${bare}`;
  const globs = /\/(\*\*)?$/.test(rooted) ? [`${glob}/**/*`] : [glob, `${glob}/**/*`];
  const expressions: RegExp[] = globs.map((g) => picomatch.makeRe(g, OPTIONS));
  return (path) => expressions.some((expression) => expression.test(path));
}
