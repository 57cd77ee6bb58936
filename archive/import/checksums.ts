/**
 * Lists of checksums: what `sha256sum`, `md5sum` and their kin print, and the manifests of BagIt bags
 * (RFC 8493). They are kept in a table, and each file gets its own when it is made.
 */

import { Buffer } from "node:buffer";
import { EINVAL } from "../../format/errno.ts";
import { textOfBytes } from "../../format/text.ts";
import { FsError } from "../../fs/io/errors.ts";
import { survivable } from "../base/errors.ts";
import type { SourceFile, SourceListing, SourceReader } from "../base/import_source.ts";
import { escaped, type Tables, unescaped } from "../base/tables.ts";
import { isWithin, join, nameOf, parentOf } from "../restore/paths.ts";
import type { Checksums } from "../state/origin.ts";

export interface ChecksumList {
  /** Its path, for messages. A manifest of BagIt is known by its name. */
  readonly name: string;
  readonly size: number;
  readonly file: Pick<SourceFile, "read">;
}

/** By the number of hexadecimal digits. */
const ALGORITHMS = new Map([
  [32, "md5"],
  [40, "sha1"],
  [56, "sha224"],
  [64, "sha256"],
  [96, "sha384"],
  [128, "sha512"],
]);
const MANIFEST = /^(tag)?manifest-\w+\.txt$/;
const READ_BYTES = 1 << 20;
const ESCAPES: Readonly<Record<string, string>> = { n: "\n", r: "\r", "\\": "\\" };

async function* linesOf({ name, size, file }: ChecksumList): AsyncIterable<string> {
  let rest: Uint8Array = new Uint8Array(0);
  for (let offset = 0; offset < size; offset += READ_BYTES) {
    const chunk = new Uint8Array(Math.min(READ_BYTES, size - offset));
    await file.read(chunk, offset);
    const bytes = Buffer.concat([rest, chunk]), end = bytes.lastIndexOf(0x0a) + 1;
    if (end > 0) yield* textOfBytes(bytes.subarray(0, end - 1)).split("\n");
    rest = bytes.subarray(end);
    if (rest.length > READ_BYTES) throw new FsError(EINVAL, `${name}: not a list of checksums`);
  }
  yield textOfBytes(rest);
}

type Line = { readonly path: string; readonly digits: string } | null;

/** `DIGITS  PATH`, or `SHA256 (PATH) = DIGITS`. A backslash in front means that the path has escapes. */
function parseSumLine(line: string): Line {
  const { groups } = /^\\?(?<digits>[\da-f]+)(?: [ *]?|\t)(?<path>.+)$/is.exec(line) ??
    /^\\?(?:MD5|SHA(?:2-)?\d+) ?\((?<path>.+)\) ?= (?<digits>[\da-f]+)$/is.exec(line) ?? {};
  if (groups === undefined) return null;
  const { path, digits } = groups;
  return {
    digits,
    path: line[0] === "\\" ? path.replace(/\\([nr\\])/g, (_, c) => ESCAPES[c]) : path,
  };
}

function parseManifestLine(line: string): Line {
  const [, digits, path] = /^([\da-f]+)[ \t]+\*?(.+)$/is.exec(line) ?? [];
  return digits ? { digits, path } : null;
}

export class ChecksumTable {
  #isEmpty = true;
  /** The directories of bags in which each file must have a checksum. */
  readonly #payloads = new Set<string>();
  readonly #manifestDirectories = new Set<string>();

  constructor(private readonly tables: Tables, private readonly listing: SourceListing) {
    tables.define(`CREATE TABLE checksums(
      id INTEGER PRIMARY KEY, path TEXT, algorithm, digits, isTaken DEFAULT 0, UNIQUE(path, algorithm))`);
  }

  get isEmpty(): boolean {
    return this.#isEmpty;
  }

  /** A list that the user has named. Its paths begin at the source's root, or where it lies in that. */
  add(list: ChecksumList): Promise<void> {
    const own = this.#withinSource(list.name);
    return this.#add(list, own === null ? "" : parentOf(own), own);
  }

  /** Adds the manifests of the source, if that is a bag. Returns their names. */
  async addBags(reader: SourceReader): Promise<string[]> {
    const { listing } = this, found: string[] = [];
    const names = [...ALGORITHMS.values()].flatMap((a) => [`manifest-${a}`, `tagmanifest-${a}`]);
    for (const top of listing.tops) {
      if (await listing.find(join(top, "bagit.txt")) === null) continue;
      this.#payloads.add(join(top, "data"));
      for (const path of names.map((name) => join(top, `${name}.txt`))) {
        const location = await listing.find(path);
        if (location === null) continue;
        await using file = await reader.open(location);
        await this.#add({ name: `${listing.name}/${path}`, size: location.size, file }, top, path);
        found.push(path);
      }
    }
    return found;
  }

