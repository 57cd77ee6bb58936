/** What ordinary system calls see of a directory tree, as plain data that can be compared and stored. */

import { createHash } from "node:crypto";
import { bounded } from "./installation.ts";

export interface Entry {
  readonly type: "file" | "directory" | "symlink" | "special";
  /** Permission bits in octal, then uid and gid. */
  readonly access: string;
  /** Of a symbolic link. */
  readonly target?: string;
  /** The others are a file's. */
  readonly size?: number;
  /** Milliseconds. */
  readonly mtime?: number;
  /** The first of its paths in the listing, which hard links have in common. */
  readonly inode?: string;
  readonly sha256?: string;
}

/** By path from the root, which is not listed itself. */
export type Listing = Record<string, Entry>;

const sha256Of = (bytes: Uint8Array): string => createHash("sha256").update(bytes).digest("hex");

async function pathsBelow(root: string, prefix: string, skip: readonly string[]) {
  const paths: string[] = [];
  for await (const { name, isDirectory } of Deno.readDir(`${root}/${prefix}`)) {
    const path = prefix + name;
    if (skip.includes(path)) continue;
    paths.push(path, ...isDirectory ? await pathsBelow(root, `${path}/`, skip) : []);
  }
  return paths;
}

/** Reads no contents, so offline files stay offline. */
async function listNames(root: string, skip: readonly string[]): Promise<Listing> {
  const listing: Listing = {}, firstPaths = new Map<number | null, string>();
  for (const path of (await pathsBelow(root, "", skip)).sort()) {
    const info = await Deno.lstat(`${root}/${path}`), { size, ino } = info;
    const access = `${(info.mode! & 0o7777).toString(8)} ${info.uid}:${info.gid}`;
    if (!firstPaths.has(ino)) firstPaths.set(ino, path);
    listing[path] = info.isFile
      ? { type: "file", access, size, mtime: info.mtime!.getTime(), inode: firstPaths.get(ino)! }
      : info.isSymlink
      ? { type: "symlink", access, target: await Deno.readLink(`${root}/${path}`) }
      : { type: info.isDirectory ? "directory" : "special", access };
  }
  return listing;
}

/** Leaves out the paths of `skip`, and what is below them. */
export async function listTree(
  root: string,
  { skip = [] as readonly string[], readsContents = true } = {},
): Promise<Listing> {
  const listing = await bounded(`listing ${root}`, listNames(root, skip));
  const files = Object.keys(listing).filter((path) => listing[path].type === "file");
  // All at once, so that the agent stages them together.
  await Promise.all((readsContents ? files : []).map(async (path) => {
    const bytes = await bounded(`reading ${root}/${path}`, Deno.readFile(`${root}/${path}`));
    listing[path] = { ...listing[path], sha256: sha256Of(bytes) };
  }));
  return listing;
}
