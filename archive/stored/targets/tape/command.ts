/**
 * Holds what the subcommands of `scoutfs archive tape` (admin.ts, rebuild.ts) share: finding a
 * target's cartridges, and reporting a result for each.
 *
 * Invariant: a cartridge that fails does not stop the others, unless it throws `TapeCommandError`.
 */

import { DamageError } from "../../../base/errors.ts";
import { matching } from "./barcodes.ts";
import type { CartridgeSet } from "./cartridge_set.ts";
import { AbsentCartridge, type Element, TapeError } from "./hardware.ts";
import { isBarcode } from "./layout.ts";
import { Library } from "./loader.ts";
import type { Cartridge } from "./records.ts";

export interface CartridgeResult {
  readonly barcode: string;
  readonly result: "done" | "already" | "failed";
  /** A complete line of output, including the cartridge's name. */
  readonly message: string;
}

export type CartridgeOutcome = [result: "done" | "already", what: string];

/** Whether the cartridge may hold files that the records lack. */
export const isInDoubt = (cartridge: Cartridge | null): boolean =>
  cartridge === null || cartridge.isUnread === true || cartridge.isUnseen === true;

/** An error that aborts the whole command, rather than only the work on one cartridge. */
export class TapeCommandError extends TapeError {}

export class TapeCommand {
  /** Null if the target has no changer. */
  readonly library: Library | null;

  constructor(
    readonly cartridgeSet: CartridgeSet,
    readonly dryRun: boolean,
    readonly tell: (result: CartridgeResult) => void,
  ) {
    this.library = cartridgeSet.loader instanceof Library ? cartridgeSet.loader : null;
  }

  /** Does `work` for one cartridge after another, and reports each result. */
  async each(barcodes: Iterable<string>, work: (barcode: string) => Promise<CartridgeOutcome>) {
    for (const barcode of barcodes) {
      const subject = `cartridge ${barcode}`;
      try {
        if (!isBarcode(barcode)) throw new TapeError("a barcode has up to 32 of A-Z, 0-9, _ and -");
        if (!this.cartridgeSet.env.owns(barcode)) {
          throw new TapeError("it does not match `barcodes`");
        }
        const [result, what] = await work(barcode);
        this.tell({ barcode, result, message: `${subject}: ${what}` });
      } catch (e) {
        if (
          e instanceof TapeCommandError || !(e instanceof TapeError || e instanceof DamageError)
        ) throw e;
        const message = e.message.startsWith(subject) ? e.message : `${subject}: ${e.message}`;
        this.tell({ barcode, result: "failed", message });
      }
    }
  }

  known(barcode: string): Cartridge | null {
    return this.cartridgeSet.records.exist() ? this.cartridgeSet.records.cartridge(barcode) : null;
  }

  /**
   * Returns where each of this target's cartridges is in the library. The key is the barcode as it
   * appears in the records, which may be longer or shorter than the one that the library reports.
   */
  async inventory(): Promise<Map<string, Element>> {
    const { records, env: { owns } } = this.cartridgeSet, inventory = new Map<string, Element>();
    const known = records.exist() ? records.cartridges().map(({ barcode }) => barcode) : [];
    const byBeginning = Map.groupBy(known, (barcode) => barcode.slice(0, 6));
    for (const element of await this.library?.status() ?? []) {
      const reported = element.barcode ?? "";
      const names = matching(byBeginning.get(reported.slice(0, 6)) ?? [], (name) => name, reported);
      const barcode = names.length === 1 ? names[0] : reported;
      if (isBarcode(barcode) && owns(barcode)) inventory.set(barcode, element);
    }
    return inventory;
  }

  /**
   * Returns the drive that holds the cartridge, or null if none does. Throws if the cartridge is
   * absent.
   */
  async find(barcode: string): Promise<number | null> {
    const { cartridgeSet } = this;
    if (this.dryRun) {
      const isUnknown = (await this.library?.unexamined(barcode) ?? []).length > 0;
      return isUnknown ? null : await cartridgeSet.loader.driveOf(barcode);
    }
    return await cartridgeSet.find(barcode).catch((e: unknown) => {
      if (!(e instanceof AbsentCartridge)) throw e;
      // Forget which cartridges without barcodes were examined, and search again. Somebody may have
      // swapped two such cartridges by hand.
      this.library?.forgetExamined();
      return cartridgeSet.find(barcode);
    });
  }

  requireNames(named: readonly string[]): void {
    if (named.length > 0 || this.library !== null) return;
    throw new TapeError("name the cartridges: without a changer no barcodes are read");
  }
}
