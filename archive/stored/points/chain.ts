/**
 * Tracks and extends the *chain* of restore points on one target, in which each point builds on the
 * previous one. The chain's newest point, its *tip*, is noted in the volume. The tip's meta_seq is
 * the cursor from which point.ts collects the changes for the target's next point.
 *
 * Invariant: each chain has its own cursor, which passes a changed record only after a point with
 * that record has been read back from the target. So each target alone suffices for a restore, and
 * a target that was unreachable catches up from the volume.
 */

import { DamageError } from "../../base/errors.ts";
import { unreadable } from "../../base/first_readable.ts";
import { readInodes } from "../catalog/reader.ts";
import type { Archive } from "../state/home.ts";
import type { Tip } from "../state/home_values.ts";
import { lostTipsOn, noteLoss } from "../state/losses.ts";
import { beginPoint, requireOwned } from "../state/ownership.ts";
import { noteShortLocks } from "../state/short_locks.ts";
import type { Target } from "../../base/target.ts";
import { type PointHead, POINTS } from "../catalog/documents.ts";
import type { Fence } from "./fence.ts";
import { storeVoidMark } from "./heads.ts";
import { InodeSet } from "../catalog/inode_set.ts";
import { hasObject, isLost, readSegment } from "../catalog/objects.ts";
import { BASES, comparePoints, readHead, slotsIn, voidKey } from "../catalog/point_list.ts";

/** The most ids of lost tips that are noted for one target. They must fit into one attribute. */
const MOST_LOST_TIPS = 1000;

/**
 * The chain cannot be continued, because one of its heads was voided, replaced or superseded. No
 * point is lost, so nothing needs repair.
 */
class Replaced extends DamageError {}
/**
 * The chain has ended because its target was drained or removed from the catalog targets. The
 * target is now in use again and needs a new chain, which is not a fault.
 */
class Retired extends Replaced {}

export class Chain {
  private constructor(
    private readonly archive: Archive,
    readonly target: Target,
    private readonly homeKey: `chain.${string}`,
    /**
     * The chain's newest point. If it is null, the next point is a base, which records all inodes.
     */
    public tip: Tip | null,
  ) {}

  static async open(archive: Archive, name: string): Promise<Chain> {
    const key = `chain.${await requireOwned(archive, name)}` as const;
    const tip = await archive.home.get(key), era = await archive.home.get("era");
    const chain = new Chain(
      archive,
      archive.targets.get(name)!,
      key,
      tip?.era === era ? tip : null,
    );
    await chain.#endIfDamaged(() => chain.#heads().next());
    return chain;
  }

  /** Returns the id of the newest point that the target is known to have. Only reads the volume. */
  static async tipOf({ home }: Archive, name: string): Promise<string | null> {
    const tip = await home.get(`chain.${await home.get(`target.${name}`)}`);
    return tip?.era === await home.get("era") ? tip.id : null;
  }

  /**
   * Reads the head of the tip that the volume has noted for the target, and changes nothing. Throws
   * if the target is not this volume's, cannot be read, has no point yet, or has lost that head.
   */
  static async requireTip(archive: Archive, name: string): Promise<void> {
    const key = `chain.${await requireOwned(archive, name)}` as const;
    if (await Chain.tipOf(archive, name) === null) throw new DamageError("it has none yet");
    const read = async () =>
      await new Chain(archive, archive.targets.get(name)!, key, await archive.home.get(key))
        .#heads().next();
    // Try twice, since a concurrent merge may have removed what the first try was reading.
    await read().catch((e) => isLost(e) ? read() : Promise.reject(e));
  }

