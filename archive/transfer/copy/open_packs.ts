/**
 * Manages the packs that are being filled, one for each set of targets. `closed_packs.ts` takes
 * over when a pack is closed.
 *
 * A pack goes through these states, in this order:
 * 1. *open*: pieces are added to it.
 * 2. *aside*, if it ends with a large piece. One processor hashes that piece, while the caller
 *    continues with the next pack.
 * 3. *storing*: it is written to its targets, leaves the spool, is read back, and gets its record.
 *    Packs for tape are *batched* instead (pack_batch.ts), and the whole batch is read back at
 *    once. A target that supports drafts may already have received the bytes while the pack was
 *    open (stored/pack/pack_file.ts).
 * 4. *stamping*: its files get their stamps (stamp_files.ts).
 *
 * If no target stores the pack, that set of targets is *blocked*, and its files wait for the next
 * pass.
 *
 * Typically, four packs are under way at once: one is filled, one written, one read back, and one
 * stamped.
 */

import { SM_SIZE } from "../../../format/constants.ts";
import { ENOSPC } from "../../../format/errno.ts";
import { FsError } from "../../../fs/io/errors.ts";
import type { Position } from "../../../fs/live/volume.ts";
import { newId } from "../../base/env.ts";
import { rethrowIfFatal, SpoolError } from "../../base/errors.ts";
import type { Agent } from "../../agent.ts";
import { beginPackFile } from "../../stored/pack/pack_file.ts";
import { MAX_PIECE_BYTES, PackWriter } from "../../stored/pack/writer.ts";
import { isBefore, START } from "../../stored/state/queues.ts";
import type { TellOutcome } from "../../stored/copies/survey.ts";
import { BlockedTargets, keyOf } from "./blocked_targets.ts";
import { ClosedPacks, type OpenPack } from "./closed_packs.ts";

/**
 * The size limit of a pack for a cold target. It is small, because a pack can only be thawed as a
 * whole.
 */
const COLD_PACK_BYTES = 512 << 20;

/**
 * A piece of at least this size counts as large, and is not added to a pack that already has this
 * size. Sharing the pack would gain nothing, and would delay the storing of its earlier data.
 */
const LARGE_BYTES = 512 << 20;

/** The most pieces in all open packs together. This bounds the agent's memory. */
const MAX_OPEN_PIECES = 10_000;
/**
 * The most packs that can receive a large last piece in the background at once. More would make
 * disks seek, and an interruption would lose more work.
 */
const MOST_ASIDE = 4;

/**
 * The size limit of a pack with several pieces, as a fraction of the data device. Four packs are in
 * progress at once, and writers need free space until their files can be released.
 */
const PACK_SHARE = 1 / 8;

const MAX_OPEN_MS = 300_000;
const LEAST_SPOOL_BYTES = 2 << 20;

/** A pack whose last piece is being added. */
interface AsidePack {
  readonly key: string;
  readonly pack: OpenPack;
  /** The pack's size, including that last piece. */
  readonly bytes: number;
  /**
   * Resolves when the piece was added or has failed. Rejects only if the whole pack is unusable.
   */
  readonly filled: Promise<void>;
}

export class OpenPacks implements AsyncDisposable {
  /**
   * The caller's position in the index that it walks. Each new pack remembers it, for
   * `stampedUpTo`.
   */
  position = START;
  /**
   * The size of the data device. If set, it limits the size of packs and batches, so that files are
   * stamped and can be released before the device fills.
   */
  deviceBytes = Infinity;
  /**
   * True if `noteChanges` (ages.ts) might run between reading and stamping the files. It could then
   * miss a change, so stamping checks the files again.
   */
  isBesideLooks = true;
  /**
   * The open packs, oldest first. The map's key identifies a pack's set of targets (see `keyOf`).
   */
  readonly #open = new Map<string, OpenPack>();
  /**
   * The packs that receive their last piece in the background, oldest first. They are closed in
   * this order, and before any open pack.
   */
  readonly #aside: AsidePack[] = [];
  readonly #blocked: BlockedTargets;
  readonly #closed: ClosedPacks;
  #spoolBytes: number | null = null;

