/**
 * Reads the contents of imported files from a source directory, and from uncompressed tar files in
 * that directory.
 *
 * Invariants:
 * - No symbolic link is followed, either in the directory's own path or below it. The source's
 *   users may have replaced any name with a link since the import.
 * - A file's identity is checked before the first read and after each read. The identity includes
 *   the inode number and the ctime, which no user can set, if the filesystem has them.
 * - A hanging file server blocks no other work: each system call on the source goes through
 *   calls.ts.
 */

import { SM_SIZE } from "../../../format/constants.ts";
import { EACCES, EIO, ELOOP, ENOENT, ENOTDIR, ENXIO, strerror } from "../../../format/errno.ts";
import {
  O_DIRECTORY,
  O_NOATIME,
  O_NOFOLLOW,
  O_PATH,
  SEEK_DATA,
  SEEK_HOLE,
} from "../../../format/linux.ts";
import { FsError, nullFor } from "../../../fs/io/errors.ts";
import { Descriptor } from "../../../fs/live/descriptor.ts";
import { LiveFile } from "../../../fs/live/file.ts";
import type { Stat } from "../../../fs/live/stat.ts";
import type { Range } from "../../../fs/live/volume.ts";
import { O_NONBLOCK } from "../../../fs/sys/libc.ts";
import { DamageError, SourceAwayError } from "../../base/errors.ts";
import {
  type DirectoryAddress,
  isSameFile,
  mayBeSameDirectory,
  type SourceFile,
  type SourceLocation,
  type SourceReader,
} from "../../base/import_source.ts";
import { together } from "../../base/together.ts";
import { SOURCE_CALLS } from "./calls.ts";
import { addressOf, headOf, identityText } from "./filesystems.ts";
import { wholeBlocks } from "./holes.ts";
import { sparseMember } from "./tar_members.ts";

/** These errors concern a single file. Any other error may concern the whole filesystem. */
const OF_THE_FILE = [ENOENT, ENOTDIR, ELOOP, ENXIO, EACCES, EIO];
/**
 * The flags for opening a source file. `O_NONBLOCK` avoids waiting if a FIFO has replaced the file.
 */
export const TO_READ = O_NOFOLLOW | O_NOATIME | O_NONBLOCK;

export class DirectoryReader implements SourceReader {
  /** The open directories, by absolute path. The empty path stands for `/`. */
  readonly #directories = new Map<string, Promise<Descriptor>>();
  readonly #tarFiles = new Map<string, Promise<DirectoryFile>>();
  readonly #root: string;
  #mounted: Promise<void> | null = null;

  constructor(
    private readonly address: DirectoryAddress,
    private readonly calls = SOURCE_CALLS,
  ) {
    this.#root = address.directory.replace(/\/$/, "");
  }

