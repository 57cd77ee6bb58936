/**
 * Remembers the last committed data_version of the files whose contents the open transaction has
 * changed, and their sizes. A crash would bring these versions back (fs/ops/overwrite.ts).
 *
 * Invariant: all entries belong to one transaction, so their number is bounded by its size.
 */

export interface CommittedVersion {
  readonly version: bigint;
  readonly size: number;
}

export class CommittedVersions {
  #seq = 0;
  readonly #byIno = new Map<number, CommittedVersion>();

  /** `seq` is the number of the open transaction. */
  note(seq: number, ino: number, inode: { dataVersionBig: bigint; size: number }): void {
    if (seq !== this.#seq) this.#byIno.clear();
    this.#seq = seq;
    this.#byIno.set(ino, { version: inode.dataVersionBig, size: inode.size });
  }

  of(seq: number, ino: number): CommittedVersion | undefined {
    return seq === this.#seq ? this.#byIno.get(ino) : undefined;
  }

  forget(ino: number): void {
    this.#byIno.delete(ino);
  }
}
