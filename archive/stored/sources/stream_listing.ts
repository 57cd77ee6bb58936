/**
 * Lists tar streams and zip files as one import source, yielding each member as it is read. A later
 * member replaces an earlier member of the same name, by the rules of a repeated import.
 *
 * Each tar or zip file is read twice. The first reading imports nothing: it counts the members,
 * verifies the checksum at the end, and records what `find` and `bagReader` will need. A pipe can
 * be read only once, so its members are imported during the first reading, and this information is
 * complete only after the pipe has ended.
 *
 * Invariant: a hard link resolves only to an earlier member, never to another file with the same
 * name.
 */

import { EINVAL } from "../../../format/errno.ts";
import { S_IFDIR, S_IFMT, S_IFREG } from "../../../format/linux.ts";
import { FsError } from "../../../fs/io/errors.ts";
import { Bytes } from "../../base/bytes.ts";
import type { ArchiveEnv, SpoolFile } from "../../base/env.ts";
import { rethrowIfFatal, SpoolError } from "../../base/errors.ts";
import type {
  ListingItem,
  ListingSummary,
  MemberData,
  SourceEntry,
  SourceFile,
  SourceListing,
  SourceLocation,
  SourceProblem,
  SourceReader,
} from "../../base/import_source.ts";
import { escaped, Tables } from "../../base/tables.ts";
import { clipped, lengthOf } from "../pack/sparse_map.ts";
import { wholeBlocks } from "./holes.ts";
import type { HardLink, PackedMember, PackedSource } from "./packed.ts";
import { pathOf } from "./tar_entries.ts";
import { bagTopsIn, NamedListing, type Names, traitsOfMember } from "./tar_listing.ts";

const READ_BYTES = 1 << 20;
/**
 * Matches the files that are needed to verify a BagIt bag. Their contents are saved in the spool.
 */
const OF_A_BAG = /^([^/]+\/)?(bagit|(tag)?manifest-\w+)\.txt$/;
const NOTHING_TO_CLOSE = { [Symbol.asyncDispose]: () => Promise.resolve() };

const dataOf = (
  { ranges, size, chunks }: Pick<PackedMember, "ranges" | "size" | "chunks">,
): MemberData => ({
  ranges,
  open() {
    const all = chunks(), bytes = new Bytes(all);
    return {
      dataRanges: () => wholeBlocks(ranges, size),
      async read(into, offset) {
        into.fill(0);
        for (const range of clipped(ranges, { offset, length: into.length })) {
          await bytes.pass(range.length, (part, at) => into.set(part, range.offset + at));
        }
      },
      [Symbol.asyncDispose]: async () => void await all.return(),
    };
  },
});

const GONE_BY: MemberData = {
  ranges: [],
  open() {
    throw new FsError(EINVAL, "it is a hard link to a member that was not imported");
  },
};

export class StreamListing extends NamedListing implements SourceListing {
  readonly kind = "stream";
  readonly #held = new AsyncDisposableStack();
  readonly #tables: Tables;
  readonly #all: PackedSource[] = [];
  #kept: SpoolFile | undefined;
  #keptBytes = 0;
  /** How many members, other than directories, the first reading has found. Unused for a pipe. */
  #files = 0;
  /** Set for a pipe: its single reading, which `add` starts and `entries` continues. */
  #begun: { first: IteratorResult<ListingItem>; rest: AsyncIterable<ListingItem> } | undefined;

