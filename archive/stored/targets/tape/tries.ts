/**
 * Retries one piece of work on one cartridge, in one drive after another. After each failure,
 * `Tries` decides whether the drive or the cartridge is at fault, sets that part aside, and decides
 * whether to try again.
 *
 * Invariants:
 * - `Tries` reports a cartridge as damaged only if two drives have failed at the same position or
 *   in the same pack (second_drive.ts), or if the only drive in service has failed there.
 * - The retries always end. No drive gets more than two attempts at one position, apart from up to
 *   `MOST_RESETS` retries after resets.
 */

import { type DriveRequest, type Drives, type Lease, LoadFailure, NoSpareDrive } from "./drives.ts";
import {
  AbsentCartridge,
  DeviceError,
  type TapeEnv,
  TapeError,
  UnfitCartridge,
} from "./hardware.ts";
import type { TapeRecords, Work } from "./records.ts";
import { cartridgePart, type SetAside } from "./set_aside.ts";
import { TapeDamage } from "./tape.ts";

/** A drive that is reset more often than this during one piece of work counts as faulty. */
const MOST_RESETS = 2;

export interface TriesEnv {
  readonly env: TapeEnv;
  readonly records: TapeRecords;
  readonly drives: Drives;
  readonly aside: SetAside;
  /**
   * Searches for the cartridge among those without barcodes. Returns whether it has examined any,
   * in which case loading is worth another try.
   */
  search(barcode: string): Promise<boolean>;
  /** Returns whether this damage has been confirmed before. */
  isProved(barcode: string, damage: TapeDamage): boolean;
  noteProved(barcode: string, damage: TapeDamage): void;
}

/** A failure that either the drive or the cartridge may have caused. */
interface AmbiguousFailure {
  readonly drive: number;
  readonly place: string;
  readonly work: Work;
  readonly error: Error;
}

export class Tries {
  readonly #ambiguousFailures: AmbiguousFailure[] = [];
  /** The drives that get no further attempt. */
  readonly #excluded: Set<number>;
  readonly #resets = new Map<number, number>();

  constructor(private readonly cartridgeSet: TriesEnv, private readonly request: DriveRequest) {
    this.#excluded = new Set(request.avoided);
  }