  constructor(private readonly agent: Agent, tell: TellOutcome) {
    this.#blocked = new BlockedTargets(agent);
    this.#closed = new ClosedPacks(agent, this.#blocked, {
      tell,
      readAfter: agent.clock.now(),
      isBesideLooks: () => this.isBesideLooks,
      deviceBytes: () => this.deviceBytes,
    });
  }

  /**
   * The position before which all added files are stamped. Null once a set of targets has failed to
   * store a pack.
   */
  get stampedUpTo(): Position | null {
    const [oldest] = this.#open.values();
    if (!this.#blocked.isEmpty) return null;
    return [...this.#aside.map(({ pack }) => pack), ...this.#closed.unstamped]
      .reduce(
        (first, job) => isBefore(job.since, first) ? job.since : first,
        oldest?.since ?? this.position,
      );
  }

  /** Whether the targets of every rule are blocked. */
  get areAllBlocked(): boolean {
    return this.#blocked.areAllBlocked;
  }

  /** The most data that a piece for these targets may have. */
  pieceLimit(names: readonly string[]): number {
    const { policy, targets } = this.agent;
    const most = names.some((name) => targets.get(name)!.isCold)
      ? COLD_PACK_BYTES
      : MAX_PIECE_BYTES;
    const limit = Math.min(most, policy.packBytes, this.#spoolRoom());
    return limit - limit % SM_SIZE;
  }

  /**
   * Returns half of the spool's free space, as measured at the first call. Headers, manifests and
   * other processes need the rest.
   */
  #spoolRoom(): number {
    const free = this.#spoolBytes ??= this.agent.spool.freeBytes();
    if (free < LEAST_SPOOL_BYTES) {
      throw new SpoolError(ENOSPC, "the spool is full: nothing is copied");
    }
    return Math.floor(free / 2);
  }

  /**
   * Returns an open pack for these targets that has room for `length` more bytes. Throws `Blocked`
   * if the targets are blocked.
   */
  async roomFor(names: readonly string[], length: number): Promise<OpenPack> {
    const key = keyOf(names);
    // Close the old packs for other targets. Otherwise they would stay open for days while a file
    // of terabytes is copied.
    if (this.#isLarge(names, length)) await this.#closeOldBut(key);
    const isOver = (bytes: number) => this.#sum("size") + length + bytes > this.#spoolRoom();
    if (isOver(0) || this.#sum("pieces") >= MAX_OPEN_PIECES) await this.#closeAll();
    const writer = this.#open.get(key)?.writer;
    const most = Math.min(this.pieceLimit(names), PACK_SHARE * this.deviceBytes);
    const hasNoRoom = writer && (writer.isFull || writer.size + length > most);
    if (hasNoRoom || Math.min(writer?.size ?? 0, length) >= LARGE_BYTES) await this.#close(key);
    const closedBytes = () => this.#closed.spoolBytes;
    const takenBytes = () => this.#aside.reduce((sum, { bytes }) => sum + bytes, closedBytes());
    // Close the packs in `#aside` before waiting for spool space. Otherwise the drives would be
    // idle while full packs wait.
    await this.closeAside(() => this.#aside.length >= this.#mostAside || isOver(takenBytes()));
    while (closedBytes() > 0 && isOver(closedBytes())) {
      await this.#closed.nextWritten();
    }
    if (this.#blocked.has(key)) throw this.#blocked.get(key);
    return this.#open.get(key) ?? await this.#begin(key, names, length);
  }

  #isLarge(names: readonly string[], length: number): boolean {
    return length >= LARGE_BYTES || length > this.pieceLimit(names) / 2;
  }

  get #mostAside(): number {
    return Math.min(MOST_ASIDE, this.agent.hashers.atOnce);
  }

  /**
   * Calls `add` with the pack that `roomFor` returns. For a large piece, `add` may continue in the
   * background after this method has returned. The caller must then handle a failure of `add`
   * itself.
   */
  async fill(names: readonly string[], length: number, add: (pack: OpenPack) => Promise<void>) {
    const key = keyOf(names), pack = await this.roomFor(names, length);
    if (!this.#isLarge(names, length) || this.#mostAside === 1) return await add(pack);
    const bytes = pack.writer.size + length;
    const filled = add(pack).catch((e) => {
      if (rethrowIfFatal(e) instanceof SpoolError) throw e;
    });
    filled.catch(() => {}); // `closeAside` throws it.
    this.#aside.push({ key, pack, bytes, filled });
    this.#open.delete(key);
  }

  /**
   * Closes the packs that are being filled in the background, waiting for each in turn. It
   * continues for as long as `isNeeded` returns true.
   */
  async closeAside(isNeeded = () => true): Promise<void> {
    while (this.#aside.length > 0 && isNeeded()) {
      const [{ key, pack, filled }] = this.#aside;
      await filled;
      await this.#closed.add(key, pack);
      this.#aside.shift();
    }
  }

  #sum(what: "size" | "pieces"): number {
    let sum = 0;
    for (const { writer } of this.#open.values()) sum += writer[what];
    return sum;
  }

  async #begin(key: string, names: readonly string[], length: number): Promise<OpenPack> {
    const { destinations, spool, targets, random, clock, id, volume } = this.agent;
    const ids = await Promise.all(names.map((name) => destinations.writable(name)));
    // If all targets have failed, first record the packs that were written earlier. Once the
    // targets are marked as blocked, those packs would be discarded.
    if (ids.every((id) => id instanceof FsError)) await this.#closed.finishStoring();
    this.#blocked.blockIfNone(key, ids);
    if (this.#blocked.has(key)) throw this.#blocked.get(key);
    await this.#blocked.requireRecordable(key);
    const era = (await this.agent.home.get("era"))!;
    const head = {
      format: await this.agent.home.format(),
      archive: id,
      volume: volume.fsid,
      era,
      pack: newId(random),
      created: clock.now(),
      targets: names,
    };
    const writable = names.filter((_, i) => !(ids[i] instanceof FsError));
    // Build the pack directly on a target, as a draft, only if that target has room for all packs
    // in progress. On a nearly full target, the unfinished packs would otherwise use up the space
    // between them, and none could be completed.
    const packBytes = this.#isLarge(names, length) ? length : this.pieceLimit(names);
    const roomBytes = (this.#mostAside + 1) * packBytes;
    const file = await beginPackFile(
      names,
      writable.map((name) => targets.get(name)!),
      spool,
      roomBytes,
    );
    const writer = new PackWriter(file, head, this.agent.hashers);
    const since = this.position, openedAt = clock.monotonic();
    const pack = { writer, sources: [], files: [], unfinished: new Map(), since, openedAt };
    this.#open.set(key, pack);
    return pack;
  }

  /**
   * Closes all packs. Resolves when each file has its stamp, or was postponed because its targets
   * have failed.
   */
  async finish(): Promise<void> {
    await this.#closeAll();
    await this.#closed.finish();
  }

  async #closeAll(): Promise<void> {
    await this.closeAside();
    for (const key of this.#open.keys()) await this.#close(key);
  }

  async closeOld(): Promise<void> {
    await this.#closeOldBut(null);
    if (this.#closed.isBatchDue) await this.#closed.closeBatch();
  }

  async #closeOldBut(spared: string | null): Promise<void> {
    for (const [key, { openedAt }] of this.#open) {
      const isOld = this.agent.clock.monotonic() - openedAt >= MAX_OPEN_MS;
      if (isOld && key !== spared) await this.#close(key);
    }
  }

  async #close(key: string): Promise<void> {
    await this.closeAside();
    await this.#closed.add(key, this.#open.get(key)!);
    this.#open.delete(key);
  }

  async [Symbol.asyncDispose](): Promise<void> {
    await this.#closed[Symbol.asyncDispose]();
    await Promise.allSettled(this.#aside.map(({ filled }) => filled));
    const unstored = [...this.#aside.map(({ pack }) => pack), ...this.#open.values()];
    for (const { writer } of unstored) await writer[Symbol.asyncDispose]();
  }
}
