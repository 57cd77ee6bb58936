/**
 * Lists uncompressed tar files as one import source. All headers are read into a table first,
 * because a later member replaces an earlier member of the same name, as it does when `tar` unpacks
 * them.
 *
 * Invariant: a hard link resolves only to an earlier member, never to another file with the same
 * name.
 */

import { EINVAL } from "../../../format/errno.ts";
import { S_IFDIR, S_IFMT, S_IFREG } from "../../../format/linux.ts";
import { textOfBytes } from "../../../format/text.ts";
import { FsError } from "../../../fs/io/errors.ts";
import { Bytes } from "../../base/bytes.ts";
import type { ArchiveEnv } from "../../base/env.ts";
import { DamageError, SpoolError } from "../../base/errors.ts";
import type {
  ListingItem,
  ListingSummary,
  SourceEntry,
  SourceListing,
  SourceLocation,
  SourceProblem,
} from "../../base/import_source.ts";
import { escaped, Tables, unescaped } from "../../base/tables.ts";
import { TAR_BLOCK } from "../pack/tar.ts";
import { asAllowed } from "./privileges.ts";
import { entryOf, type IdLookup, pathOf } from "./tar_entries.ts";
import { timeText } from "./filesystems.ts";
import { lacksEnd, requireEnd } from "./tar_end.ts";
import { isTar, readHeader, type ReadTar, type TarHeader } from "./tar_headers.ts";

/** An open tar file. Its path and identity are copied into the locations of its members. */
export interface TarFile extends SourceLocation {
  /** The file's name in messages. */
  readonly name: string;
  /** Whether its members may bring privileges (privileges.ts). */
  readonly isTrusted: boolean;
  /** Fills `into`, up to the end of the file; returns the bytes read. */
  read(into: Uint8Array, offset: number): Promise<number>;
}

/** Each read fetches at least this many bytes, because the next headers are often close by. */
const WINDOW_BYTES = 32 << 10;
const MAX_GLOBAL_CHARS = 64 << 10;
const MAX_DUMPDIR_BYTES = 16 << 20;

function readerOf(tar: TarFile): ReadTar {
  let from = 0, window = new Uint8Array(0);
  return async (offset, length) => {
    if (offset < from || offset + length > from + window.length) {
      const bytes = new Uint8Array(Math.max(length, WINDOW_BYTES));
      [from, window] = [offset, bytes.subarray(0, await tar.read(bytes, offset))];
      if (window.length === 0 && length === TAR_BLOCK) throw lacksEnd(tar.size);
      if (window.length < length) throw new DamageError(`it is cut off at byte ${tar.size}`);
    }
    return window.subarray(offset - from, offset - from + length);
  };
}

/** Messages for unsupported formats, keyed by each format's first bytes in hexadecimal. */
const OTHER_FORMATS = Object.entries({
  "504b0": "a zip file must be given by its name, and not compressed again",
  "377abcaf271c": "7z files are not supported: unpack it, and import that directory",
  "526172211a07": "RAR files are not supported: unpack it, and import that directory",
  "894c5a4f": "lzop is not supported: import the output of `lzop -dc` as -",
});

/**
 * Returns the error for a file that is not a tar file. If `head` begins a known format, the message
 * names that format. If not, the message is `otherwise`.
 */
export function noTarFile(name: string, head: Uint8Array, otherwise: string): FsError {
  const why = OTHER_FORMATS.find(([magic]) => head.toHex().startsWith(magic))?.[1];
  return new FsError(EINVAL, `${name}: ${why ?? otherwise}`);
}

export class IncrementalDumpError extends FsError {}

async function requireTar(tar: TarFile): Promise<void> {
  const block = new Uint8Array(TAR_BLOCK);
  if (isTar(block.subarray(0, await tar.read(block, 0)))) return;
  throw noTarFile(tar.name, block, "it is neither a directory nor a tar file");
}

/**
 * Returns whether this member shows that the tar file is an incremental dump of GNU tar, which
 * builds on an earlier dump. A dump lists the contents of each directory. In that list, `N` marks a
 * file of an earlier dump, and `R` and `T` mark a rename. A dump without these marks is accepted
 * only as the first tar file of the source.
 */
async function isIncremental(read: ReadTar, header: TarHeader, isFirst: boolean): Promise<boolean> {
  const { type, at, size, records } = header;
  if (type !== "D" && !records.has("GNU.dumpdir")) return false;
  const list = records.get("GNU.dumpdir") ??
    textOfBytes(await read(at, Math.min(size, MAX_DUMPDIR_BYTES)));
  return !isFirst || /(^|\0)[NRT]/.test(list);
}

/**
 * Yields the header of each member of a tar file or stream, with the offset at which the member
 * begins. `isFirst` is true if no other tar file of the source comes before this one.
 */
