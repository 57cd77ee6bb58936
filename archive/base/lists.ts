/**
 * Reads every list that users supply: lists of paths, lists of checksums, and the manifests of
 * BagIt bags. A list can come from any operating system, so its encoding, its line ends and its
 * spelling of names vary.
 *
 * Invariant: input that could mean two different things is refused.
 */

import { Buffer } from "node:buffer";
import { EINVAL } from "../../format/errno.ts";
import { textOfBytes } from "../../format/text.ts";
import { FsError } from "../../fs/io/errors.ts";

export interface List {
  /** The name by which error messages refer to the list. */
  readonly name: string;
  /** Called only once, so that a list can be a pipe. */
  chunks(): AsyncIterable<Uint8Array>;
}

export interface ListLine {
  readonly text: string;
  /** The line number, counted from 1. */
  readonly nr: number;
  /**
   * True if the list separates its lines with zero bytes. Only programs write such lists, so every
   * character is taken literally.
   */
  readonly isExact: boolean;
}

/**
 * The encoding and the line ends are detected from this many bytes. This is also the limit on the
 * length of a line.
 */
const HEAD_BYTES = 1 << 20;
const MARKS = Object.entries({
  "efbbbf": "utf-8",
  "fffe0000": "utf-32",
  "0000feff": "utf-32",
  "fffe": "utf-16le",
  "feff": "utf-16be",
});
/** At most this many components of a path are tried in every combination of their Unicode forms. */
const MOST_RESPELT = 4;

/**
 * Whether `head` looks like UTF-16 without a byte-order mark. The zero bytes of such a list would
 * be taken for line ends, and split it into single characters. A line with only `.` or `/` would
 * then select a whole tree.
 */
function isBareUtf16(head: Uint8Array): boolean {
  const parts = textOfBytes(head).split("\0").filter(Boolean);
  const singles = parts.filter(({ length }) => length === 1);
  const separators = singles.filter((c) => /[./\\\r\n]/.test(c)).length;
  // In UTF-16, the letters of most non-Latin scripts contain no zero byte. So in a list of such
  // names, only a few characters, such as `/` and the line end, stand alone between zero bytes.
  const endsWithLine = head.length % 2 === 0 && /^(0a00|000a)$/.test(head.subarray(-2).toHex());
  const areMost = parts.length > 1 && 2 * singles.length > parts.length;
  return separators > 1 || separators === 1 && (endsWithLine || areMost);
}

/**
 * Returns a function that converts bytes from `encoding` to UTF-8. If `encoding` is UTF-8 already,
 * the bytes pass unchanged and unchecked.
 */
function recoderOf(name: string, encoding: string): (bytes?: Uint8Array) => Uint8Array {
  if (/^utf-?8$/i.test(encoding)) return (bytes = new Uint8Array(0)) => bytes;
  const refuse = (why: string): never => {
    throw new FsError(EINVAL, `${name}: ${why}: save it as UTF-8`);
  };
  const attempt = <T>(work: () => T, why: string): T => {
    try {
      return work();
    } catch {
      return refuse(why);
    }
  };
  // Without a byte-order mark, plain "UTF-16" means big-endian (RFC 2781).
  const label = /^utf-?16$/i.test(encoding) ? "utf-16be" : encoding;
  const decoder = attempt(() => new TextDecoder(label, { fatal: true }), `it is ${encoding}`);
  return (bytes) =>
    Buffer.from(
      attempt(() => decoder.decode(bytes, { stream: !!bytes }), `it is no sound ${encoding}`),
    );
}

