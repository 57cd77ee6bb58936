/**
 * Stores packs on tape in batches. A batch writes packs for several minutes without stopping the
 * drives, and then reads them all back in one pass over each cartridge. A *lane* writes one pack at
 * a time to one cartridge. Further lanes are added only while packs keep waiting and drives are
 * free, so a slow trickle of packs stays on one cartridge.
 *
 * Invariants:
 * - `finish` reports a pack as failed unless the pack was flushed, read back and checked.
 * - Only the first lane waits for a drive. Any other lane ends when it loses its drive.
 */

import { FsError } from "../../../../fs/io/errors.ts";
import { DamageError, TargetError } from "../../../base/errors.ts";
import { inFlight } from "../../../base/in_flight.ts";
import type { ByteSource, CheckObject, StoreBatch } from "../../../base/target.ts";
import { NoSpareDrive } from "./drives.ts";
import { msSince, TapeError } from "./hardware.ts";
import type { CartridgeSet } from "./cartridge_set.ts";
import { NoCartridge, type Writer } from "./writer.ts";

/**
 * How long a batch writes before its packs are read back. It must be much longer than the seek back
 * to the batch's start, which takes up to two minutes.
 */
const BATCH_MS = 600_000;
/** How long packs must have been waiting continuously before the limit on lanes is raised. */
const BACKLOG_MS = 15_000;

interface Lane {
  /** The lane's cartridge, or null until the lane has chosen one. */
  barcode: string | null;
  isBusy: boolean;
}

export class TapeBatch implements StoreBatch {
  readonly atOnce: number;
  #lanes: Lane[] = [];
  /** How many more lanes may be started. */
  #newLanes: number;
  /** A wake-up callback for each pack that waits for a lane. */
  readonly #waiting: (() => void)[] = [];
  /**
   * When the current backlog was first noticed, or last allowed a new lane. Null if no pack was
   * waiting after the last write.
   */
  #backlogSince: number | null = null;
  #begunAt: number | null = null;
  /**
   * The packs that have yet to be read back, by barcode and then by key, in the order of writing.
   */
  readonly #unchecked = new Map<string, Map<string, CheckObject>>();
  readonly #failures = new Map<string, FsError>();

  constructor(
    private readonly cartridgeSet: CartridgeSet,
    private readonly writer: Writer,
    private readonly readBack: (key: string, check: CheckObject) => Promise<unknown>,
  ) {
    // Allow one more pack than there can be lanes, so that the next pack is ready when a drive
    // finishes.
    this.atOnce = cartridgeSet.env.writeDrives + 1;
    // Allow a lane for each cartridge that is already in a drive for writing, for example since the
    // previous batch.
    this.#newLanes = Math.max(0, cartridgeSet.drives.writing().length - 1);
  }

  get isDue(): boolean {
    return this.#begunAt !== null &&
      msSince(this.cartridgeSet.env.clock, this.#begunAt) >= BATCH_MS;
  }

  async add(key: string, source: ByteSource, check: CheckObject): Promise<void> {
    for (const tried: string[] = [];;) {
      const lane = await this.#takeLane();
      try {
        const barcode = lane.barcode ?? await this.#choose(lane, tried);
        const isOptional = lane !== this.#lanes[0];
        if (await this.writer.appendPack(barcode, key, source, { isOptional })) {
          return this.#written(barcode, key, check);
        }
        // The cartridge accepts no more packs. Read its packs back now, while it is still in the
        // drive.
        await this.#check(barcode);
        lane.barcode = null;
        tried.push(barcode);
      } catch (e) {
        this.#lanes = this.#lanes.filter((other) => other !== lane);
        const isLeftToOthers = e instanceof NoCartridge && this.#lanes.length > 0;
        if (!isLeftToOthers && !(e instanceof NoSpareDrive)) throw this.#translated(e);
      } finally {
        lane.isBusy = false;
        for (const wake of this.#waiting.splice(0)) wake();
      }
    }
  }

  async #takeLane(): Promise<Lane> {
    for (;; await new Promise<void>((wake) => this.#waiting.push(wake))) {
      const lane = this.#lanes.find(({ isBusy }) => !isBusy) ?? this.#newLane();
      if (lane === null) continue;
      lane.isBusy = true;
      return lane;
    }
  }

  #newLane(): Lane | null {
    if (this.#lanes.length > 0) {
      if (this.#newLanes === 0 || this.#lanes.length >= this.cartridgeSet.env.writeDrives) {
        return null;
      }
      this.#newLanes--;
    }
    const lane = { barcode: null, isBusy: false };
    this.#lanes.push(lane);
    return lane;
  }

  async #choose(lane: Lane, tried: readonly string[]): Promise<string> {
    for (;;) {
      const taken = () => this.#lanes.flatMap(({ barcode }) => barcode ?? []);
      const { barcode } = await this.writer.choose(
        [...tried, ...taken()],
        this.cartridgeSet.drives.writing(),
      );
      // Another lane may have chosen the same cartridge in the meantime.
      if (!taken().includes(barcode)) return lane.barcode = barcode;
    }
  }