export async function* membersOf(
  { monitor, signal }: Pick<ArchiveEnv, "monitor" | "signal">,
  name: string,
  read: ReadTar,
  isFirst: boolean,
  hasWarned = false,
) {
  using phase = monitor.begin(`reading ${name}`, "member");
  let globals: TarHeader["records"] = new Map();
  for (
    let start = 0, header;
    (header = await readHeader(read, start, globals));
    start = header.next
  ) {
    signal.throwIfAborted();
    phase.count++;
    if (header.path.startsWith("/") && !hasWarned) {
      monitor.log(`warning: ${name}: absolute names lose their first slash, as in tar`);
      hasWarned = true;
    }
    if (await isIncremental(read, header, isFirst)) {
      const why = "it is an incremental dump, whose renames and deletions are not applied";
      throw new IncrementalDumpError(
        EINVAL,
        `${name}: ${why}: unpack the dumps with \`tar -G\`, and import that`,
      );
    }
    if (header.type === "g") globals = globalsOf(header, start);
    else if (header.type !== "V") yield { header, start };
  }
}

export interface Names extends Pick<SourceListing, "name" | "scope" | "key" | "address"> {
  readonly identity: string;
  /** Checks the source's files again, and returns the names of those that have changed. */
  changed(): Promise<ListingSummary["changed"]>;
}

export const traitsOfMember = (entry: SourceEntry | null): string =>
  entry?.location ? `${entry.location.size} ${timeText(entry.mtime)}` : "none";

/**
 * Returns the directories where a BagIt bag could begin: the root, and each top-level directory
 * that contains `bagit.txt`. `tables` must have a table `names` with a column `path`.
 */
export function bagTopsIn(tables: Tables): string[] {
  const sql = "SELECT path FROM names WHERE path GLOB '*/bagit.txt' AND path NOT GLOB '*/*/*'";
  const paths = tables.all<{ path: string }>(sql).map(({ path }) => unescaped(path));
  return ["", ...paths.map((path) => path.slice(0, path.indexOf("/")))];
}

export class NamedListing {
  readonly name;
  readonly scope;
  readonly key;
  readonly address;
  readonly identity;
  protected readonly changed;

  constructor(names: Names) {
    ({ name: this.name, scope: this.scope, key: this.key, address: this.address } = names);
    ({ identity: this.identity, changed: this.changed } = names);
  }
}

export class TarListing extends NamedListing implements SourceListing {
  readonly kind = "tar";
  readonly #tables: Tables;
  #files = 0;