  async open(location: SourceLocation): Promise<SourceFile> {
    await (this.#mounted ??= this.#requireMounted());
    const { path, identity, size, at, member } = location;
    if (at === undefined && member === undefined) return await this.#openFile(location);
    const key = `${identity} ${path}`;
    if (!this.#tarFiles.has(key)) this.#tarFiles.set(key, this.#openFile(location));
    const tar = await this.#tarFiles.get(key)!;
    if (at === undefined) return await sparseMember(tar, location);
    return {
      async *dataRanges() {
        yield { offset: 0, length: size };
      },
      read: (into, offset) => tar.read(into, at + offset),
      [Symbol.asyncDispose]: () => Promise.resolve(),
    };
  }

  async #openFile(location: SourceLocation): Promise<DirectoryFile> {
    const path = `${this.#root}/${location.path}`;
    await using stack = new AsyncDisposableStack();
    const opened = await this.#openAt(path, TO_READ).catch((e) => this.#failed(path, e));
    const file = stack.use(new DirectoryFile(new LiveFile(opened), location, this.#failed));
    await file.requireListed();
    stack.move();
    return file;
  }

  async #openAt(path: string, flags: number) {
    const slash = path.lastIndexOf("/"), name = path.slice(slash + 1);
    return await (await this.#directory(path.slice(0, slash))).openAt(name, flags, path);
  }

  #directory(path: string): Promise<Descriptor> {
    const open = async () => {
      const flags = O_PATH | O_DIRECTORY | O_NOFOLLOW;
      if (path !== "") return new Descriptor(await this.#openAt(path, flags));
      return new Descriptor(await this.calls.openToRead(this.address.directory));
    };
    if (!this.#directories.has(path)) this.#directories.set(path, open());
    return this.#directories.get(path)!;
  }

  async #requireMounted(): Promise<void> {
    const { directory } = this.address;
    let why = "it is not the directory that was imported";
    try {
      const now = await addressOf(directory, await this.#directory(this.#root));
      if (mayBeSameDirectory(this.address, now)) return;
    } catch (e) {
      if (!(e instanceof FsError) || e instanceof SourceAwayError) throw e;
      why = strerror(e.errno);
    }
    throw new SourceAwayError(`source ${directory}: ${why}: is it mounted?`);
  }

  /**
   * Converts an error of the source to a `SourceAwayError` or `DamageError`. The source's errno
   * must not reach the callers, who would assume that an ENOENT or ESTALE came from the volume.
   */
  readonly #failed = async (path: string, e: unknown): Promise<never> => {
    if (!(e instanceof FsError) || e instanceof SourceAwayError) throw e;
    // Check the mount again, because the whole source may have disappeared since it was opened.
    await using again = new DirectoryReader(this.address, this.calls);
    await again.#requireMounted();
    const absent = e.errno === ENOENT ? this.#absentMountOver(path) : undefined;
    if (absent !== undefined) {
      const advice = "mount it, or repeat the import if it is gone for good";
      throw new SourceAwayError(`source ${absent}: nothing is mounted there: ${advice}`, true);
    }
    const line = `its source ${path} cannot be read: ${strerror(e.errno)}`;
    if (!OF_THE_FILE.includes(e.errno)) throw new SourceAwayError(line);
    const advice = "put it back and repeat the import, or remove the file from the volume";
    throw new DamageError(e.errno === ENOENT ? `${line}: ${advice}` : line);
  };

  #absentMountOver(path: string): string | undefined {
    const { directory, mounts = [] } = this.address, present = this.calls.mountsBelow(directory);
    return mounts.find((mount) => path.startsWith(`${mount}/`) && !present.includes(mount));
  }

  async [Symbol.asyncDispose](): Promise<void> {
    const all = [...this.#directories.values(), ...this.#tarFiles.values()];
    await Promise.allSettled(all.map(async (one) => (await one)[Symbol.asyncDispose]()));
  }
}

class DirectoryFile implements SourceFile {
  constructor(
    private readonly file: LiveFile,
    private readonly location: SourceLocation,
    private readonly failed: (path: string, e: unknown) => Promise<never>,
  ) {}

  readonly #fail = (e: unknown): Promise<never> => this.failed(this.file.path, e);

  #changed(): DamageError {
    const advice = "repeat the import to get what it has now";
    return new DamageError(`its source ${this.file.path} has changed since the import: ${advice}`);
  }

  /**
   * Concurrent reads of a tar file's members share one `stat` call. The call starts only after all
   * these reads have finished, so it detects a change during any of them.
   */
  readonly #stat = together(async (asked: null[]) =>
    Array<Stat>(asked.length).fill(await this.file.stat())
  );

  /** Throws unless this is the file that the import has listed. */
  async requireListed(): Promise<void> {
    const { head } = this.location;
    await this.requireUnchanged();
    if (head !== undefined && head !== await headOf(this.file).catch(this.#fail)) {
      throw this.#changed();
    }
  }

  async requireUnchanged(): Promise<void> {
    const stat = await this.#stat(null).catch(this.#fail);
    // Also accept an identity whose inode number is rounded to a JavaScript number, which is how
    // older versions of scoutfs stored it for a tar file.
    const identities = [
      identityText(stat),
      identityText(stat, `${Number(BigInt.asIntN(64, stat.exactIno))}`),
    ];
    if (!identities.some((identity) => isSameFile(this.location, { identity }))) {
      throw this.#changed();
    }
  }

  async read(into: Uint8Array, offset: number): Promise<void> {
    // Read into a private buffer, because a call that has missed its deadline may still write to it
    // later.
    const { size, at, member } = this.location, { path } = this.file;
    // Ask for one byte beyond a plain file's end, since a gateway can show too small a size.
    const isLast = at === undefined && member === undefined && offset + into.length === size;
    const own = new Uint8Array(into.length + Number(isLast));
    const length = await this.file.read(own, offset).catch(this.#fail);
    await this.requireUnchanged();
    if (length < into.length) throw new DamageError(`its source ${path} ends too early`);
    if (length > into.length) {
      throw new DamageError(`its source ${path} has more than the ${size} bytes that it shows`);
    }
    into.set(own.subarray(0, into.length));
  }

  async *dataRanges(): AsyncIterable<Range> {
    const { size } = this.location;
    if (size <= SM_SIZE) return yield { offset: 0, length: size };
    yield* wholeBlocks(this.#seekData(), size);
  }

  async *#seekData(): AsyncIterable<Range> {
    const { file } = this, { size } = this.location;
    const seek = (from: number, whence: number) =>
      file.call("lseek", file.fd, from, whence).catch(nullFor(ENXIO)).catch(this.#fail);
    for (let from = 0; from < size;) {
      const offset = await seek(from, SEEK_DATA) ?? size;
      const end = offset >= size ? size : await seek(offset, SEEK_HOLE) ?? size;
      // Holes are part of the contents, so check the identity after finding a hole, as after
      // reading data.
      if (offset > from || end < size) await this.requireUnchanged();
      from = Math.max(end, offset + 1);
      if (offset < size) yield { offset, length: Math.min(from, size) - offset };
    }
  }

  async [Symbol.asyncDispose](): Promise<void> {
    await Promise.allSettled([this.file.close()]);
  }
}
