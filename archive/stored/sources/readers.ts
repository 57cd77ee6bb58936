/**
 * Creates the reader of an import source from the source's stored address. Every command that opens
 * the archive loads this file, so it must not import the listings of open.ts, which only `import`
 * uses.
 */

import type { ArchiveEnv } from "../../base/env.ts";
import type { BucketSourceAddress, OpenSource } from "../../base/import_source.ts";
import type { BucketReader } from "./bucket.ts";
import { DirectoryReader } from "./directory.ts";

/**
 * Returns the function that creates readers for sources. The readers of one bucket share a
 * connection, which is closed when `held` is disposed of.
 */
export function sourceOpener(
  env: Pick<ArchiveEnv, "clock" | "monitor">,
  held: Pick<DisposableStack, "use">,
): OpenSource {
  const buckets = new Map<string, Promise<BucketReader>>();
  // Load the S3 SDK only when it is needed, since loading it takes longer than many commands take
  // to run.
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