  constructor(
    names: Names,
    private readonly env: Pick<ArchiveEnv, "spool" | "monitor" | "signal">,
    private readonly idOf: IdLookup,
  ) {
    super(names);
    this.#tables = new Tables(env.spool);
    this.#tables.define(`
      CREATE TABLE members(id INTEGER PRIMARY KEY, isDirectory, isLinked DEFAULT 0, entry);
      CREATE TABLE names(id INTEGER PRIMARY KEY, path TEXT UNIQUE, member, replaces);
      CREATE TABLE problems(id INTEGER PRIMARY KEY, problem)`);
  }

  /** Reads the headers of one more tar file. Throws if the file is not a tar file. */
  async add(tar: TarFile): Promise<void> {
    await requireTar(tar);
    const read = readerOf(tar);
    try {
      await this.#requireEnd(tar, read, await this.#addMembers(tar, read));
    } catch (e) {
      if (!(e instanceof DamageError)) throw e;
      this.#note({ where: tar.name, problem: `${e.message}: nothing behind that is imported` });
    }
  }

  /** Returns the offset at which the members end. */
  async #addMembers(tar: TarFile, read: ReadTar): Promise<number> {
    let last = 0;
    // Remember the offset of each read. The last read is that of the zero block after the members.
    const noting: ReadTar = (offset, length) => read(last = offset, length);
    for await (
      const { header, start } of membersOf(this.env, tar.name, noting, this.#files++ === 0)
    ) {
      if (header.next > tar.size) throw new DamageError(`it is cut off within ${header.path}`);
      this.#addOrNote(tar, header, start);
    }
    return last;
  }

  #requireEnd({ size }: TarFile, read: ReadTar, end: number): Promise<void> {
    async function* rest() {
      for (let at = end; at < size; at += WINDOW_BYTES) {
        yield await read(at, Math.min(WINDOW_BYTES, size - at));
      }
    }
    return requireEnd(new Bytes(rest()), end);
  }

  #note(problem: SourceProblem): void {
    this.#tables.run("INSERT INTO problems(problem) VALUES(?)", JSON.stringify(problem));
  }

  #addOrNote(tar: TarFile, header: TarHeader, start: number): void {
    try {
      const path = pathOf(header.path);
      const member = header.type === "1" ? this.#linked(header) : this.#member(tar, header, start);
      const earlier = this.#named(path);
      const replaces = earlier?.replaces ||
        earlier && earlier.member !== member && entryOfRow(earlier).location?.size;
      const sql = "REPLACE INTO names(path, member, replaces) VALUES(?, ?, ?)";
      this.#tables.run(sql, escaped(path), member, replaces ? 1 : 0);
    } catch (e) {
      if (!(e instanceof FsError) || e instanceof SpoolError) throw e;
      this.#note({ where: `${tar.name}: ${header.path}`, name: header.path, problem: e.message });
    }
  }

  #member(file: TarFile, header: TarHeader, start: number): number {
    const { path, identity, isInoMadeUp, head } = file;
    const entry = asAllowed(entryOf(header, this.idOf), file.isTrusted);
    const type = entry.mode & S_IFMT, { size, at } = header;
    const place = header.ranges === null ? { at } : { member: start };
    const location = type === S_IFREG
      ? { path, identity, isInoMadeUp, head, size, ...place }
      : null;
    const revision = location ? [identity, `${at}`] : undefined;
    const sql = "INSERT INTO members(isDirectory, entry) VALUES(?, ?)";
    return this.#tables.run(
      sql,
      +(type === S_IFDIR),
      JSON.stringify({ ...entry, location, revision }),
    );
  }

  #linked({ linkPath }: TarHeader): number {
    const found = this.#named(pathOf(linkPath));
    if (found === undefined || found.isDirectory) {
      throw new FsError(EINVAL, `it is a hard link to ${linkPath}, which is no earlier file`);
    }
    this.#tables.run("UPDATE members SET isLinked = 1 WHERE id = ?", found.member);
    return found.member;
  }

  #named(path: string): TarMemberRow | undefined {
    return this.#tables.one<TarMemberRow>(`${NAMED} AND path = ?`, escaped(path));
  }

  get tops(): string[] {
    return bagTopsIn(this.#tables);
  }

  find(path: string): Promise<SourceLocation | null> {
    const row = this.#named(path);
    return Promise.resolve(row === undefined ? null : entryOfRow(row).location);
  }

  traitsOf(_: SourceLocation, path: string): string {
    return traitsOfMember(entryOfRow(this.#named(path)!));
  }

  async end(): Promise<ListingSummary> {
    const [[files]] = this.#tables.lists(`SELECT count(*) FROM (${NAMED} AND NOT isDirectory)`);
    return { files: files as number, changed: await this.changed(), notChecked: [] };
  }

  async *entries(): AsyncIterable<ListingItem> {
    const tables = this.#tables;
    for (const row of tables.paged<{ problem: string }>("SELECT * FROM problems WHERE 1", "id")) {
      yield JSON.parse(row.problem);
    }
    // Sorting by path puts each directory before its subdirectories.
    tables.define(`CREATE TABLE directories AS ${NAMED} AND isDirectory ORDER BY path`);
    const directories =
      "SELECT rowid AS id, path, member, replaces, isLinked, entry FROM directories WHERE 1";
    for (const row of tables.paged<TarMemberRow>(directories, "rowid")) yield entryOfRow(row);
    for (const row of tables.paged<TarMemberRow>(`${NAMED} AND NOT isDirectory`, "names.id")) {
      yield entryOfRow(row);
    }
  }

  [Symbol.asyncDispose](): Promise<void> {
    return Promise.resolve(this.#tables[Symbol.dispose]());
  }
}

const NAMED = `SELECT names.id AS id, path, member, replaces, isDirectory, isLinked, entry
  FROM names CROSS JOIN members WHERE members.id = member`;

interface TarMemberRow {
  readonly path: string;
  readonly member: number;
  readonly replaces: number;
  readonly isDirectory: number;
  readonly isLinked: number;
  readonly entry: string;
}

const entryOfRow = ({ path, member, replaces, isLinked, entry }: TarMemberRow): SourceEntry => (
  {
    ...JSON.parse(entry),
    path: unescaped(path),
    inode: isLinked ? `${member}` : undefined,
    replacesMember: replaces === 1,
  }
);

/**
 * Returns the records of a global header that apply to later members. The total size of these
 * records is limited, because they are copied for each member. Records that affect a member's
 * layout are dropped, because `sparseMember` later parses a member's header again without the
 * global records, and must find the same layout.
 */
function globalsOf({ records }: TarHeader, at: number): TarHeader["records"] {
  const kept = [...records].filter(([key]) => !/^(comment$|size$|GNU\.)/.test(key));
  if (kept.flat().join().length <= MAX_GLOBAL_CHARS) return new Map(kept);
  throw new DamageError(`the global header at byte ${at} is too large`);
}
