/**
 * Lets small pieces that lie side by side in a pack share one request, since a bucket bills each request
 * and takes long to answer it.
 *
 * Invariants:
 * - It checks nothing: each piece's reader does.
 * - A shared request that fails fails no piece. Each is then read alone, as is one that is read again.
 */

import { unreadable } from "../../base/first_readable.ts";
import { isAtHand, type Readable, readRange } from "../../base/target.ts";
import type { Piece } from "../pack/manifest.ts";
import type { CopyLocation } from "./listing.ts";

const PIECE_BYTES = 256 << 10, RUN_BYTES = 1 << 20;
/** Room for a member's headers. Bytes that nobody wants are billed too. */
const GAP_BYTES = 8 << 10;
/** A piece may never be read, so only so many runs stay in memory. */
const MOST_HELD = 12;

/** Pieces that follow each other. */
interface Run {
  readonly offset: number;
  length: number;
  unread: number;
  /** By "TARGET KEY". Null if the request has failed. */
  readonly requests: Map<string, Promise<Uint8Array | null>>;
}

const idOf = ({ pack, at, length }: Piece): string => `${pack} ${at} ${length}`;
const isSmall = ({ length, map, table }: Piece): boolean =>
  length > 0 && length <= PIECE_BYTES && !map && !table;

export class SharedReads {
  /** By `idOf`, of the pieces that have yet to be read. */
  readonly #runs = new Map<string, Run>();
  /** Those that were requested, oldest first. */
  readonly #held = new Set<Run>();

  /** These are about to be read, best in the order of their places. */
  expect(pieces: readonly Piece[]): void {
    for (const ofPack of Map.groupBy(pieces.filter(isSmall), ({ pack }) => pack).values()) {
      let run: Run | undefined;
      for (const piece of ofPack.sort((a, b) => a.at - b.at)) {
        const { at } = piece, end = at + piece.length;
        if (this.#runs.has(idOf(piece))) continue;
        if (!run || at > run.offset + run.length + GAP_BYTES || end > run.offset + RUN_BYTES) {
          run = { offset: at, length: 0, unread: 0, requests: new Map() };
        }
        run.length = Math.max(run.length, end - run.offset);
        run.unread++;
        this.#runs.set(idOf(piece), run);
      }
    }
  }

  /** What to read the piece's data from, in that copy. */
  async sourceOf(piece: Piece, copy: CopyLocation): Promise<Readable> {
    const id = idOf(piece), run = isSmall(piece) && isAtHand(copy.target) && this.#runs.get(id);
    const bytes = run && await this.#bytesOf(run, copy);
    if (!run || !bytes || !this.#runs.delete(id)) return copy.target;
    if (--run.unread === 0) this.#drop(run);
    return {
      async *read() {
        yield bytes.subarray(piece.at - run.offset).subarray(0, piece.length);
      },
    };
  }

  #bytesOf(run: Run, copy: CopyLocation): Promise<Uint8Array | null> | undefined {
    const name = `${copy.target.name} ${copy.key}`;
    if (!run.requests.has(name) && run.unread > 1) {
      run.requests.set(name, request(run, copy));
      const [oldest] = this.#held.add(run);
      if (this.#held.size > MOST_HELD) this.#drop(oldest);
    }
    return run.requests.get(name);
  }

  /** What is left of it is read alone. */
  #drop(run: Run): void {
    run.unread = 0;
    run.requests.clear();
    this.#held.delete(run);
  }
}

async function request({ offset, length }: Run, { target, key }: CopyLocation) {
  const bytes = await readRange(target, key, { offset, length }).catch(unreadable);
  return bytes instanceof Uint8Array && bytes.length === length ? bytes : null;
}
