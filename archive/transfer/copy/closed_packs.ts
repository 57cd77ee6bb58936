/**
 * Stores the packs that `open_packs.ts` has closed, records them, and stamps their files. This work
 * runs in the background while the next pack is filled.
 *
 * Invariant: a file is stamped only after each of its packs has a verified copy and a record. Packs
 * are therefore recorded in order, and once a pack has failed, no later pack for the same targets
 * is recorded.
 */

import { EDQUOT } from "../../../format/errno.ts";
import { FsError } from "../../../fs/io/errors.ts";
import type { Position } from "../../../fs/live/volume.ts";
import { SpoolError } from "../../base/errors.ts";
import type { Agent } from "../../agent.ts";
import type { CopiedFile } from "../../base/progress.ts";
import { type PackWriter, watched } from "../../stored/pack/writer.ts";
import { PackRecords } from "../../stored/state/pack_records.ts";
import { isBefore } from "../../stored/state/queues.ts";
import { DrainedError } from "../../stored/state/store_fence.ts";
import { Slots } from "../../base/slots.ts";
import { PackBatch, type StoredPack } from "./pack_batch.ts";
import type { BlockedTargets } from "./blocked_targets.ts";
import { type PackedContents, stampFiles, type StampOptions } from "./stamp_files.ts";

/**
 * How many targets one pack is stored on at the same time, unless the pack is in a batch for tape.
 * This bounds the agent's memory.
 */
const STORES_AT_ONCE = 2;
/**
 * The size at which a batch of packs for tape ends, as a fraction of the data device. The batch's
 * files cannot be released until it ends, and writers need free space meanwhile.
 */
const BATCH_SHARE = 1 / 2;

export interface OpenPack extends PackedContents {
  readonly writer: PackWriter;
  /** The file of each piece. */
  readonly sources: CopiedFile[];
  /** The value of `OpenPacks.position` when the pack was opened. */
  readonly since: Position;
  /** By the monotonic clock. */
  readonly openedAt: number;
}

/** The part of an `OpenPack` that is still needed after the pack has been stored. */
type ClosedPack = Omit<OpenPack, "writer" | "sources"> & { readonly key: string };

/**
 * Background work on a closed pack. A task that fails stays listed in `unstamped`, because its
 * files have no stamps.
 */
interface PackTask {
  readonly since: Position;
  readonly done: Promise<void>;
}

interface StoreTask extends PackTask {
  /** The spool space that the task's pack still occupies. */
  bytes: number;
  /**
   * Resolves when the next pack may be stored: this pack has left the spool, and the previous pack
   * is recorded.
   */
  readonly written: Promise<void>;
}

interface ClosedPacksOptions extends StampOptions {
  /** The current value of `OpenPacks.deviceBytes`. */
  deviceBytes(): number;
}

export class ClosedPacks implements AsyncDisposable {
  /** Oldest first. */
  readonly #storing: StoreTask[] = [];
  #stamping: PackTask | null = null;
  #batch: PackBatch<ClosedPack> | null = null;

  constructor(
    private readonly agent: Agent,
    private readonly blocked: BlockedTargets,
    private readonly options: ClosedPacksOptions,
  ) {}

  /**
   * The work whose files have no stamps yet: the current batch for tape, and the packs that are
   * being stored or stamped.
   */
  get unstamped(): { readonly since: Position }[] {
    return [this.#batch, ...this.#storing, this.#stamping].filter((task) => task !== null);
  }

  /** The space that closed packs still take in the spool. */
  get spoolBytes(): number {
    return (this.#storing.at(-1)?.bytes ?? 0) + (this.#batch?.spoolBytes ?? 0);
  }

  get isBatchDue(): boolean {
    return this.#batch?.isDue ?? false;
  }

  /** Resolves when one more pack has left the spool. Call it only while `spoolBytes` is above 0. */
  nextWritten() {
    const newest = this.#storing.at(-1);
    return newest !== undefined && newest.bytes > 0 ? newest.written : this.#batch!.nextWritten();
  }

  /** Resolves when each file has its stamp, or was postponed because its targets have failed. */
  async finish(): Promise<void> {
    await this.finishStoring();
    await this.#stamping?.done;
  }

  async finishStoring(): Promise<void> {
    await this.closeBatch();
    await this.#storing.at(-1)?.done;
  }

  /** Waits until the previous pack is written, and then starts storing this pack. */
  async add(key: string, { writer, sources, ...rest }: OpenPack): Promise<void> {
    if (this.isBatchDue) await this.closeBatch();
    await this.#storing.at(-1)?.written;
    const pack = { ...rest, key }, { since } = pack;
    const onChunk = this.agent.progress.stepsOn(sources, this.agent.clock);
    const isToBeStored = writer.pieces > 0 && !this.blocked.has(key);
    if (isToBeStored && PackBatch.isFor(this.agent, writer.head.targets)) {
      const batch = this.#batch ??= new PackBatch(
        this.agent,
        since,
        BATCH_SHARE * this.options.deviceBytes(),
      );
      if (isBefore(since, batch.since)) batch.since = since;
      await batch.add(writer, pack, onChunk);
    } else this.#storeAndSettle(pack, writer, isToBeStored, onChunk);
  }

  async closeBatch(): Promise<void> {
    const batch = this.#batch;
    if (batch === null) return;
    await this.#storing.at(-1)?.done;
    await batch.rest();
    const settleAll = async () => {
      for (const { note, stored } of await batch.finish()) await this.#settle(note, stored);
    };
    this.#beginStoring(batch.since, 0, settleAll());
    this.#batch = null;
  }

  /**
   * Stores and records a pack in the background, and then starts stamping its files. The pack is
   * written while the previous pack is read back. All later steps wait until the previous pack is
   * recorded.
   */
  #storeAndSettle(
    pack: ClosedPack,
    writer: PackWriter,
    isToBeStored: boolean,
    onChunk: () => void,
  ): void {
    const before = this.#storing.at(-1)?.done, written = Promise.withResolvers<void>();
    const bytes = writer.size;
    let unwritten = writer.head.targets.length;
    const afterWriting = async () => {
      const isLast = --unwritten === 0;
      if (isLast) writer[Symbol.dispose]();
      const [earlier] = await Promise.allSettled([before]);
      if (isLast && earlier.status === "fulfilled") written.resolve();
    };
    const settle = async () => {
      const stored = isToBeStored ? this.#store(writer, onChunk, afterWriting) : null;
      await Promise.allSettled([stored]);
      await writer[Symbol.asyncDispose]();
      await before;
      await this.#settle(pack, stored && (() => stored));
    };
    this.#beginStoring(pack.since, bytes, settle(), written.promise);
  }

