/**
 * Translates each name in a rule's glob into a regular expression, for globs.ts. Wildcards and sets
 * work as in git, and braces as in bash. This is not left to a library, because a rule that matches
 * other files than it says can leave them without a copy. The tests compare it with git and bash.
 *
 * Invariant: the expression for a name never matches a slash.
 */

/** A glob that cannot be used. The message says why. */
export class GlobError extends Error {}

/** The most values that a range may have, and the most globs that `expandLists` may return. */
const MOST_VALUES = 100_000, MOST_GLOBS = 1000;

/**
 * Stands for the empty choice of a list, as in `tmp/{a/b,}`. No path has this character. Without it,
 * that choice would become `tmp/`, and match everything below `tmp`.
 */
const EMPTY_CHOICE = "\0";

/** A set such as `[!a-z]`. Its first member may be `]`. */
const SET = /\[(?:[!^]|(?![!^]))(?:\[:\w+:\]|\\.|[^\\])(?:\[:\w+:\]|\\.|[^\]\\])*\]/su;
const RANGE = /\{(?:-?\d+\.\.-?\d+|[a-z]\.\.[a-z]|[A-Z]\.\.[A-Z])(?:\.\.\d+)?\}/u;
const TOKEN = new RegExp(String.raw`\\.|${SET.source}|${RANGE.source}|\*+|.`, "gsu");
/** Within a set: a class, or a character with an optional last character of its range. */
const MEMBER = /\[:(\w+):\]|\\?(.)(?:-\\?(.))?/gsu;

const CLASSES = new Map(Object.entries({
  alnum: "a-zA-Z0-9",
  alpha: "a-zA-Z",
  ascii: "\\0-\\x7f",
  blank: " \\t",
  cntrl: "\\0-\\x1f\\x7f",
  digit: "0-9",
  graph: "!-~",
  lower: "a-z",
  print: " -~",
  punct: "!-\\/:-@\\[-`\\{-~",
  space: " \\t-\\r",
  upper: "A-Z",
  word: "\\w",
  xdigit: "0-9a-fA-F",
}));

const tokensOf = (glob: string): string[] => glob.match(TOKEN) ?? [];

/** Finds the lists, such as `{a,b}`. Returns the positions of each list's braces and commas. */
function listsOf(tokens: readonly string[]): number[][] {
  const open: number[][] = [], closed: number[][] = [];
  for (const [at, token] of tokens.entries()) {
    if (token === "{") open.push([at]);
    else if (token === ",") open.at(-1)?.push(at);
    else if (token === "}" && open.length > 0) closed.push([...open.pop()!, at]);
  }
  return closed.filter((marks) => marks.length > 2);
}

/** Expands one list that can span several names. Returns null if the glob has no such list. */
function expandOneList(glob: string): string[] | null {
  const tokens = tokensOf(glob),
    text = (from: number, to?: number) => tokens.slice(from, to).join("");
  const marks = listsOf(tokens).find((marks) => /\/|\*\*/.test(text(marks[0], marks.at(-1))));
  if (marks === undefined) return null;
  const before = text(0, marks[0]), after = text(marks.at(-1)! + 1);
  return marks.slice(1).map((end, i) => before + (text(marks[i] + 1, end) || EMPTY_CHOICE) + after);
}

/**
 * Returns one glob for each choice of the lists that can span several names: `{/a,b/c}/d` gives
 * `/a/d` and `b/c/d`. Lists within a name stay, because one glob matches much faster than many.
 */
export function expandLists(glob: string): string[] {
  const pending = new Set([glob]), expanded: string[] = [];
  for (const one of pending) {
    const choices = expandOneList(one);
    if (choices === null) expanded.push(one);
    else for (const choice of choices) pending.add(choice);
    pending.delete(one);
    if (pending.size + expanded.length > MOST_GLOBS) {
      throw new GlobError(`its braces make more than ${MOST_GLOBS} globs`);
    }
  }
  return expanded;
}

/** Splits one of the globs of `expandLists` at its slashes. A slash within a set does not count. */
export function namesOf(glob: string): string[] {
  const names = [""];
  for (const token of tokensOf(glob)) {
    if (token === "/" || token === "\\/") names.push("");
    else names[names.length - 1] += token;
  }
  return names;
}

/** Lists the values of a range such as `{a..f}`, `{01..12}` or `{0..100..10}`. */
function valuesOf(range: string): string[] {
  const [first, last, step = "1"] = range.slice(1, -1).split("..");
  const isLetter = /[a-z]/i.test(first);
  const [from, to] = [first, last].map((end) => isLetter ? end.charCodeAt(0) : Number(end));
  const stride = (Number(step) || 1) * (to < from ? -1 : 1);
  const length = Math.floor((to - from) / stride) + 1;
  if (length > MOST_VALUES || !Number.isSafeInteger(from) || !Number.isSafeInteger(to)) {
    throw new GlobError(`${range} is too large; write [0-9] for each digit`);
  }
  const isPadded = [first, last].some((end) => /^-?0\d/.test(end));
  const width = isPadded ? Math.max(first.length, last.length) : 0;
  const digits = (n: number) =>
    n < 0 ? `-${`${-n}`.padStart(width - 1, "0")}` : `${n}`.padStart(width, "0");
  return Array.from({ length }, (_, i) => from + i * stride)
    .map((n) => isLetter ? String.fromCharCode(n) : digits(n));
}

function memberSource([, className, first, last = first]: RegExpExecArray): string {
  if (className === undefined) {
    // As in git, a range that runs backwards holds only its first character.
    const end = last.codePointAt(0)! < first.codePointAt(0)! ? first : last;
    return `${RegExp.escape(first)}-${RegExp.escape(end)}`;
  }
  const source = CLASSES.get(className);
  if (source === undefined) throw new GlobError(`unknown class [:${className}:]`);
  return source;
}

function setSource(set: string): string {
  const isNegated = /^\[[!^]/.test(set), members = set.slice(isNegated ? 2 : 1, -1);
  const sources = Array.from(members.matchAll(MEMBER), memberSource).join("");
  const source = `(?!/)[${isNegated ? "^" : ""}${sources}]`;
  // People copy names such as `photos [old]` into a rule, so a plain set also matches its own text.
  const isPlain = !isNegated && !/[-*+?.^${}(|)[\]\\/]/.test(members);
  return isPlain ? `(?:${RegExp.escape(set)}|${source})` : source;
}

function tokenSource(token: string): string {
  if (token === EMPTY_CHOICE) return "";
  if (token === "?") return "[^/]";
  if (token.startsWith("*")) return "[^/]*";
  if (token.length === 1) return RegExp.escape(token);
  if (token.startsWith("[")) return setSource(token);
  if (token.startsWith("{")) return `(?:${valuesOf(token).join("|")})`;
  return RegExp.escape(token.replace(/^\\/, ""));
}

/** Returns the source of a regular expression for one of `namesOf`. It needs the flag `u`. */
export function nameSource(name: string): string {
  const tokens = tokensOf(name), sources = tokens.map(tokenSource);
  for (const [first, ...rest] of listsOf(tokens)) {
    sources[first] = "(?:";
    for (const at of rest) sources[at] = tokens[at] === "," ? "|" : ")";
  }
  return sources.join("");
}
