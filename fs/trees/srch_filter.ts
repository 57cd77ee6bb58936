/**
 * What searches remember of blocks of search files: where in them a name hash can be. Without it a
 * search would decode a block of each sorted file and, since logs are not sorted, all that was logged
 * since the last compaction, each time.
 *
 * A block is cut into 32 runs of entries, each with a Bloom filter and with what it takes to decode
 * from its start. Bit r of every word belongs to run r, so that four words answer for all runs. Of
 * runs with 200 different hashes one in a thousand is decoded in vain.
 *
 * A filter belongs to a block's number and seq: what is stored under them never changes.
 */

import type { BlockRef } from "../../format/block.ts";
import { decodeSrchEntry, forEachSrchEntry, SrchBlock, SrchEntry } from "../../format/srch.ts";

const RUNS = 32;
const WORDS = 4096;
const MASK = WORDS - 1;
/** 17 KiB each. */
const MAX_FILTERS = 512;

export class SrchFilter {
  readonly #words = new Int32Array(WORDS);
  /** Where in the block each run begins, and where the last one ends. */
  readonly #starts = new Uint32Array(RUNS + 1);
  /** The entry before each run: entries are stored as differences. */
  readonly #bases = new Uint8Array(RUNS * SrchEntry.SIZE);

  /** Throws FormatError for a block that contradicts itself. */
  constructor(block: SrchBlock) {
    const words = this.#words, perRun = Math.ceil(block.entryNr / RUNS);
    let run = 0, entries = 0, at = SrchBlock.SIZE;
    this.#starts.fill(at + block.entryBytes)[0] = at;
    forEachSrchEntry(block, (entry, bytes) => {
      const { hashLo, hashHi } = entry, bit = 1 << run;
      words[hashLo & MASK]! |= bit;
      words[hashLo >>> 16 & MASK]! |= bit;
      words[hashHi & MASK]! |= bit;
      words[hashHi >>> 16 & MASK]! |= bit;
      at += bytes;
      if (++entries % perRun !== 0 || ++run === RUNS) return;
      this.#starts[run] = at;
      this.#base(run).copyFrom(entry);
    });
  }

  #base(run: number): SrchEntry {
    return SrchEntry.at(this.#bases, run * SrchEntry.SIZE);
  }

  /** The runs that may have the hash of `wanted`, a bit for each. */
  runsWith({ hashLo, hashHi }: SrchEntry): number {
    const words = this.#words;
    return words[hashLo & MASK]! & words[hashLo >>> 16 & MASK]! &
      words[hashHi & MASK]! & words[hashHi >>> 16 & MASK]!;
  }

  /** Visits the entries of some runs of the block that this was made of. */
  readRuns(block: SrchBlock, runs: number, visit: (entry: SrchEntry) => void): void {
    const entry = SrchEntry.alloc();
    for (let run = 0; run < RUNS; run++) {
      if ((runs >>> run & 1) === 0) continue;
      entry.copyFrom(this.#base(run));
      const end = block.o + this.#starts[run + 1]!;
      for (let at = block.o + this.#starts[run]!; at < end;) {
        at += decodeSrchEntry(block.v, at, end, entry, entry);
        visit(entry);
      }
    }
  }
}

export class SrchFilters {
  /** By block number, the one that was used longest ago first. */
  readonly #known = new Map<number, { seqLo: number; seqHi: number; filter: SrchFilter }>();

  /** The filter of the block that `ref` leads to, which is read if there is none yet. */
  of({ blkno, seqLo, seqHi }: BlockRef, read: () => SrchBlock): SrchFilter {
    const known = this.#known.get(blkno);
    const isCurrent = known?.seqLo === seqLo && known.seqHi === seqHi;
    const filter = isCurrent ? known.filter : new SrchFilter(read());
    this.#known.delete(blkno);
    this.#known.set(blkno, { seqLo, seqHi, filter });
    if (this.#known.size > MAX_FILTERS) this.#known.delete(this.#known.keys().next().value!);
    return filter;
  }
}