  constructor(
    names: Names,
    private readonly env: Pick<ArchiveEnv, "spool">,
    readonly isPipe: boolean,
  ) {
    super(names);
    this.#tables = this.#held.use(new Tables(env.spool));
    // `names` holds the members that the first reading has found. `recurring` holds the paths that
    // a later member repeats or links to. `passed` holds the members with such paths that the
    // second reading has found so far.
    this.#tables.define(`CREATE TABLE names(path TEXT PRIMARY KEY, entry) WITHOUT ROWID;
      CREATE TABLE recurring(path TEXT PRIMARY KEY) WITHOUT ROWID;
      CREATE TABLE passed(path TEXT PRIMARY KEY, entry) WITHOUT ROWID`);
  }

  /**
   * Adds a tar stream or zip file, and runs its first reading. For a pipe, this only starts the
   * reading. Throws if `packed` cannot be unpacked at all.
   */
  async add(packed: PackedSource): Promise<void> {
    const nr = this.#all.push(packed) - 1;
    const reading = this.#read(nr, "names");
    if (this.isPipe) this.#begun = { first: await reading.next(), rest: this.#held.use(reading) };
    else for await (const one of reading) if ("inode" in one) this.#files++;
  }

  get tops(): string[] {
    return bagTopsIn(this.#tables);
  }

  find(path: string): Promise<SourceLocation | null> {
    return Promise.resolve(this.#named("names", path)?.location ?? null);
  }

  entryAhead(path: string): SourceEntry | null {
    return this.#named("names", path);
  }

  traitsOf(_: SourceLocation, path: string): string {
    return traitsOfMember(this.#named("names", path));
  }

  readonly bagReader: SourceReader = {
    ...NOTHING_TO_CLOSE,
    open: ({ path, at, size }): Promise<SourceFile> =>
      at === undefined
        ? Promise.reject(new FsError(EINVAL, `${this.name}: ${path} cannot be read`))
        : Promise.resolve(this.#keptData(at, size).open()),
  };

  async *entries(): AsyncIterable<ListingItem> {
    if (this.#begun === undefined) {
      for (const nr of this.#all.keys()) yield* this.#read(nr, "passed");
    } else if (!this.#begun.first.done) {
      yield this.#begun.first.value;
      yield* this.#begun.rest;
    }
  }

  async end(): Promise<ListingSummary> {
    const notChecked = this.#all.flatMap((packed) => [...packed.notChecked]);
    return { files: this.isPipe ? null : this.#files, changed: await this.changed(), notChecked };
  }

  async *#read(nr: number, table: "names" | "passed"): AsyncGenerator<SourceEntry | SourceProblem> {
    const packed = this.#all[nr];
    for await (const one of packed.members()) {
      const listed = "fields" in one
        ? await this.#entryOf(nr, one, table === "names")
        : "linkTo" in one
        ? this.#linked(packed, one, table)
        : one;
      if ("problem" in listed || table === "passed" && !this.#recurs(listed.path)) {
        yield listed;
        continue;
      }
      const { path, inode } = listed, earlier = this.#named(table, path);
      if (earlier !== null) this.#noteRecurring(path);
      const contents = "fields" in one ? one.contents : undefined;
      const areOfZip = contents !== undefined && earlier?.contents !== undefined;
      // Unlike tar, zip never appends a newer version of a file. Two zip members with one name are
      // therefore different files. A zip file that was downloaded from a cloud drive can contain
      // such members.
      if (areOfZip && earlier.contents !== contents) {
        const problem = "two different members have this name, and only the later one is kept";
        yield { where: `${packed.name}: ${path}`, name: path, problem };
      }
      const text = JSON.stringify({ ...listed, data: undefined, contents });
      this.#tables.run(`REPLACE INTO ${table} VALUES(?, ?)`, escaped(path), text);
      yield earlier === null && table === "names" ? listed : {
        ...listed,
        replacesMember: !areOfZip && !!earlier?.location?.size && earlier.inode !== inode,
        isSuperseded: table === "passed" && this.#named("names", path)?.inode !== inode,
      };
    }
  }

  async #entryOf(nr: number, member: PackedMember, keepsBags: boolean): Promise<SourceEntry> {
    const { identity, isDoubtful } = this.#all[nr],
      { fields, size, fields: { path, mode } } = member;
    if ((mode & S_IFMT) === S_IFDIR) return { ...fields, location: null };
    // Give the members of a doubtful stream (tar_stream.ts) a revision of their own. If a later
    // import reads the stream without a problem, the revision then differs, and that import
    // replaces the doubtful files.
    const revision = ["", `${identity} ${member.at}${isDoubtful ? " doubtful" : ""}`] as const;
    const entry = { ...fields, inode: `${nr} ${member.at}`, revision, isDoubtful };
    if ((mode & S_IFMT) !== S_IFREG) return { ...entry, location: null };
    const location = { path, identity, size }, at = this.#keptBytes;
    return keepsBags && OF_A_BAG.test(path) && await this.#keep(member)
      ? { ...entry, location: { ...location, at }, data: this.#keptData(at, size) }
      : { ...entry, location, data: dataOf(member) };
  }

  /**
   * Saves a member's data in the spool, and returns whether that succeeded. If the member cannot be
   * read, importing it will report the reason.
   */
  async #keep({ ranges, size, chunks }: PackedMember): Promise<boolean> {
    if (lengthOf(ranges) < size) return false;
    this.#kept ??= this.#held.use(this.env.spool.create());
    try {
      for await (const chunk of chunks()) {
        await this.#kept.write(chunk, this.#keptBytes);
        this.#keptBytes += chunk.length;
      }
      return true;
    } catch (e) {
      if (rethrowIfFatal(e) instanceof SpoolError) throw e;
      return false;
    }
  }

  #keptData(at: number, size: number): MemberData {
    const kept = this.#kept!;
    async function* chunks() {
      for (let done = 0; done < size; done += READ_BYTES) {
        const chunk = new Uint8Array(Math.min(READ_BYTES, size - done));
        await kept.read(chunk, at + done);
        yield chunk;
      }
    }
    return dataOf({ ranges: [{ offset: 0, length: size }], size, chunks });
  }

  #linked(
    packed: PackedSource,
    { name, linkTo }: HardLink,
    table: string,
  ): SourceEntry | SourceProblem {
    try {
      const path = pathOf(name), entry = this.#named(table, pathOf(linkTo));
      if (entry?.inode !== undefined) {
        this.#noteRecurring(entry.path);
        return { ...entry, path, ...entry.location && { data: GONE_BY } };
      }
      throw new FsError(EINVAL, `it is a hard link to ${linkTo}, which is no earlier file`);
    } catch (e) {
      if (!(e instanceof FsError) || e instanceof SpoolError) throw e;
      return { where: `${packed.name}: ${name}`, name, problem: e.message };
    }
  }

  #noteRecurring(path: string): void {
    this.#tables.run("INSERT OR IGNORE INTO recurring VALUES(?)", escaped(path));
  }

  #recurs(path: string): boolean {
    return this.#tables.lists("SELECT 1 FROM recurring WHERE path = ?", escaped(path)).length > 0;
  }

  #named(table: string, path: string): SourceEntry & Pick<PackedMember, "contents"> | null {
    const sql = `SELECT entry FROM ${table} WHERE path = ?`;
    return JSON.parse(this.#tables.one<{ entry: string }>(sql, escaped(path))?.entry ?? "null");
  }

  [Symbol.asyncDispose](): Promise<void> {
    return this.#held.disposeAsync();
  }
}
