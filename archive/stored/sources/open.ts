/**
 * The entry points for listing import sources. `listLocal` and `listPipe` create a listing from the
 * paths or the standard input that a user gives to `import`. readers.ts opens a source for reading.
 */

import { dirname, relative, resolve } from "node:path";
import { EINVAL } from "../../../format/errno.ts";
import { O_DIRECTORY, O_PATH, S_IFDIR, S_IFMT, S_IFREG } from "../../../format/linux.ts";
import { FsError } from "../../../fs/io/errors.ts";
import { LiveFile } from "../../../fs/live/file.ts";
import type { Stat } from "../../../fs/live/stat.ts";
import type { ArchiveEnv } from "../../base/env.ts";
import { rethrowIfFatal, SourceAwayError } from "../../base/errors.ts";
import { type FileIdentity, type SourceListing, withoutIno } from "../../base/import_source.ts";
import { TAR_BLOCK } from "../pack/tar.ts";
import { TO_READ } from "./directory.ts";
import { SOURCE_CALLS, type SourceCalls } from "./calls.ts";
import { DirectoryListing } from "./directory_listing.ts";
import { compressionOf } from "./compression.ts";
import { addressOf, fileIdentityOf, filesystemOf, headOf } from "./filesystems.ts";
import type { PackedSource, StreamOptions } from "./packed.ts";
import { isRootsAlone } from "./privileges.ts";
import { StreamListing } from "./stream_listing.ts";
import { isTar } from "./tar_headers.ts";
import { type Names, TarListing } from "./tar_listing.ts";
import { type Stream, TarStream } from "./tar_stream.ts";

/** An import's record must fit into one attribute, so it names only so many mount points. */
const MOST_MOUNTS = 64;

export interface LocalOptions extends StreamOptions {
  /** The device number of the mount that receives the import. */
  readonly volumeDevice: number;
  readonly calls?: SourceCalls;
}

const READ_BYTES = 256 << 10;

type ListingEnv = Pick<ArchiveEnv, "spool" | "monitor" | "signal">;

const open = async (path: string, flags: number, calls = SOURCE_CALLS): Promise<LiveFile> =>
  new LiveFile(await calls.openToList(path, flags));

/** The flags for opening a directory. O_DIRECTORY makes the kernel mount an idle automount. */
const TO_ENTER = O_PATH | O_DIRECTORY;

const identityOf = async (file: LiveFile, stat: Stat): Promise<FileIdentity> =>
  await fileIdentityOf(stat, await filesystemOf(file), () => headOf(file));

/**
 * Returns why the silent filesystems below `path` cannot be read, by their paths relative to it.
 * Throws if `path` itself is on a silent filesystem.
 */
async function silentPartsOf(path: string, calls: SourceCalls): Promise<Map<string, string>> {
  const silent = await calls.silentAt(path);
  if (silent.has(path)) throw new SourceAwayError(`source ${path}: ${silent.get(path)}`);
  return new Map(silent.entries().map(([at, why]) => [relative(path, at), why]));
}

/**
 * Lists `given`: either one directory, or tar and zip files in the order in which they would be
 * unpacked.
 */
export async function listLocal(
  env: ListingEnv,
  given: readonly string[],
  options: LocalOptions,
): Promise<SourceListing> {
  const { volumeDevice, calls = SOURCE_CALLS } = options;
  const files: string[] = [];
  for (const path of given) {
    await silentPartsOf(resolve(path), calls);
    await using followed = await open(path, O_PATH, calls);
    const real = await followed.realPath();
    await using inode = await open(real, O_PATH, calls);
    const { device, mode } = await inode.stat(), type = mode & S_IFMT;
    const refusal = (why: string) => new FsError(EINVAL, `${path}: ${why}`);
    if (device === volumeDevice) throw refusal("a source must lie outside the volume");
    if (type === S_IFREG) {
      files.push(real);
      continue;
    }
    if (type !== S_IFDIR) throw refusal("it is neither a directory nor a tar file");
    if (given.length > 1) throw refusal("give one directory, or only tar files");
    const silent = await silentPartsOf(real, calls);
    await using stack = new AsyncDisposableStack();
    const root = stack.use(await open(real, TO_ENTER, calls)),
      address = await addressOf(real, root);
    const mounts = calls.mountsBelow(real).slice(0, MOST_MOUNTS);
    stack.move();
    return new DirectoryListing(
      root,
      mounts.length > 0 ? { ...address, mounts } : address,
      volumeDevice,
      silent,
    );
  }
  return await listTarFiles(env, files, options);
}

