/**
 * Reads inodes from the volume and writes their records into the segments of one restore point, for
 * point.ts. It keeps only the current segment in memory, and a few bits for each inode.
 *
 * Invariant: whenever an inode is recorded, its ancestor directories are examined too, because a
 * walk of meta_seq omits a directory that keeps changing.
 */

import { ROOT_INO } from "../../../format/constants.ts";
import { EIO, ENOENT } from "../../../format/errno.ts";
import { FsError } from "../../../fs/io/errors.ts";
import type { InodeInfo } from "../../../fs/live/volume.ts";
import type { Archive } from "../state/home.ts";
import { isDirectory } from "../state/inodes.ts";
import { mustConfirmStamp } from "../state/stamp.ts";
import { batchesOf, InodeSet } from "../catalog/inode_set.ts";
import { MAX_OBJECT_BYTES, type Segment } from "../catalog/objects.ts";
import { type InodeRecord, inodeRecord, withUnconfirmedStamp } from "../catalog/record.ts";

/** The most unreadable inodes that a point tolerates. Their numbers must fit into one attribute. */
const MAX_FAILURES = 1000;
const BATCH = 1024;
const SEGMENT_BYTES = 1 << 20;
const MAX_BYTES_PER_CHAR = 3;
const encoder = new TextEncoder();

interface DescribedInodes {
  readonly inos: readonly number[];
  readonly results: readonly (InodeInfo | FsError)[];
}

export interface RecordOptions {
  /** True if the point already contains an earlier record of this inode. */
  readonly isRepeated: boolean;
}

export class Recorder {
  readonly recorded = new InodeSet();
  /** The inodes in `recorded`, and the inodes whose current record the targets already have. */
  readonly present = new InodeSet();
  /**
   * Inodes that are deleted or unlinked. Walks list an unlinked inode for as long as it is open.
   */
  readonly nameless = new InodeSet();
  /** Inodes that exist and could not be recorded, with the reason. */
  readonly failures = new Map<number, string>();
  readonly #directories = new InodeSet();
  readonly #segments: Segment[] = [];
  /** The current segment. It is kept as bytes, since long-lived strings would grow the heap. */
  #buffer = new Uint8Array(0);
  #used = 0;

  constructor(
    private readonly archive: Archive,
    private readonly store: (plain: Uint8Array) => Promise<Segment>,
    /** Whether the targets have the record already. */
    private readonly isStored: (record: InodeRecord, options: RecordOptions) => boolean,
  ) {}

  /** Records the inodes and their ancestors. Returns those of `inos` that exist and have a name. */
  async record(inos: readonly number[]): Promise<InodeInfo[]> {
    return await this.recordDescribed(await this.describe(inos));
  }

  async describe(all: readonly number[]): Promise<DescribedInodes> {
    this.archive.signal.throwIfAborted();
    // Skip `.archive/state`: it changes with every point, and is of no use to another volume.
    const inos = all.filter((ino) => ino !== this.archive.home.stateIno);
    return { inos, results: inos.length === 0 ? [] : await this.archive.volume.describe(inos) };
  }

  async recordDescribed(described: DescribedInodes): Promise<InodeInfo[]> {
    const found = await this.#add(described), orphans = new Set<number>();
    for (let infos = found; infos.length > 0;) {
      const parents = new Set<number>();
      for (const { links } of infos) {
        for (const { parent } of links) if (!this.present.has(parent)) parents.add(parent);
      }
      const above = await this.#add(await this.describe([...parents]));
      // Read an inode again if its directory has been deleted since the inode was read. The inode
      // was moved or removed, and a restore would put its outdated record into lost+found.
      const again = infos.filter(({ ino, links }) =>
        !orphans.has(ino) && links.some(({ parent }) => this.nameless.has(parent))
      ).map(({ ino }) => ino);
      for (const ino of again) orphans.add(ino);
      infos = [...above, ...await this.#add(await this.describe(again))];
    }
    return found.filter(({ ino }) => !(orphans.has(ino) && this.nameless.has(ino)));
  }

  /**
   * Rereads the directories that this point has examined, and records those that have changed after
   * the transaction `seq`. Suppose that a user restricts a directory's mode and then adds files.
   * With the directory's outdated record, a restore would expose the new files to everybody who had
   * access before.
   */
  async renewDirectories(seq: number): Promise<void> {
    const seen = new InodeSet();
    seen.addAll(this.#directories);
    for (const batch of batchesOf(seen, BATCH)) {
      const results = (await this.describe(batch)).results
        .filter((info): info is InodeInfo => !(info instanceof FsError) && info.metaSeq > seq);
      await this.recordDescribed({ inos: results.map(({ ino }) => ino), results });
    }
  }

  async finish(): Promise<Segment[]> {
    if (this.#used > 0) await this.#flush();
    return this.#segments;
  }

  async #add({ inos, results }: DescribedInodes): Promise<InodeInfo[]> {
    const found: InodeInfo[] = [];
    for (const [i, info] of results.entries()) {
      if (info instanceof FsError) {
        if (info.errno === ENOENT) this.nameless.add(inos[i]);
        else this.#fail(inos[i], info.message);
      } else if (info.links.length > 0 || info.ino === ROOT_INO) {
        found.push(info);
        if (isDirectory(info)) this.#directories.add(info.ino);
        this.#keep(info.isAbridged ? await this.#describeAlone(info) : info);
        if (this.#used >= SEGMENT_BYTES) await this.#flush();
      } else this.nameless.add(info.ino);
    }
    return found;
  }

  /**
   * Rereads an inode whose attributes came back incomplete. The inode gets a call of its own,
   * because all inodes of one call share a limit on the size of their attributes.
   */
  async #describeAlone(info: InodeInfo): Promise<InodeInfo> {
    const [alone] = await this.archive.volume.describe([info.ino]);
    return alone instanceof FsError ? info : alone;
  }

  #keep(info: InodeInfo): void {
    if (info.isAbridged) return this.#fail(info.ino, "its attributes are too large");
    const record = mustConfirmStamp(info)
      ? withUnconfirmedStamp(inodeRecord(info))
      : inodeRecord(info);
    if (this.isStored(record, { isRepeated: this.recorded.has(info.ino) })) {
      return this.present.add(info.ino);
    }
    const line = `${JSON.stringify(record)}\n`;
    const room = this.#used + MAX_BYTES_PER_CHAR * line.length;
    if (room > MAX_OBJECT_BYTES) return this.#fail(info.ino, "its attributes are too large");
    if (room > this.#buffer.length) {
      this.#buffer = new Uint8Array(this.#buffer.buffer.transfer(2 * room));
    }
    this.#used += encoder.encodeInto(line, this.#buffer.subarray(this.#used)).written;
    this.recorded.add(info.ino);
    this.present.add(info.ino);
  }

  #fail(ino: number, why: string): void {
    if (this.failures.set(ino, why).size <= MAX_FAILURES) return;
    throw new FsError(EIO, `over ${MAX_FAILURES} inodes cannot be read, such as ${ino}: ${why}`);
  }

  async #flush(): Promise<void> {
    this.#segments.push(await this.store(this.#buffer.subarray(0, this.#used)));
    this.#used = 0;
  }
}