  /** The ambiguous failures that occurred at the same position as the most recent one. */
  get #latest(): AmbiguousFailure[] {
    return this.#ambiguousFailures.filter(({ place }) =>
      place === this.#ambiguousFailures.at(-1)!.place
    );
  }

  get #isAlone(): boolean {
    return this.cartridgeSet.aside.drivesInService().length === 1;
  }

  get #avoided(): Set<number> {
    const suspects = this.#isAlone ? [] : this.#latest.map(({ drive }) => drive);
    return new Set([...this.#excluded, ...suspects]);
  }

  /**
   * Acquires a drive with the cartridge loaded. The caller must then pass the lease to `worked` or
   * `failed`.
   */
  async lease(): Promise<Lease> {
    const { cartridgeSet, request } = this;
    for (;;) {
      try {
        return await cartridgeSet.drives.lease({ ...request, avoided: this.#avoided });
      } catch (e) {
        if (e instanceof AbsentCartridge && await cartridgeSet.search(request.barcode)) continue;
        // The caller will continue with another cartridge, so no second drive will test this one.
        // Set aside the drives that have failed so far, or the caller would meet the same faulty
        // drive again and again.
        if (e instanceof NoSpareDrive) this.#blameDrives(null);
        if (e instanceof DeviceError && e.scope === "cartridge") throw this.#setAside("load", e);
        if (!(e instanceof LoadFailure)) throw e;
        this.#classifyFailure(e.drive, "load", e, e.isStuck);
      }
    }
  }

  get #work(): Work {
    return this.request.purpose === "write" || this.request.purpose === "label" ? "write" : "read";
  }

  worked({ drive }: Lease): void {
    const parts = [this.#pathOf(drive), cartridgePart(this.request.barcode)];
    this.cartridgeSet.aside.worked(parts, this.request.purpose === "recall" ? "load" : this.#work);
    this.#blameDrives(drive);
  }

  /**
   * Handles a failure of the work. Throws the final error, unless the work should be tried again.
   */
  async failed(lease: Lease, e: unknown): Promise<void> {
    if (!(e instanceof DeviceError || e instanceof TapeDamage)) throw e;
    this.#classifyFailure(lease.drive, this.#work, e, false);
    await lease.close();
  }

  #classifyFailure(drive: number, work: Work, e: DeviceError | TapeDamage, isStuck: boolean): void {
    const { aside, env: { monitor, name } } = this.cartridgeSet;
    const scope = e instanceof TapeDamage ? "medium" : e.scope,
      resets = this.#resets.get(drive) ?? 0;
    if (scope === "moment" && resets < MOST_RESETS) {
      this.#resets.set(drive, resets + 1);
      return monitor.log(`warning: target ${name}: ${e.message}: it is tried again`);
    }
    if (scope === "moment" || scope === "drive" || isStuck) {
      aside.add(this.#pathOf(drive), { work, reason: e.message });
      this.#excluded.add(drive);
    } else {
      this.#noteAmbiguous({
        drive,
        work,
        error: e,
        place: e instanceof TapeDamage ? e.place : work,
      });
    }
    if (isStuck) throw this.#setAside("load", new Error(`it is stuck in ${this.#pathOf(drive)}`));
    if (aside.drivesToUse(this.#avoided).length > 0) return;
    const last = this.#ambiguousFailures.at(-1);
    if (last === undefined) throw new TapeError(e.message);
    const reason = `${last.error.message}; no second drive works, to try it there`;
    throw this.#setAside(last.work, new Error(reason));
  }

  /**
   * Records an ambiguous failure. Throws if the failures so far prove that the cartridge is at
   * fault.
   */
  #noteAmbiguous(ambiguous: AmbiguousFailure): void {
    const { cartridgeSet, request: { barcode } } = this, { drive, work, error } = ambiguous;
    this.#ambiguousFailures.push(ambiguous);
    const drives = this.#latest.map(({ drive }) => drive),
      others = drives.filter((d) => d !== drive);
    const isRepeated = drives.length - others.length > 1;
    if (isRepeated) this.#excluded.add(drive);
    // A `TapeDamage` needs no repetition in the same drive, because `Tape` has already tried the
    // read twice.
    const isProved = error instanceof TapeDamage
      ? this.#isAlone || cartridgeSet.isProved(barcode, error) || this.#isSecond(error)
      : this.#isAlone && isRepeated;
    if (!isProved && others.length === 0) return;
    cartridgeSet.aside.acquitDrives(barcode);
    if (!(error instanceof TapeDamage)) throw this.#setAside(work, error);
    cartridgeSet.noteProved(barcode, error);
    throw error;
  }

  /**
   * Returns whether another drive has already failed at this pack, so that `TapeDamage` in this
   * drive confirms the fault. That other drive returned wrong bytes, and second_drive.ts has put it
   * into `request.avoided`.
   */
  #isSecond({ kind }: TapeDamage): boolean {
    return kind === "spot" && (this.request.avoided?.size ?? 0) > 0;
  }

  /**
   * Sets aside each drive that had an ambiguous failure, except `sound`. That is the drive in which
   * the work has succeeded, or null if the work is being abandoned.
   */
  #blameDrives(sound: number | null): void {
    const { barcode } = this.request;
    for (const { drive, work, error } of this.#ambiguousFailures.splice(0)) {
      if (drive === sound) continue;
      const reason = `it has failed with cartridge ${barcode}: ${reasonAbout(barcode, error)}`;
      this.cartridgeSet.aside.add(this.#pathOf(drive), { work, reason, cartridge: barcode });
    }
  }

  #setAside(work: Work, cause: Error): UnfitCartridge {
    const { aside, records } = this.cartridgeSet, { barcode } = this.request;
    const reason = reasonAbout(barcode, cause);
    // Set the cartridge aside only if it is in the records. An unrecorded cartridge is not chosen
    // for reading or writing packs, so there is no need to avoid it.
    if (records.exist() && records.cartridge(barcode) !== null) {
      aside.add(cartridgePart(barcode), { work, reason });
    }
    return new UnfitCartridge(`cartridge ${barcode}: ${reason}`);
  }

  #pathOf(drive: number): string {
    return this.cartridgeSet.env.host.drives[drive].path;
  }
}

/** Returns an error's message without the leading "cartridge BARCODE". */
export function reasonAbout(barcode: string, { message }: Error): string {
  const name = `cartridge ${barcode}`;
  return message.startsWith(name)
    ? message.slice(name.length).replace(/^[,:]/, "").trim()
    : message;
}
