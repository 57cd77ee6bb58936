/**
 * Remembers the data blocks that were allocated only because a program could store into a cached
 * page of a hole. fs/ops/page_space.ts allocates them as unwritten extents, and frees those that
 * stay unused. fs/fuse/unused_blocks.ts decides when.
 *
 * Invariants:
 * - A block is listed with the mark that was current when its page was last filled. So after a drop
 *   of pages, no page needs a block whose mark is at most the result of a `mark()` before the drop.
 * - A file's list is valid only under the grant of its cluster lock that the list records.
 */

export interface FileBlocks {
  /** The `refreshGen` of the inode's lock. */
  readonly grant: number;
  /** The mark of each listed block of the file. */
  readonly marks: Map<number, number>;
}

export class PageBlocks {
  readonly files = new Map<number, FileBlocks>();
  /** The number of blocks that have ever been listed. */
  added = 0;
  #mark = 0;

  /** Returns a mark that covers all fills so far, and no later one. */
  mark(): number {
    return this.#mark++;
  }

  /** Lists the file's blocks [first, end), which have just been allocated. */
  add(ino: number, grant: number, first: number, end: number): void {
    if (this.files.get(ino)?.grant !== grant) this.files.set(ino, { grant, marks: new Map() });
    const { marks } = this.files.get(ino)!;
    for (let block = first; block < end; block++) marks.set(block, this.#mark);
    this.added += end - first;
  }

  /** Records that the pages of the blocks [first, end) are being filled. */
  renew(ino: number, first: number, end: number): void {
    const marks = this.files.get(ino)?.marks;
    if (marks === undefined) return;
    for (let block = first; block < end; block++) {
      if (marks.has(block)) marks.set(block, this.#mark);
    }
  }

  /** Takes the blocks [first, end) off the list, because they are written, wanted or freed. */
  remove(ino: number, first: number, end: number): void {
    const marks = this.files.get(ino)?.marks;
    if (marks === undefined) return;
    if (end - first <= marks.size) {
      for (let block = first; block < end; block++) marks.delete(block);
    } else {
      for (const block of marks.keys()) if (block >= first && block < end) marks.delete(block);
    }
    if (marks.size === 0) this.files.delete(ino);
  }

  /** Returns the runs of the file's blocks that `mark` covers, in ascending order. */
  runsUpTo(ino: number, mark: number): { first: number; end: number }[] {
    const old = this.files.get(ino)?.marks.entries().filter(([, own]) => own <= mark) ?? [];
    const runs: { first: number; end: number }[] = [];
    for (const block of Float64Array.from(old, ([block]) => block).sort()) {
      const last = runs.at(-1);
      if (last?.end === block) last.end++;
      else runs.push({ first: block, end: block + 1 });
    }
    return runs;
  }
}
