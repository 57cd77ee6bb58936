/**
 * Lists tar streams as one source, each member as it comes by. A later member replaces an earlier one of
 * its name by the rules of a repeated import.
 *
 * Invariant: a hard link leads only to an earlier member, never to anything else that has its name.
 */

import { EINVAL } from "../../../format/errno.ts";
import { S_IFDIR, S_IFMT, S_IFREG } from "../../../format/linux.ts";
import { FsError } from "../../../fs/io/errors.ts";
import type { Bytes } from "../../base/bytes.ts";
import type { ArchiveEnv } from "../../base/env.ts";
import { DamageError, SpoolError } from "../../base/errors.ts";
import type { Listed, SourceEntry, SourceListing } from "../../base/import_source.ts";
import { escaped, Tables } from "../../base/tables.ts";
import { lengthOf } from "../pack/sparse_map.ts";
import { type OpenStream, openStream, type Stream, UnpackError } from "./streams.ts";
import { entryOf, type IdLookup, pathOf } from "./tar_entries.ts";
import type { TarHeader } from "./tar_headers.ts";
import { membersOf, Named, type Names } from "./tar_listing.ts";

/** Unless the user gives a limit, a source may unpack to so many times its size, and so much more. */
const MOST_RATIO = 1000, MOST_BESIDE = 2 ** 30;
const WRITE_BYTES = 1 << 20;

export interface StreamOptions {
  readonly idOf: IdLookup;
  readonly maxUnpacked?: number | undefined;
}

/** Reads forward only. Its first failure is that of every later read. */
class TarStream {
  #failure: unknown;

  constructor(private readonly bytes: Bytes) {}

  readonly read = async (offset: number, length: number): Promise<Uint8Array> => {
    const { bytes } = this;
    if (this.#failure) throw this.#failure;
    if (offset < bytes.position) throw new FsError(EINVAL, "its data has gone by");
    try {
      await bytes.pass(offset - bytes.position, () => {});
      return (await bytes.take(length)).slice();
    } catch (e) {
      throw this.#failure = e;
    }
  };

  /** What tar would pass over in silence must not be lost, and a checksum comes at the very end. */
  async requireEnd(): Promise<void> {
    const { bytes } = this, end = bytes.position;
    while (!await bytes.isAtEnd()) {
      if (bytes.upTo(Infinity).every((byte) => byte === 0)) continue;
      throw new DamageError(`its members end before byte ${end}, but other data follows`);
    }
  }

  dataOf({ at, size, ranges: given }: TarHeader): NonNullable<SourceEntry["data"]> {
    const ranges = given ?? [{ offset: 0, length: size }], { read } = this;
    return {
      bytes: lengthOf(ranges),
      async *read() {
        let from = at;
        for (const { offset, length } of ranges) {
          for (let done = 0; done < length; done += WRITE_BYTES) {
            yield [offset + done, await read(from + done, Math.min(WRITE_BYTES, length - done))];
          }
          from += length;
        }
      },
    };
  }
}

export class StreamListing extends Named implements SourceListing {
  readonly tops = [];
  readonly kind = "stream";
  readonly #tables: Tables;
  readonly #opened = new AsyncDisposableStack();
  readonly #streams: (OpenStream & Stream)[] = [];
  #members = 0;

  constructor(
    names: Names,
    private readonly env: Pick<ArchiveEnv, "spool" | "monitor" | "signal">,
    private readonly options: StreamOptions,
  ) {
    super(names);
    this.#tables = this.#opened.use(new Tables(env.spool));
    this.#tables.define("CREATE TABLE names(path TEXT PRIMARY KEY, entry) WITHOUT ROWID");
  }

  /** Throws unless it can be unpacked. */
  async add(stream: Stream): Promise<void> {
    this.#streams.push({ ...stream, ...this.#opened.use(await openStream(stream)) });
  }

  find(): Promise<null> {
    return Promise.resolve(null);
  }

  traitsOf(): string {
    return "";
  }

  async *entries(): AsyncIterable<Listed> {
    for (const [nr, stream] of this.#streams.entries()) {
      const tar = new TarStream(stream.tar), { name } = stream;
      try {
        for await (const { header } of membersOf(this.env, name, tar.read, nr === 0)) {
          this.#requireWithinLimit(stream, header);
          yield this.#listed(stream, tar, header);
        }
        await tar.requireEnd();
      } catch (e) {
        if (!(e instanceof FsError) || e instanceof SpoolError) throw e;
        const rest = e instanceof UnpackError
          ? "what was imported from it may be damaged or incomplete"
          : "nothing behind that is imported";
        yield { where: name, problem: `${e.message.replace(`${name}: `, "")}: ${rest}` };
      }
    }
  }

  #requireWithinLimit(stream: OpenStream, { next, path }: TarHeader): void {
    const most = this.options.maxUnpacked ?? MOST_RATIO * stream.packedBytes() + MOST_BESIDE;
    if (next <= most) return;
    throw new DamageError(
      `with ${path} it unpacks to more than ${most} bytes (see --max-unpacked)`,
    );
  }

  #listed({ name, identity }: Stream, tar: TarStream, header: TarHeader): Listed {
    try {
      const path = pathOf(header.path);
      const entry = header.type === "1" ? this.#linked(header) : this.#member(header, identity);
      this.#tables.run("REPLACE INTO names VALUES(?, ?)", escaped(path), JSON.stringify(entry));
      if (entry.location === null) return { ...entry, path };
      // Of a link whose earlier member was not imported, the data has gone by.
      const data = tar.dataOf(header.type === "1" ? { ...header, at: 0, size: 1 } : header);
      return { ...entry, path, data };
    } catch (e) {
      if (!(e instanceof FsError) || e instanceof SpoolError) throw e;
      return { where: `${name}: ${header.path}`, problem: e.message };
    }
  }

  #member(header: TarHeader, identity: string): SourceEntry {
    const entry = entryOf(header, this.options.idOf), type = entry.mode & S_IFMT;
    if (type === S_IFDIR) return { ...entry, location: null };
    const location = type === S_IFREG ? { path: entry.path, identity, size: header.size } : null;
    return {
      ...entry,
      location,
      inode: `${this.#members++}`,
      revision: ["", `${identity} ${header.at}`],
    };
  }

  #linked({ linkPath }: TarHeader): SourceEntry {
    const sql = "SELECT entry FROM names WHERE path = ?";
    const found = this.#tables.one<{ entry: string }>(sql, escaped(pathOf(linkPath)));
    const entry: SourceEntry | null = JSON.parse(found?.entry ?? "null");
    if (entry?.inode !== undefined) return entry;
    throw new FsError(EINVAL, `it is a hard link to ${linkPath}, which is no earlier file`);
  }

  [Symbol.asyncDispose](): Promise<void> {
    return this.#opened.disposeAsync();
  }
}
