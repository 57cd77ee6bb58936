/** Sources from their addresses, and from the paths that a user has typed. */

import { dirname, relative } from "node:path";
import { EINVAL } from "../../format/errno.ts";
import { O_DIRECTORY, O_PATH, S_IFDIR, S_IFMT, S_IFREG } from "../../format/linux.ts";
import { FsError } from "../../fs/io/errors.ts";
import { openFile } from "../../fs/live/file.ts";
import type { Stat } from "../../fs/live/stat.ts";
import { realPath } from "../../fs/sys/paths.ts";
import type { ArchiveEnv } from "../base/env.ts";
import type { BucketSourceAddress, OpenSource, SourceListing } from "../base/import_source.ts";
import type { BucketReader } from "./bucket.ts";
import { addressOf, DirectoryReader, identityOf, TO_READ } from "./directory.ts";
import { DirectoryListing } from "./directory_listing.ts";
import type { IdLookup } from "./tar_entries.ts";
import { TarListing } from "./tar_listing.ts";

/** Connections to buckets are kept, and end with `held`. */
export function sourceOpener(
  env: Pick<ArchiveEnv, "clock" | "monitor">,
  held: Pick<DisposableStack, "use">,
): OpenSource {
  const buckets = new Map<string, Promise<BucketReader>>();
  // The SDK takes longer to load than many commands take to run.
  const load = async (address: BucketSourceAddress) =>
    held.use(new (await import("./bucket.ts")).BucketReader(address, env));
  return (address) => {
    if ("directory" in address) return new DirectoryReader(address);
    const key = JSON.stringify(address);
    return {
      async open(location) {
        if (!buckets.has(key)) buckets.set(key, load(address));
        return (await buckets.get(key)!).open(location);
      },
      [Symbol.asyncDispose]: () => Promise.resolve(),
    };
  };
}

export interface LocalOptions {
  /** Of the mount that the files go to. */
  readonly volumeDevice: number;
  readonly idOf: IdLookup;
}

type ListingEnv = Pick<ArchiveEnv, "spool" | "monitor" | "signal">;

async function statOf(path: string): Promise<Stat> {
  await using file = await openFile(path, { flags: O_PATH, blocking: true });
  return await file.stat();
}

/** One directory, or tar files in the order in which they would be unpacked. */
export async function listLocal(
  env: ListingEnv,
  given: readonly string[],
  { volumeDevice, idOf }: LocalOptions,
): Promise<SourceListing> {
  for (const path of given) {
    const stat = await statOf(path), { device, mode } = stat, type = mode & S_IFMT;
    const refusal = (why: string) => new FsError(EINVAL, `${path}: ${why}`);
    if (device === volumeDevice) throw refusal("a source must lie outside the volume");
    if (type === S_IFREG) continue;
    if (type !== S_IFDIR) throw refusal("it is neither a directory nor a tar file");
    if (given.length > 1) throw refusal("give one directory, or only tar files");
    const directory = realPath(path);
    const root = await openFile(directory, { flags: O_PATH | O_DIRECTORY, blocking: true });
    return new DirectoryListing(root, addressOf(directory, stat), volumeDevice);
  }
  return await listTarFiles(env, given.map((path) => realPath(path)), idOf);
}

async function listTarFiles(env: ListingEnv, paths: readonly string[], idOf: IdLookup) {
  let directory = dirname(paths[0]);
  while (directory !== "/" && !paths.every((path) => path.startsWith(`${directory}/`))) {
    directory = dirname(directory);
  }
  const others = paths.length - 1, address = addressOf(directory, await statOf(directory));
  const name = others === 0 ? paths[0] : `${paths[0]} and ${others} more`;
  const scope = others === 0 ? paths[0] : directory, key = paths.join("\0");
  await using stack = new AsyncDisposableStack();
  const listing = stack.use(new TarListing({ name, scope, key, address }, env, idOf));
  for (const name of paths) {
    await using file = await openFile(name, { flags: TO_READ, blocking: true });
    const stat = await file.stat(), read = file.read.bind(file), path = relative(directory, name);
    await listing.add({ name, path, identity: identityOf(stat), size: stat.size, read });
  }
  stack.move();
  return listing;
}
