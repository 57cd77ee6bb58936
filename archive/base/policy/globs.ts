/**
 * Matches paths against the globs in the configuration's rules, which work much as in .gitignore,
 * but without negation. Wildcards also match dot files and any byte.
 */

import picomatch from "picomatch";

const OPTIONS = {
  dot: true,
  flags: "s",
  noextglob: true,
  nonegate: true,
  posix: true,
  // The library's shortcut for simple globs misreads a repeated `$` or `^`.
  fastpaths: false,
};

/** An escaped character, a range such as `{1..9}`, or a dot that follows other text in a name. */
const ESCAPE_RANGE_OR_DOT = /\\.|\{[^{}]*\.\.[^{}]*\}|(?<=[^/])\./gs;
/** In a regular expression, an escaped character or a set of characters. */
const ESCAPE_OR_SET = /\\.|\[(?:\\.|[^\]\\])*\]/gs;

/**
 * Rewrites a match of `ESCAPE_RANGE_OR_DOT`, so that picomatch takes it as git does. The library
 * would let a dot match any character if the glob has a class such as `[:digit:]`. It would take an
 * escaped letter such as `\d` for a regular expression, and can hang on a run of backslashes.
 */
function literalOf(found: string): string {
  if (found === "." || found === "\\.") return "\\x2e";
  return found === "\\\\" ? "\\x5c" : found.replace(/^\\(?=\w)/, "");
}

/** Compiles a glob. As in git, no set matches a slash, not even `[![:digit:]]` or `[+-9]`. */
function expressionOf(glob: string): RegExp {
  const literal = glob.replace(ESCAPE_RANGE_OR_DOT, literalOf);
  const { source, flags }: RegExp = picomatch.makeRe(literal, OPTIONS);
  const withinName = (found: string) =>
    found.startsWith("[") && found !== "[^/]" ? `(?:(?!/)${found})` : found;
  return new RegExp(source.replace(ESCAPE_OR_SET, withinName), flags);
}

/**
 * Translates `pattern` into picomatch's syntax. Returns null if the pattern names the volume's
 * root, and so matches every path.
 */
function globOf(pattern: string, mount: string): { glob: string; isOnlyBelow: boolean } | null {
  const rooted = `${pattern}/`.startsWith(`${mount}/`) ? pattern.slice(mount.length) : pattern;
  // Escape the characters that picomatch would interpret as parts of a regular expression.
  const bare = rooted.replace(/^\.?\/+|\/+$/g, "").replace(/(?<!\\)[()|+"]/g, "\\$&");
  if (bare === "") return null;
  return { glob: /\/./.test(rooted) ? bare : `**/${bare}`, isOnlyBelow: /\/(\*\*)?$/.test(rooted) };
}

/**
 * Returns a function that matches paths against `pattern`, which may begin with `mount`. The paths
 * are relative to the volume's root, without a leading slash.
 */
export function globMatcher(pattern: string, mount: string): (path: string) => boolean {
  const parsed = globOf(pattern, mount);
  if (parsed === null) return () => true;
  const { glob, isOnlyBelow } = parsed;
  const globs = isOnlyBelow ? [`${glob}/**/*`] : [glob, `${glob}/**/*`];
  const expressions = globs.map(expressionOf);
  return (path) => expressions.some((expression) => expression.test(path));
}

/**
 * Whether a component of a glob is `**`, or is sure to match exactly one component of a path. Other
 * components of a glob may match several, as `{**,a}` does. Or they may be only fragments, such as
 * `{a` and `b,c}`, which result from splitting `{a/b,c}` at its slash.
 */
function isPlain(part: string): boolean {
  if (part === "**") return true;
  const rest = part.replace(/\\[()|+"]|\[[!^]?(\w(-\w)?)+\]/g, "x")
    .replace(/\{[^{}[\]\\*,]+(,[^{}[\]\\*,]+)+\}/g, (list) => list.includes("..") ? list : "x");
  return !/[{}[\]\\]|\*\*|^\.{0,2}$/.test(rest);
}

/**
 * Returns a function that tests whether `pattern` matches the same files below two directories.
 * When in doubt, the function returns false.
 *
 * What a pattern matches below a directory depends only on which prefixes of the pattern's
 * components match the directory's path. Two directories are alike if the same prefixes match both.
 */
export function globAlikeBelow(pattern: string, mount: string): (a: string, b: string) => boolean {
  const parsed = globOf(pattern, mount);
  if (parsed === null) return () => true;
  const parts = parsed.glob.split("/"), odd = parts.findIndex((part) => !isPlain(part));
  const plain = odd < 0 ? parts : parts.slice(0, odd);
  const usesUp = (leading: readonly string[]) => {
    const expression = expressionOf([...leading, "x"].join("/"));
    return (directory: string) => expression.test(`${directory}/x`);
  };
  const stages = plain.map((_, i) => usesUp(plain.slice(0, i + 1)));
  const isPastPlain = usesUp([...plain, "**"]);
  return (a, b) => {
    // If the whole pattern matches a directory, it matches everything below. But if a directory
    // matches all the leading plain components (`isPlain`) and other components follow them, the
    // result is unknown.
    if (isPastPlain(a) || isPastPlain(b)) return odd < 0 && isPastPlain(a) && isPastPlain(b);
    return stages.every((stage) => stage(a) === stage(b));
  };
}
