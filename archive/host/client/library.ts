/**
 * What programs get of the archive (docs/developers/library.md).
 *
 * Invariant: importing it loads nothing of the archive.
 */

import type { ArchiveClient, ArchiveOptions } from "./library_types.ts";

export type * from "./library_types.ts";

/** `path` is any path in the volume. */
export async function openArchive(
  path: string,
  { config = "/etc/scoutfs/archive.toml" }: ArchiveOptions = {},
): Promise<ArchiveClient> {
  return await (await import("./library_client.ts")).openClient(path, config);
}