  #beginStoring(
    since: Position,
    bytes: number,
    work: Promise<void>,
    written?: Promise<void>,
  ): void {
    const done = work.then(() => void this.#storing.shift());
    const job: StoreTask = {
      since,
      bytes,
      done,
      written: Promise.race([done, written ?? done]).then(() => void (job.bytes = 0)),
    };
    // Suppress unhandled rejections. A later call of `add` or `finish` throws these errors.
    for (const promise of [done, job.written]) promise.catch(() => {});
    this.#storing.push(job);
  }

  /**
   * Records a stored pack and starts stamping its files, or postpones the files if their targets
   * are blocked. This is unrelated to the setting `settle`.
   */
  async #settle(pack: ClosedPack, store: (() => Promise<StoredPack>) | null): Promise<void> {
    const { key, files } = pack, { tell } = this.options;
    try {
      if (store !== null) await this.#record(key, await store());
      const reason = this.blocked.get(key)?.message;
      if (reason === undefined) await this.#beginStamping(pack);
      else for (const { outcome } of files) tell({ ...outcome, result: "later", reason });
    } catch (e) {
      if (e instanceof FsError && e.errno === EDQUOT) {
        await this.blocked.noteOverQuota();
      }
      // Block the targets here, because the caller may handle the error and go on. The pack's files
      // have no stamps, and blocking keeps the copy cursor from moving past them (`stampedUpTo`).
      if (e instanceof FsError) this.blocked.blockIfNone(key, [e]);
      // Throw `Blocked`, so that the error is not blamed on whichever file is being added now.
      throw e instanceof FsError && !(e instanceof SpoolError) ? this.blocked.get(key) : e;
    }
  }

  async #store(
    writer: PackWriter,
    onChunk: () => void,
    afterWriting: () => Promise<void>,
  ): Promise<StoredPack> {
    const { pieces, head: { targets } } = writer, pack = watched(await writer.finish(), onChunk);
    const { destinations } = this.agent, slots = new Slots(STORES_AT_ONCE);
    const stores = targets.map((name) =>
      slots.run(() => destinations.store(name, pack, afterWriting))
    );
    // Wait for all targets even if one fails, because the pack's file in the spool is closed
    // afterwards.
    await Promise.allSettled(stores);
    return { facts: { ...pack, targets, pieces }, results: await Promise.all(stores) };
  }

  async #record(key: string, { facts, results }: StoredPack): Promise<void> {
    if (!this.blocked.has(key)) this.blocked.blockIfNone(key, results);
    if (this.blocked.has(key)) return;
    const targets = facts.targets.filter((_, i) => !(results[i] instanceof DrainedError));
    const records = new PackRecords(this.agent), record = await records.add({ ...facts, targets });
    for (const result of results) {
      if (!(result instanceof FsError)) await records.setCopy(record, result.id, result.copy);
    }
    if (record.copies.size === targets.length) await records.setComplete(record);
  }

  async #beginStamping(pack: ClosedPack): Promise<void> {
    await this.#stamping?.done;
    const done = stampFiles(this.agent, pack, this.options).then(() =>
      void (this.#stamping = null)
    );
    done.catch(() => {}); // `finish` throws it.
    this.#stamping = { since: pack.since, done };
  }

  async [Symbol.asyncDispose](): Promise<void> {
    await this.#batch?.rest();
    await Promise.allSettled(this.#storing.map(({ done }) => done));
    await Promise.allSettled([this.#stamping?.done]);
  }
}