async function listTarFiles(env: ListingEnv, paths: readonly string[], options: StreamOptions) {
  let directory = dirname(paths[0]);
  while (directory !== "/" && !paths.every((path) => path.startsWith(`${directory}/`))) {
    directory = dirname(directory);
  }
  await using dir = await open(directory, TO_ENTER);
  const others = paths.length - 1, address = await addressOf(directory, dir);
  const name = others === 0 ? paths[0] : `${paths[0]} and ${others} more`;
  const scope = others === 0 ? paths[0] : directory, key = paths.join("\0");
  const files = await Array.fromAsync(paths, lookAt);
  const identity = files.map(({ identity }) => identity).join();
  const names = { name, scope, key, address, identity, changed: () => changedAmong(files) };
  if (files.some(({ format }) => format !== "plain")) {
    return await listPacked(env, names, files, options);
  }
  await using stack = new AsyncDisposableStack();
  const listing = stack.use(new TarListing(names, env, options.idOf));
  for (const name of paths) {
    await using file = await open(name, TO_READ);
    const stat = await file.stat(), read = file.read.bind(file), path = relative(directory, name);
    const { size } = stat, isTrusted = isRootsAlone(stat);
    await listing.add({ name, path, ...await identityOf(file, stat), size, isTrusted, read });
  }
  stack.move();
  return listing;
}

interface GivenFile extends Pick<PackedSource, "name" | "identity"> {
  readonly size: number;
  readonly isTrusted: boolean;
  readonly format: "plain" | "compressed" | "zip";
}

async function lookAt(name: string): Promise<GivenFile> {
  await using file = await open(name, TO_READ);
  const stat = await file.stat(), block = new Uint8Array(TAR_BLOCK);
  const format = await formatOf(name, block.subarray(0, await file.read(block, 0)));
  const { identity, isInoMadeUp, head = "" } = await identityOf(file, stat);
  const lasting = isInoMadeUp ? `${withoutIno(identity)} ${head}` : identity;
  return { name, identity: lasting, size: stat.size, isTrusted: isRootsAlone(stat), format };
}

async function formatOf(path: string, head: Uint8Array): Promise<GivenFile["format"]> {
  if (isTar(head)) return "plain";
  if (compressionOf(head)) return "compressed";
  const isZip = head.toHex().startsWith("504b0") ||
    await (await import("./zip.ts")).isZipFile(path);
  return isZip ? "zip" : "plain";
}

async function changedAmong(files: readonly GivenFile[]): Promise<string[]> {
  const changed: string[] = [];
  for (const { name, identity } of files) {
    const now = await lookAt(name).catch(rethrowIfFatal);
    if (now instanceof FsError || now.identity !== identity) changed.push(name);
  }
  return changed;
}

async function* chunksOf({ name, isTrusted }: GivenFile): AsyncIterable<Uint8Array> {
  await using file = await open(name, TO_READ);
  if (isTrusted && !isRootsAlone(await file.stat())) {
    throw new FsError(EINVAL, "it has changed hands during the import");
  }
  for (let at = 0;;) {
    const chunk = new Uint8Array(READ_BYTES), length = await file.read(chunk, at);
    if (length === 0) return;
    yield chunk.subarray(0, length);
    at += length;
  }
}

async function listPacked(
  env: ListingEnv,
  names: Names,
  files: readonly GivenFile[],
  options: StreamOptions,
): Promise<SourceListing> {
  await using stack = new AsyncDisposableStack();
  const listing = stack.use(new StreamListing(names, env, false));
  for (const file of files) {
    const { name, identity, format } = file, isFirst = file === files[0];
    await listing.add(
      format === "zip"
        ? new (await import("./zip.ts")).ZipFile(name, identity, env, options)
        : new TarStream({ ...file, isFirst, chunks: () => chunksOf(file) }, env, options),
    );
  }
  stack.move();
  return listing;
}

/**
 * Lists a tar stream from standard input. All streams that are imported into the same directory
 * `to` count as one source, so a later stream replaces the files of an earlier stream.
 */
export async function listPipe(
  env: ListingEnv,
  chunks: Stream["chunks"],
  to: string,
  options: StreamOptions,
): Promise<SourceListing> {
  const name = "standard input", identity = crypto.randomUUID();
  const names = {
    name: `${name} into ${to || "."}`,
    scope: "-",
    key: `-\0${to}`,
    address: { directory: "/", ino: 0 },
    identity,
    changed: () => Promise.resolve([]),
  };
  await using stack = new AsyncDisposableStack();
  const listing = stack.use(new StreamListing(names, env, true));
  // A pipe has no owner to go by, and root has chosen the program that writes to it.
  await listing.add(
    new TarStream(
      { name, identity, size: null, isFirst: true, isTrusted: true, chunks },
      env,
      options,
    ),
  );
  stack.move();
  return listing;
}
