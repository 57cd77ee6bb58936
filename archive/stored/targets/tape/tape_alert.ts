/**
 * Acts on the TapeAlert flags that drives report (SSC-3, annex A). It stops writing to a worn
 * cartridge, raises an alert for a failing drive, and cleans a dirty drive.
 *
 * Invariant: a process cleans a drive at most once a day, since cleaning wears the heads.
 */

import { DAY_MS } from "../../../base/policy/units.ts";
import { msSince, type OpenDrive, type TapeEnv, TapeError } from "./hardware.ts";
import type { Loader } from "./loader.ts";

type TapeAlertScope = "cartridge" | "drive" | "cleaning" | "log";

const FLAGS: Record<number, readonly [TapeAlertScope, string] | undefined> = {
  1: ["log", "reading needs many retries"],
  2: ["log", "writing needs many retries"],
  3: ["log", "an error could not be corrected"],
  4: ["cartridge", "the cartridge is faulty"],
  5: ["log", "reading has failed"],
  6: ["log", "writing has failed"],
  7: ["cartridge", "the cartridge has reached the end of its life"],
  8: ["cartridge", "the cartridge is not fit for data"],
  9: ["log", "the cartridge is write-protected"],
  12: ["log", "the drive does not support this kind of cartridge"],
  13: ["cartridge", "the tape has snapped"],
  14: ["drive", "the tape has snapped inside the drive"],
  15: ["cartridge", "the cartridge's memory chip has failed"],
  16: ["log", "the cartridge was ejected by force"],
  17: ["log", "the drive can only read this kind of cartridge"],
  18: ["log", "the tape's directory is damaged, so seeking is slow"],
  19: ["log", "the cartridge is near the end of its life"],
  20: ["cleaning", "the drive needs cleaning now"],
  21: ["cleaning", "the drive is due for cleaning"],
  22: ["log", "the cleaning cartridge is used up"],
  23: ["log", "the cleaning cartridge is of a wrong kind"],
  26: ["drive", "a fan has failed"],
  27: ["drive", "a power supply has failed"],
  30: ["drive", "the drive has a hardware fault and needs a reset"],
  31: ["drive", "the drive has failed its self-test"],
  32: ["drive", "the connection to the host is faulty"],
  36: ["drive", "the drive is too hot"],
  37: ["drive", "the drive's voltage is out of range"],
  38: ["drive", "the drive predicts its own failure"],
  39: ["drive", "the drive needs diagnostics"],
  55: ["drive", "the drive could not load the cartridge"],
  56: ["drive", "the drive could not unload the cartridge"],
};

export const alertText = (flag: number): string =>
  `${FLAGS[flag]?.[1] ?? "see the drive's manual"} (TapeAlert ${flag})`;

/** Returns whether the flag requires more than a line in the log. */
export const isSerious = (flag: number): boolean => (FLAGS[flag]?.[0] ?? "log") !== "log";

/**
 * If cleaning fails, for example because no cleaning cartridge is available, it is retried at this
 * interval.
 */
const RETRY_MS = 600_000;

export class TapeAlerts {
  /** Why each drive needs cleaning, by drive number. */
  readonly #dirty = new Map<number, string>();
  /** When cleaning last failed, by drive number. */
  readonly #triedAt = new Map<number, number>();
  /** When each drive was last cleaned, by drive number. */
  readonly #cleanedAt = new Map<number, number>();
  readonly #seen = new Map<number, Set<number>>();

  constructor(
    private readonly env: TapeEnv,
    private readonly loader: Loader,
    private readonly onWorn: (barcode: string, reason: string) => void,
  ) {}

  /**
   * Reads a drive's flags and acts on them. The monitor's alerts are cleared only if `isAfterLoad`
   * is true. Reading the flags clears them in the drive, and the drive sets them again only at the
   * next load. So at other times, an absent flag does not prove that the problem is gone.
   */
  async check(nr: number, drive: OpenDrive, barcode: string, isAfterLoad: boolean): Promise<void> {
    const { host, monitor, name } = this.env, { path } = host.drives[nr];
    const flags = await drive.alerts(), subject = `drive ${path}`;
    if (flags === null) return;
    this.#seen.set(nr, new Set([...this.#seen.get(nr) ?? [], ...flags]));
    const about = (scope: TapeAlertScope) =>
      flags.filter((flag) => (FLAGS[flag]?.[0] ?? "log") === scope).map(alertText)
        .join("; ");
    const [notes, wear, faults, dirt] = (["log", "cartridge", "drive", "cleaning"] as const)
      .map(about);
    if (notes) monitor.log(`warning: target ${name}: ${path} with ${barcode}: ${notes}`);
    if (faults) monitor.raise(subject, `target ${name}: ${path}: ${faults}: have it checked`);
    else if (isAfterLoad) monitor.clear(subject);
    if (dirt) this.#dirty.set(nr, dirt);
    else if (isAfterLoad) {
      this.#dirty.delete(nr);
      monitor.clear(`cleaning ${path}`);
    }
    if (wear) this.onWorn(barcode, wear);
  }

  /**
   * Returns all flags that this process has read from a drive. Returns null if the drive has never
   * reported its flags, as when it lacks TapeAlert.
   */
  seenOn(nr: number): number[] | null {
    return this.#seen.has(nr) ? [...this.#seen.get(nr)!] : null;
  }

  /**
   * Cleans a drive that has asked for it, and raises an alert if that fails. It calls `close` to
   * close the drive first.
   */
  async cleanIfDue(nr: number, close: () => Promise<void>): Promise<void> {
    const { host, clock, monitor, name } = this.env, { path } = host.drives[nr];
    const isWithin = (times: Map<number, number>, ms: number) =>
      times.has(nr) && msSince(clock, times.get(nr)!) < ms;
    const dirt = this.#dirty.get(nr);
    if (dirt === undefined || isWithin(this.#triedAt, RETRY_MS)) return;
    try {
      if (isWithin(this.#cleanedAt, DAY_MS)) {
        throw new TapeError("cleaning has not helped: replace the cleaning cartridge");
      }
      const cleaner = await this.loader.cleaner();
      await close();
      await this.loader.clean(nr, cleaner);
      this.#cleanedAt.set(nr, clock.monotonic());
      this.#dirty.delete(nr);
      monitor.log(`target ${name}: cleaned ${path} with ${cleaner}`);
    } catch (e) {
      if (!(e instanceof TapeError)) throw e;
      this.#triedAt.set(nr, clock.monotonic());
      monitor.raise(`cleaning ${path}`, `target ${name}: ${path}: ${dirt}: ${e.message}`);
    }
  }
}
