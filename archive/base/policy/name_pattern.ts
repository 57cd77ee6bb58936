/**
 * Patterns for one name, as GNU's `find -name` reads them in a UTF-8 locale. Users' patterns run in the
 * agent, so this takes no regular expression, whose time could grow without bound.
 */

/** `*`, or a test of one character. */
type Token = "*" | ((char: string) => boolean);

const CLASSES: Readonly<Record<string, RegExp>> = {
  alnum: /[\p{Alphabetic}\p{Nd}]/u,
  alpha: /(?![0-9])[\p{Alphabetic}\p{Nd}]/u,
  blank: /[\t ]/,
  cntrl: /\p{Cc}/u,
  digit: /[0-9]/,
  graph: /[^\p{Cc}\s]/u,
  lower: /\p{Lowercase}/u,
  print: /\P{Cc}/u,
  punct: /[^\p{Cc}\s\p{Alphabetic}\p{Nd}]/u,
  space: /\s/,
  upper: /\p{Uppercase}/u,
  xdigit: /[0-9a-fA-F]/,
};
const ONE = String.raw`\[\.[^]\.\]|\[=[^]=\]|\\[^]|[^\\]`;
/** A class, a range or a character. */
const MEMBER = new RegExp(String.raw`\[:([a-z]*):\]|(${ONE})(?:-(?!\])(${ONE}))?`, "uy");
const NOTHING = () => false;

function codeOf(written: string): number {
  const chars = [...written];
  return chars[chars.length === 5 ? 2 : chars.length - 1].codePointAt(0)!;
}

/** The set that begins behind the bracket at `from`, and where it ends. Null if it has no end. */
function setAt(pattern: string, from: number): [Token, number] | null {
  const isNegated = "!^".includes(pattern[from + 1] ?? " "), first = from + 1 + +isNegated;
  const tests: ((char: string) => boolean | null)[] = [];
  let at = first, isSingle = false;
  for (; at === first || pattern[at] !== "]"; at = MEMBER.lastIndex) {
    MEMBER.lastIndex = at;
    const [whole, name, low, high = low] = MEMBER.exec(pattern) ?? [];
    if (whole === undefined) return null;
    // A range without an end spoils the pattern, unless the bracket itself was found before.
    const isOpenRange = isSingle && pattern.slice(at) === "-";
    if (isOpenRange && !tests.some((test) => test("["))) return [NOTHING, pattern.length];
    isSingle = whole === low;
    tests.push((char) => {
      if (name !== undefined) return Object.hasOwn(CLASSES, name) ? CLASSES[name].test(char) : null;
      return codeOf(low) <= char.codePointAt(0)! && char.codePointAt(0)! <= codeOf(high);
    });
  }
  // An unknown class ends the search, and nothing matches then.
  const matches = (char: string) => {
    const found = tests.values().map((test) => test(char)).find((result) => result !== false);
    return found !== null && (found === true) !== isNegated;
  };
  return [matches, at + 1];
}

function* tokensOf(pattern: string): Generator<Token> {
  for (let at = 0; at < pattern.length;) {
    const set = pattern[at] === "[" && setAt(pattern, at);
    if (set) {
      yield set[0];
      at = set[1];
      continue;
    }
    const isEscaped = pattern[at] === "\\", [own] = pattern.slice(at += +isEscaped, at + 2);
    if (own === undefined) return yield NOTHING;
    at += own.length;
    yield !isEscaped && own === "*" ? "*" : (char) => char === own || !isEscaped && own === "?";
  }
}

export function nameMatcher(pattern: string): (name: string) => boolean {
  const tokens = [...tokensOf(pattern)];
  return (name) => {
    const chars = [...name];
    // After a mismatch only the last star has to take one more character.
    let next = 0, star = -1, taken = 0;
    for (let at = 0; at < chars.length;) {
      const token = tokens.at(next++);
      if (token === "*") [star, taken] = [next, at];
      else if (token?.(chars[at])) at++;
      else if (star < 0) return false;
      else [next, at] = [star, ++taken];
    }
    return tokens.slice(next).every((token) => token === "*");
  };
}