  #loadedFirst(barcodes: readonly string[]): string[] {
    const loaded = this.cartridgeSet.drives.writing();
    return barcodes.toSorted((a, b) => Number(loaded.includes(b)) - Number(loaded.includes(a)));
  }

  #written(barcode: string, key: string, check: CheckObject): void {
    const { clock } = this.cartridgeSet.env;
    this.#unchecked.set(barcode, (this.#unchecked.get(barcode) ?? new Map()).set(key, check));
    this.#begunAt ??= clock.monotonic();
    if (this.#waiting.length === 0) this.#backlogSince = null;
    else if (msSince(clock, this.#backlogSince ??= clock.monotonic()) >= BACKLOG_MS) {
      this.#backlogSince = clock.monotonic();
      this.#newLanes = Math.max(1, this.#newLanes);
    }
  }

  async finish(): Promise<ReadonlyMap<string, FsError>> {
    const drives = Math.max(1, this.cartridgeSet.drives.writing().length);
    await inFlight(drives, this.#loadedFirst([...this.#unchecked.keys()]), (b) => this.#check(b));
    return this.#failures;
  }

  /** Flushes a cartridge, and reads back what this batch has written to it. */
  async #check(barcode: string): Promise<void> {
    const { cartridgeSet } = this, packs = this.#unchecked.get(barcode);
    if (packs === undefined) return;
    try {
      await this.writer.settle(barcode, [...packs.keys()]);
      // Fail the packs if the cartridge was closed for writing meanwhile. A drain closes a
      // cartridge and then lists its packs. If our packs were not recorded yet, the drain would
      // leave them behind.
      if (cartridgeSet.known(barcode).state === "closed") {
        throw new TapeError(`cartridge ${barcode} was closed while it was written`);
      }
      for (const [key, check] of packs) {
        await this.#checkPack(barcode, key, check);
        packs.delete(key);
      }
    } catch (e) {
      if (!(e instanceof FsError)) throw e;
      for (const key of packs.keys()) this.#failures.set(key, this.#translated(e));
    }
    this.#unchecked.delete(barcode);
  }

  /**
   * Reads one pack back. Damage fails only this pack. Other errors are thrown, since they would
   * affect the following packs too.
   */
  async #checkPack(barcode: string, key: string, check: CheckObject): Promise<void> {
    if (this.cartridgeSet.records.placeOf(key) === null) {
      const lost = new TapeError(
        `cartridge ${barcode}: the drive failed before ${key} was on tape`,
      );
      return void this.#failures.set(key, this.#translated(lost));
    }
    await this.readBack(key, check).catch((e: unknown) => {
      if (!(e instanceof DamageError)) throw e;
      this.#failures.set(key, e);
    });
  }

  #translated<E>(e: E): E | TargetError {
    const { name } = this.cartridgeSet.env;
    return e instanceof TapeError ? new TargetError(name, "unavailable", e.message) : e;
  }
}
