/** Patterns of paths, read as .gitignore reads them. Wildcards match dot files and any byte. */

import picomatch from "picomatch";

const OPTIONS = { dot: true, flags: "s", noextglob: true, nonegate: true, posix: true };

/** Returns the pattern in the library's language, or null if it matches every path. */
function globOf(pattern: string, mount: string): { glob: string; isOnlyBelow: boolean } | null {
  const rooted = `${pattern}/`.startsWith(`${mount}/`) ? pattern.slice(mount.length) : pattern;
  // To the library these characters are parts of a regular expression.
  const bare = rooted.replace(/^\.?\/+|\/+$/g, "").replace(/(?<!\\)[()|+"]/g, "\\$&");
  if (bare === "") return null;
  return { glob: /\/./.test(rooted) ? bare : `**/${bare}`, isOnlyBelow: /\/(\*\*)?$/.test(rooted) };
}

/** `pattern` may begin with `mount`. Paths are from the volume's root, without a leading slash. */
export function globMatcher(pattern: string, mount: string): (path: string) => boolean {
  const parsed = globOf(pattern, mount);
  if (parsed === null) return () => true;
  const { glob, isOnlyBelow } = parsed;
  const globs = isOnlyBelow ? [`${glob}/**/*`] : [glob, `${glob}/**/*`];
  const expressions: RegExp[] = globs.map((g) => picomatch.makeRe(g, OPTIONS));
  return (path) => expressions.some((expression) => expression.test(path));
}

/**
 * Whether a part between two slashes is `**`, or is sure to match exactly one name. Others may match
 * a slash, as `[+-9]` does, or are cut in two, as `{a/b,c}` is.
 */
function isPlain(part: string): boolean {
  if (part === "**") return true;
  const rest = part.replace(/\\[()|+"]|\[[!^]?(\w(-\w)?)+\]/g, "x")
    .replace(/\{[^{}[\]\\*,]+(,[^{}[\]\\*,]+)+\}/g, (list) => list.includes("..") ? list : "x");
  return !/[{}[\]\\]|\*\*|^\.{0,2}$/.test(rest);
}

/**
 * Returns a test of whether the pattern matches the same files below two directories. It says false
 * when in doubt.
 *
 * What the pattern matches below a directory depends only on which of its leading parts the
 * directory's path can use up. So two directories are alike if they can use up the same ones.
 */
export function globAlikeBelow(pattern: string, mount: string): (a: string, b: string) => boolean {
  const parsed = globOf(pattern, mount);
  if (parsed === null) return () => true;
  const parts = parsed.glob.split("/"), odd = parts.findIndex((part) => !isPlain(part));
  const plain = odd < 0 ? parts : parts.slice(0, odd);
  const usesUp = (leading: readonly string[]) => {
    const expression: RegExp = picomatch.makeRe([...leading, "x"].join("/"), OPTIONS);
    return (directory: string) => expression.test(`${directory}/x`);
  };
  const stages = plain.map((_, i) => usesUp(plain.slice(0, i + 1)));
  const isPastPlain = usesUp([...plain, "**"]);
  return (a, b) => {
    // Past all parts everything matches. Past only the plain ones nothing is known.
    if (isPastPlain(a) || isPastPlain(b)) return odd < 0 && isPastPlain(a) && isPastPlain(b);
    return stages.every((stage) => stage(a) === stage(b));
  };
}
