/**
 * The sources of a stored archive's imports: a directory, a tar file and a bucket.
 *
 * An import knows a file by its path, inode number and ctime. So the files are kept in the image of a
 * filesystem, which is mounted at the same path each time, and the bucket has a fixed address.
 */

import { FaultyS3, refusal } from "../../helpers/faulty_s3.ts";
import { system } from "../../helpers/installation.ts";

export const SOURCES = "/media";
const BUCKET = { hostname: "127.0.93.1", port: 9393 };
/** Test files run side by side, and take turns at that address. */
const BUCKET_LOCK = "/tmp/scoutfs-stored-bucket.lock";

/** The arguments of `archive import`, by the name that the tree has below `old`. */
export const IMPORTS = {
  tree: [`${SOURCES}/tree`, "--checksums", `${SOURCES}/SHA256SUMS`],
  tar: [`${SOURCES}/tree.tar`],
  bucket: [`http://${BUCKET.hostname}:${BUCKET.port}/old`, "--credentials", `${SOURCES}/key`],
};
/** Each holds its key. */
export const OBJECTS = ["a", "b", "c"];

const imageIn = (dir: string) => `${dir}/targets/sources.img`;

export async function makeSources(dir: string): Promise<void> {
  const script = `set -e; umask 022; mkdir -p sources/tree/below; cd sources/tree
    seq 100 >copied; seq 2000 >below/waiting; truncate -s 100000 sparse; seq 10 >>sparse
    touch -d 2023-05-01 copied below/waiting sparse
    sha256sum copied below/waiting >../SHA256SUMS; tar --sparse -cf ../tree.tar *
    cd ..; echo id:secret >key; chmod 600 key
    mke2fs -q -t ext2 -d . ${imageIn(dir)} 1M`;
  await system("bash", "-c", `cd ${dir}; ${script}`);
}

export class StoredSources implements AsyncDisposable {
  readonly #bucket = new FaultyS3(undefined, BUCKET);

  static async of(dir: string): Promise<StoredSources> {
    await system("mount", "-o", "loop,ro", imageIn(dir), SOURCES);
    const turn = await Deno.open(BUCKET_LOCK, { create: true, write: true });
    await turn.lock(true);
    return new StoredSources(turn);
  }

  private constructor(private readonly turn: Deno.FsFile) {
    for (const key of OBJECTS) {
      const bytes = new TextEncoder().encode(key);
      this.#bucket.objects.set(key, { bytes, headers: { etag: `"${key}"` } });
    }
  }

  refuseLaterPages(): void {
    this.#bucket.fault = ({ query }) =>
      query.has("continuation-token") ? refusal(403, "AccessDenied") : undefined;
  }

  async [Symbol.asyncDispose](): Promise<void> {
    await this.#bucket[Symbol.asyncDispose]();
    this.turn.close();
    await system("umount", "-l", SOURCES);
  }
}
