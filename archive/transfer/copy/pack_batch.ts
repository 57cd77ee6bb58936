/**
 * Writes closed packs to tape in batches, because tape is fast only if many packs are written
 * before any is read back. A pack leaves the spool once it is written, and the list of its files
 * waits in memory until the batch is finished.
 *
 * Invariant: no copy on tape is reported before `finish` has read it back.
 */

import { FsError } from "../../../fs/io/errors.ts";
import type { Position } from "../../../fs/live/volume.ts";
import type { StoreBatch } from "../../base/target.ts";
import type { Agent } from "../../agent.ts";
import type { Stored, Unverified } from "../../stored/copies/destinations.ts";
import { type PackWriter, watched } from "../../stored/pack/writer.ts";
import type { PackFacts } from "../../stored/state/pack_records.ts";

/**
 * The number of pieces at which a batch ends. This bounds the memory for the files that wait for
 * their stamps.
 */
const MAX_PIECES = 100_000;

/** A pack, with the result of storing it on each of its targets. */
export interface StoredPack<Result = Stored> {
  readonly facts: PackFacts;
  readonly results: readonly Result[];
}

/** `Note` is the caller's own data about a pack, which `finish` hands back. */
export class PackBatch<Note> {
  /** Each target's batch, by the target's name. */
  readonly #batches = new Map<string, StoreBatch>();
  readonly #packs: { note: Note; written: Promise<StoredPack<Stored | Unverified>> }[] = [];
  /** The writes in progress, with the sizes of their packs. These promises never reject. */
  readonly #writing = new Map<Promise<void>, number>();
  #pieces = 0;
  #bytes = 0;
  #hasFailed = false;

  /**
   * `since` is the earliest position in the caller's index at which a pack of the batch was opened.
   * The caller keeps it up to date.
   */
  constructor(
    private readonly agent: Agent,
    public since: Position,
    private readonly mostBytes: number,
  ) {}

  static isFor({ targets }: Agent, names: readonly string[]): boolean {
    return names.some((name) => targets.get(name)!.beginBatch !== undefined);
  }

  get isDue(): boolean {
    return this.#hasFailed || this.#pieces >= MAX_PIECES || this.#bytes >= this.mostBytes ||
      this.#batches.values().some(({ isDue }) => isDue);
  }

  /** The spool space that the batch's packs still occupy. */
  get spoolBytes(): number {
    return this.#writing.values().reduce((sum, bytes) => sum + bytes, 0);
  }

  /** Resolves when one more pack has left the spool. Call it only while `spoolBytes` is above 0. */
  nextWritten(): Promise<void> {
    return Promise.race(this.#writing.keys());
  }

  /**
   * Starts writing the pack, and returns without waiting for the write to end. `writer` is disposed
   * of after the write. `onChunk` is called while the pack is written, and while it is read back.
   */
  async add(writer: PackWriter, note: Note, onChunk: () => void): Promise<void> {
    const atOnce = Math.max(...writer.head.targets.map((name) => this.#on(name)?.atOnce ?? 1));
    while (this.#writing.size >= atOnce) await this.nextWritten();
    this.#pieces += writer.pieces;
    this.#bytes += writer.size;
    const written = this.#write(writer, onChunk);
    const ended: Promise<void> = written.then(
      ({ results }) => results.every((result) => result instanceof FsError),
      () => true, // The caller of `finish` gets the error.
    ).then((hasFailed) => {
      this.#hasFailed ||= hasFailed;
      this.#writing.delete(ended);
    });
    this.#writing.set(ended, writer.size);
    this.#packs.push({ note, written });
  }

  #on(name: string): StoreBatch | undefined {
    const batch = this.#batches.get(name) ?? this.agent.targets.get(name)!.beginBatch?.();
    if (batch !== undefined) this.#batches.set(name, batch);
    return batch;
  }

  async #write(writer: PackWriter, onChunk: () => void): Promise<StoredPack<Stored | Unverified>> {
    await using _spooled = writer;
    const { destinations } = this.agent, { pieces, head: { targets } } = writer;
    const pack = watched(await writer.finish(), onChunk), { id, size, seal } = pack;
    const stores = targets.map((name) => {
      const batch = this.#on(name);
      return batch ? destinations.append(name, batch, pack) : destinations.store(name, pack);
    });
    // Wait for all targets even if one fails, because the pack's file in the spool is closed
    // afterwards.
    await Promise.allSettled(stores);
    return { facts: { id, size, seal, targets, pieces }, results: await Promise.all(stores) };
  }

  /** Resolves when no pack is being written any more. */
  async rest(): Promise<void> {
    await Promise.all(this.#writing.keys());
  }

  /**
   * Reads the packs back, and returns them in the order in which they were added. A target's
   * failure is part of the results. `stored` throws any other error, such as one of the spool.
   */
  async finish(): Promise<{ note: Note; stored(): Promise<StoredPack> }[]> {
    await this.rest();
    const written = (await Promise.allSettled(this.#packs.map(({ written }) => written)))
      .flatMap((one) => one.status === "fulfilled" ? [one.value] : []);
    const verified = new Map<Stored | Unverified, Stored>();
    const checks = [...this.#batches].map(async ([name, batch]) => {
      const own = written.flatMap(({ facts, results }) =>
        results.filter((_, i) => facts.targets[i] === name)
      ) as (Unverified | FsError)[];
      const results = await this.agent.destinations.verify(name, batch, own);
      results.forEach((result, i) => verified.set(own[i], result));
    });
    await Promise.allSettled(checks);
    await Promise.all(checks);
    return this.#packs.map(({ note, written }) => ({
      note,
      stored: () =>
        written.then(({ facts, results }) => (
          { facts, results: results.map((result) => verified.get(result) ?? result as Stored) }
        )),
    }));
  }
}