  #withinSource(absolute: string): string | null {
    const root = this.listing.name.replace(/\/$/, "");
    return isWithin(absolute, root) ? absolute.slice(root.length + 1) : null;
  }

  /** BagIt 1.0 writes `%` as `%25`. Earlier versions do not, nor do most programs. */
  async #decoded(path: string): Promise<string> {
    const strict = path.replace(/%(0a|0d|25)/gi, decodeURIComponent);
    const lax = path.replace(/%(0a|0d)/gi, decodeURIComponent);
    const has = async (path: string) => {
      const found = await this.listing.find(path).catch(survivable);
      return found !== null && !(found instanceof FsError);
    };
    return strict !== lax && !await has(strict) && await has(lax) ? lax : strict;
  }

  /** `own` is the list's path in the source, if it lies there. */
  async #add(list: ChecksumList, dir: string, own: string | null): Promise<void> {
    const isManifest = MANIFEST.test(nameOf(list.name));
    let nr = 0, count = 0;
    for await (const whole of linesOf(list)) {
      const line = (nr++ === 0 ? whole.replace(/^\ufeff/, "") : whole).replace(/\r$/, "");
      if (line === "" || line.startsWith("#")) continue;
      const mistake = (why: string) => new FsError(EINVAL, `${list.name}:${nr}: ${why}`);
      const parsed = isManifest ? parseManifestLine(line) : parseSumLine(line);
      const algorithm = ALGORITHMS.get(parsed?.digits.length ?? 0);
      if (parsed === null || algorithm === undefined) {
        throw mistake("expected a checksum and a path, as sha256sum and md5sum print them");
      }
      const given = parsed.path.startsWith("/")
        ? this.#withinSource(parsed.path) ?? parsed.path
        : join(dir, parsed.path);
      const plain = given.split("/").filter((name) => name !== "" && name !== ".").join("/");
      const path = isManifest ? await this.#decoded(plain) : plain;
      // `find . -type f -exec sha256sum {} + >SUMS` lists SUMS as it was when half written.
      if (path !== own && !this.#insert(path, algorithm, parsed.digits.toLowerCase())) {
        throw mistake(`${parsed.path} was listed before with another checksum`);
      }
      count++;
    }
    // The manifest of a bag without files is empty.
    if (count === 0 && !isManifest) throw new FsError(EINVAL, `${list.name}: it has no checksum`);
    if (isManifest) this.#manifestDirectories.add(dir);
    this.#isEmpty = false;
  }

  /** Returns false if the path has another such checksum. */
  #insert(path: string, algorithm: string, digits: string): boolean {
    const sql = `INSERT INTO checksums(path, algorithm, digits) VALUES(?, ?, ?)
      ON CONFLICT DO UPDATE SET isTaken = 0 RETURNING digits`;
    return this.tables.one<Row>(sql, escaped(path), algorithm, digits)!.digits === digits;
  }

  /** The checksums of a path that the source has. */
  take(path: string): Checksums | undefined {
    if (this.#isEmpty) return undefined;
    const sql = "UPDATE checksums SET isTaken = 1 WHERE path = ? RETURNING algorithm, digits";
    const rows = this.tables.all<Row>(sql, escaped(path));
    const pairs = rows.map(({ algorithm, digits }) => [algorithm, digits]).sort();
    return rows.length === 0 ? undefined : Object.fromEntries(pairs);
  }

  /** Whether the path declares a bag whose manifests were neither found nor given. */
  declaresUncheckedBag(path: string): boolean {
    return nameOf(path) === "bagit.txt" && !this.#manifestDirectories.has(parentOf(path));
  }

  isPayload(path: string): boolean {
    const [first, second] = path.split("/", 2);
    return this.#payloads.has(first) || this.#payloads.has(`${first}/${second}`);
  }

  /** The listed paths that nobody has asked for. */
  *untaken(): Iterable<string> {
    const sql = `SELECT id, path FROM checksums AS own WHERE NOT isTaken
      AND id = (SELECT min(id) FROM checksums WHERE path = own.path)`;
    for (const { path } of this.tables.paged<Row>(sql, "id")) yield unescaped(path);
  }
}

type Row = Readonly<Record<"path" | "algorithm" | "digits", string>>;
