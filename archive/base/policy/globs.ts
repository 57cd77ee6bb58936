/**
 * Matches paths against the globs in the configuration's rules, which work much as in .gitignore,
 * but without negation. Wildcards also match dot files and any byte. glob_syntax.ts translates
 * wildcards, sets and braces, and this file gives the slashes their meaning.
 *
 * Paths are relative to the volume's root, without a leading slash. Both functions throw a
 * `GlobError` for a pattern that cannot be used.
 */

import { expandLists, namesOf, nameSource } from "./glob_syntax.ts";

/** The step for `**`, which matches any number of directories. */
const ANY_DIRECTORIES = "(?:[^/]+/)*";

/** The root may be written as `./` or `/.` too. */
const ROOT = /^(\.\/|\/\.(\/|$))/;

/** `/**.mov` matches such files at any depth, although git takes it for `/*.mov`. */
const EXTENSION_AT_ANY_DEPTH = /^\.?\/\*\*((?:\.\w+)+\/?)$/;

/** One of the globs that a pattern's lists make. */
interface Glob {
  /** The source of a regular expression for each name of the glob, with the slash after it. */
  readonly steps: readonly string[];
  /** Whether the glob matches only what is below the path that `steps` match. */
  readonly isOnlyBelow: boolean;
}

function globsOf(pattern: string, mount: string): Glob[] {
  const globs = expandLists(pattern).map((glob) =>
    `${glob}/`.startsWith(`${mount}/`) ? glob.slice(mount.length) : glob
  ).map((glob) => glob.replace(EXTENSION_AT_ANY_DEPTH, "/**/*$1"));
  const startsAtRoot = globs.some((glob) => /\/./s.test(glob));
  return globs.map((glob) => {
    const steps = namesOf(glob.replace(ROOT, "")).filter((name) => name !== "")
      .map((name) => /^\*\*+$/.test(name) ? ANY_DIRECTORIES : `${nameSource(name)}/`);
    return {
      steps: startsAtRoot ? steps : [ANY_DIRECTORIES, ...steps],
      isOnlyBelow: glob.endsWith("/") || steps.at(-1) === ANY_DIRECTORIES,
    };
  });
}

/** Returns a test of whether one of `sources` matches a path, or a directory above that path. */
function prefixTest(sources: readonly string[]): (path: string) => boolean {
  const expression = new RegExp(`^(?:${sources.join("|")})`, "su");
  return (path) => expression.test(`${path}/`);
}

/** Returns a function that matches paths against `pattern`, which may begin with `mount`. */
export const globMatcher = (pattern: string, mount: string): (path: string) => boolean =>
  prefixTest(
    globsOf(pattern, mount).map(({ steps, isOnlyBelow }) =>
      steps.join("") + (isOnlyBelow ? "." : "")
    ),
  );

/**
 * Returns a function that tests whether `pattern` matches the same files below two directories.
 * When in doubt, the function returns false.
 *
 * What a glob matches below a directory depends only on which prefixes of the glob's steps match
 * the directory's whole path. Two directories are alike if the same prefixes match both.
 */
export function globAlikeBelow(pattern: string, mount: string): (a: string, b: string) => boolean {
  const globs = globsOf(pattern, mount);
  const matchesAllBelow = prefixTest(globs.map(({ steps }) => steps.join("")));
  const prefixes = globs.flatMap(({ steps }) =>
    steps.map((_, i) => steps.slice(0, i + 1).join(""))
  );
  const tests = [...new Set(prefixes)].map((prefix) => prefixTest([`${prefix}$`]));
  return (a, b) =>
    matchesAllBelow(a) || matchesAllBelow(b)
      ? matchesAllBelow(a) && matchesAllBelow(b)
      : tests.every((matches) => matches(a) === matches(b));
}