async function* asUtf8(list: List, declared: string): AsyncIterable<Uint8Array> {
  let head: Uint8Array = new Uint8Array(0), recode: ReturnType<typeof recoderOf> | undefined;
  const begin = () => {
    const [mark = "", encoding = declared] =
      MARKS.find(([mark]) => head.subarray(0, 4).toHex().startsWith(mark)) ?? [];
    const first = (recode = recoderOf(list.name, encoding))(head.subarray(mark.length / 2));
    if (!isBareUtf16(first)) return first;
    throw new FsError(
      EINVAL,
      `${list.name}: it seems to be UTF-16 without a mark: save it as UTF-8`,
    );
  };
  for await (const chunk of list.chunks()) {
    if (recode) yield recode(chunk);
    else if ((head = Buffer.concat([head, chunk])).length >= HEAD_BYTES) yield begin();
  }
  if (!recode) yield begin();
  yield recode!();
}

/** Yields the lines that are not blank. `encoding` applies if the list has no byte-order mark. */
export async function* linesOf(list: List, encoding = "utf-8"): AsyncIterable<ListLine> {
  let rest: Uint8Array = new Uint8Array(0), end: string | undefined, nr = 0, lastNr = 0;
  const noList = (why: string) => new FsError(EINVAL, `${list.name}: it is no list: ${why}`);
  function* split(bytes: Uint8Array) {
    for (const whole of textOfBytes(bytes).split(end!)) {
      const isExact = end === "\0", text = isExact ? whole : whole.replace(/\r+$/, "");
      if (!isExact && text.includes("\0")) {
        throw new FsError(EINVAL, `${list.name}: it has both lines and zero bytes`);
      }
      nr++;
      if ((isExact ? text : text.trim()) !== "") yield { text, nr: lastNr = nr, isExact };
      // The zeros of a disk image would pass for the ends of lines.
      else if (nr - lastNr > HEAD_BYTES) {
        throw noList(`it has more than ${HEAD_BYTES} empty lines in a row`);
      }
    }
  }
  for await (const chunk of asUtf8(list, encoding)) {
    end ??= ["\0", "\n", "\r"].find((one) => chunk.includes(one.charCodeAt(0))) ?? "\n";
    const bytes = Buffer.concat([rest, chunk]), last = bytes.lastIndexOf(end);
    if (last >= 0) yield* split(bytes.subarray(0, last));
    rest = bytes.subarray(last + 1);
    if (rest.length > HEAD_BYTES) throw noList(`a line is longer than ${HEAD_BYTES >> 20} MiB`);
  }
  yield* split(rest);
}

/**
 * Returns the other paths that a line could mean, allowing for Windows' backslashes and quotes, and
 * for the Unicode forms of a Mac.
 */
export function otherSpellingsOf(path: string): string[] {
  if (!/[^!-~]|["\\]/.test(path)) return [];
  const bare = path.trim().replace(/^"(.+)"$/s, "$1");
  const all = [...new Set([path, bare, bare.replaceAll("\\", "/")])].flatMap((one) => {
    let respelt = 0;
    return one.split("/").reduce<string[]>((paths, name, i) => {
      const forms = new Set([name, name.normalize("NFC"), name.normalize("NFD")]);
      const names = forms.size > 1 && respelt++ < MOST_RESPELT ? [...forms] : [name];
      return paths.flatMap((before) => names.map((name) => i === 0 ? name : `${before}/${name}`));
    }, [""]).concat(one.normalize("NFC"), one.normalize("NFD"));
  });
  return [...new Set(all)].filter((other) => other !== path);
}

/**
 * Returns `path` if it exists. Otherwise returns the other spelling that exists, or `path` if none
 * does. Throws EINVAL, with `where` in the message, if that leaves a choice of several spellings.
 */
export async function spellingOf(
  path: string,
  where: string,
  exists: (path: string) => boolean | Promise<boolean>,
  others: readonly string[] = otherSpellingsOf(path),
): Promise<string> {
  const found: string[] = [];
  if (others.length === 0 || await exists(path)) return path;
  for (const other of others) if (await exists(other)) found.push(other);
  if (found.length <= 1) return found[0] ?? path;
  throw new FsError(EINVAL, `${where}: ${path} can mean ${found.length} different files`);
}