  /** Returns the inodes that are listed in the chain's last full scan or in any later point. */
  async inodes(): Promise<InodeSet> {
    const inodes = new InodeSet();
    await this.#endIfDamaged(async () => {
      for await (const head of this.#heads()) {
        inodes.addAll(await readInodes([{ target: this.target, head }]));
        if (head.census) return;
      }
    });
    return inodes;
  }

  /**
   * Reads every head and segment that the newest point needs, and ends the chain if one is lost.
   */
  verify(): Promise<void> {
    return this.#endIfDamaged(async () => {
      for await (const head of this.#heads()) {
        for (const part of [...head.records, ...head.inodes]) await readSegment(this.target, part);
      }
    });
  }

  /** Completes a point by storing its head. The point's segments must already be on the target. */
  async append(head: Omit<PointHead, "previous">, fence: Fence): Promise<void> {
    const previous = this.tip && { nr: this.tip.nr, id: this.tip.id };
    const nr = await beginPoint(this.archive, this.target, head.id);
    await fence.pass(this.target, nr, () => this.#store(nr, { ...head, previous }));
    await noteShortLocks(this.archive, this.target, this.homeKey.slice("chain.".length));
    const { era, id, seq, serial, partial } = head;
    await this.#setTip({ nr, era, id, seq, serial, partial });
  }

  /** Advances the cursor without writing a point, for changes that have altered no record. */
  async skipTo(seq: number): Promise<void> {
    // Read the tip from the volume again. Another node may have added a point meanwhile, or may
    // have ended a damaged chain.
    const tip = await this.archive.home.get(this.homeKey);
    if (tip !== null && tip.id === this.tip?.id && tip.seq < seq) {
      await this.#setTip({ ...tip, seq });
    }
  }

  /**
   * Stores a head, and marks it void if it reads back damaged. That head never was a valid point,
   * but without the mark it could be mistaken for a lost one.
   */
  async #store(nr: number, head: PointHead): Promise<void> {
    try {
      await POINTS.store(this.target, nr, head);
    } catch (e) {
      if (e instanceof DamageError) {
        await storeVoidMark(this.archive, this.target, nr).catch(unreadable);
      }
      throw e;
    }
  }

  /**
   * Whether the tip has this `serial` number and this `partial` flag. `serial` is that of the
   * volume's latest attempt to store a point. If it differs, an interrupted attempt may have left a
   * head after the tip, and a new point must be written to override that head.
   */
  isAt(serial: number, partial: boolean): boolean {
    return this.tip?.serial === serial && this.tip.partial === partial;
  }

  /** Yields the chain's heads, from the tip back to the base. */
  async *#heads(): AsyncGenerator<PointHead> {
    const { target } = this, bases = this.tip === null ? [] : await slotsIn(target, BASES);
    if (this.tip !== null && await hasObject(target, voidKey(this.tip.nr))) {
      throw new Replaced(`target ${target.name}: ${POINTS.key(this.tip.nr)} was given up`);
    }
    for (let wanted: PointHead["previous"] = this.tip; wanted !== null;) {
      const { id, nr }: NonNullable<PointHead["previous"]> = wanted;
      const key = bases.findLast(({ order }) => order.id === id)?.key ?? POINTS.key(nr);
      const head: PointHead = await readHead(target, key);
      if (head.merged?.retired) throw new Retired(`target ${target.name} is in use again`);
      const isSuperseded = bases.some(({ order }) => comparePoints(head, order) < 0);
      if (head.id !== id || (head.previous?.nr ?? 0) >= nr || isSuperseded) {
        throw new Replaced(`target ${target.name}: ${POINTS.key(nr)} was replaced`);
      }
      yield head;
      wanted = head.previous;
    }
  }

  async #endIfDamaged(read: () => Promise<unknown>): Promise<void> {
    try {
      // Try twice, since a concurrent merge may have removed what the first try was reading.
      await read().catch((e) => isLost(e) ? read() : Promise.reject(e));
    } catch (e) {
      if (!isLost(e)) throw e;
      const { archive, target: { name } } = this, { message: reason } = e as Error;
      const level = e instanceof Retired ? "" : "warning: ";
      archive.monitor.log(`${level}${reason}; the catalog is written anew`);
      if (!(e instanceof Replaced)) {
        const tips = [...await lostTipsOn(archive, name), this.tip!.id].slice(-MOST_LOST_TIPS);
        await noteLoss(archive, name, { reason, triedAt: 0, tips });
      }
      await this.#setTip(null);
    }
  }

  #setTip(tip: Tip | null): Promise<void> {
    this.tip = tip;
    return this.archive.home.set(this.homeKey, tip);
  }
}
