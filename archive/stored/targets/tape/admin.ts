/**
 * Implements the subcommands of `scoutfs archive tape` that list, label, export, import and forget
 * cartridges, and save a checkpoint. rebuild.ts rebuilds the records.
 *
 * Invariant: a label is written only on a blank tape, a scratch tape of `tape test`, or a cartridge
 * of this set that holds no pack.
 */

import { newId } from "../../../base/env.ts";
import { isSameBarcode, matching } from "./barcodes.ts";
import {
  type CartridgeOutcome,
  type CartridgeResult,
  isInDoubt,
  TapeCommand,
  TapeCommandError,
} from "./command.ts";
import type { Lease } from "./drives.ts";
import { ClosedCartridge, type EmptyCartridge, requireNoPacks } from "./empty_cartridge.ts";
import { command, type Element, TapeError } from "./hardware.ts";
import type { TapeFileHead } from "./layout.ts";
import { freeIn } from "./loader.ts";
import { Rebuild } from "./rebuild.ts";
import type { Cartridge } from "./records.ts";
import { collectManifests, salvage, unreadableText } from "./salvage.ts";
import { cartridgePart } from "./set_aside.ts";
import { type CartridgeSet, describe } from "./cartridge_set.ts";
import { isScratch, type Tape, TapeDamage } from "./tape.ts";
import type { Writer } from "./writer.ts";

export interface ListedCartridge {
  readonly barcode: string;
  /** `unknown` means that the cartridge is in the library, but not in the records. */
  readonly state: Cartridge["state"] | "empty" | "unread" | "unknown";
  /** Null if the cartridge is outside the library, or if no library was asked. */
  readonly place: Pick<Element, "kind" | "nr"> | null;
  /** The number of packs on the cartridge that have not been removed. */
  readonly packs: number;
  /** The size of those packs. */
  readonly bytes: number;
  /** The size of all packs that were written to the cartridge, including removed ones. */
  readonly written: number;
  readonly trouble: string | null;
}

export class TapeAdmin {
  readonly #tapes: TapeCommand;

  constructor(
    private readonly cartridgeSet: CartridgeSet,
    private readonly writer: Writer,
    private readonly dryRun: boolean,
    tell: (result: CartridgeResult) => void,
  ) {
    this.#tapes = new TapeCommand(cartridgeSet, dryRun, tell);
  }

  /** Returns the sorted barcodes of this target's cartridges that can be loaded. */
  async #inside(): Promise<string[]> {
    const isPresent = await this.cartridgeSet.loader.presence();
    return [...await this.#tapes.inventory()].filter(([barcode, { kind }]) =>
      kind !== "mail" && isPresent(barcode)
    )
      .map(([barcode]) => barcode).sort();
  }

  async list({ asksLibrary = true } = {}): Promise<ListedCartridge[]> {
    const { aside, records } = this.cartridgeSet;
    const inventory = asksLibrary ? await this.#tapes.inventory() : new Map<string, Element>();
    const faults = aside.faults(), disabled = aside.disabled();
    const known = new Map((records.exist() ? records.cartridges() : []).map((c) => [c.barcode, c]));
    return [...new Set([...known.keys(), ...inventory.keys()])].sort().map((barcode) => {
      const element = inventory.get(barcode), c = known.get(barcode);
      const { objects: packs = 0, bytes = 0 } = c ? records.amountOn(barcode) : {};
      const isEmpty = c?.state === "open" && c.files === 1, part = cartridgePart(barcode);
      const fault = faults.get(part), setAside = fault && `it is set aside: ${fault.reason}`;
      const troubles = [disabled.includes(part) && "it is out of service", c?.trouble, setAside];
      return {
        barcode,
        state: c?.isUnread ? "unread" : isEmpty ? "empty" : c?.state ?? "unknown",
        place: element ? { kind: element.kind, nr: element.nr } : null,
        ...{
          packs,
          bytes,
          written: c?.bytes ?? 0,
          trouble: troubles.filter(Boolean).join("; ") || null,
        },
      };
    });
  }

  /**
   * Throws if this target has no records yet, and would take a cartridge that `other` still uses.
   * Both would then have one set of cartridges, and each would apply the other's checkpoints. If
   * the records of `other` cannot be read, assume that `other` uses every cartridge that its
   * `barcodes` match.
   */
  async requireApartFrom(
    other: CartridgeSet,
    verb: "label" | "rebuild",
    named: readonly string[],
  ): Promise<void> {
    if (this.cartridgeSet.records.exist()) return;
    const { owns, name } = other.env, theirs = cartridgesOf(other)?.filter(owns);
    if (theirs?.length === 0) return;
    // A first rebuild reads the whole library, even if cartridges are named.
    const takesAll = verb === "rebuild" || named.length === 0;
    const wanted = takesAll ? [...named, ...(await this.#tapes.inventory()).keys()] : named;
    const shared = wanted.find((barcode) =>
      theirs?.some((b) => isSameBarcode(b, barcode)) ?? owns(barcode)
    );
    if (shared === undefined) return;
    const whose = theirs === undefined
      ? `may belong to target ${name}, whose records cannot be read`
      : `belongs to target ${name}`;
    const advice = "give the targets `barcodes` that do not overlap, and use blank cartridges";
    throw new TapeError(`cartridge ${shared} ${whose}: ${advice}`);
  }

  // ---- labelling ----

  /**
   * Labels the named cartridges. The default is this target's cartridges that can be loaded and are
   * not in the records.
   */
  async label(named: readonly string[], reuses: boolean): Promise<void> {
    this.#tapes.requireNames(named);
    if (this.cartridgeSet.records.exist()) this.cartridgeSet.requireRecords();
    const barcodes = named.length > 0
      ? named
      : (await this.#inside()).filter((b) => !this.#tapes.known(b));
    await this.#tapes.each(barcodes, async (barcode) => {
      if (this.#tapes.known(barcode) === null) return await this.#labelNew(barcode);
      return reuses ? await this.#reuse(barcode) : ["already", "it is labelled already"];
    });
  }

  async #labelNew(barcode: string): Promise<CartridgeOutcome> {
    const { cartridgeSet } = this, { records } = cartridgeSet;
    await this.#tapes.find(barcode);
    if (this.dryRun) return ["done", "would be labelled if it is blank"];
    const set = () => records.exist() ? records.get("set") : null;
    const isOwn = (label: Tape["label"]): label is TapeFileHead =>
      typeof label === "object" && label.set === set();
    const label = await this.#writeLabel(barcode, async (lease) => {
      const { tape } = lease, { label } = tape;
      if (isScratch(label)) return true;
      if (!isOwn(label)) return await lease.unload().then(() => false);
      // Label the tape again if an earlier attempt was interrupted before it wrote the label's file
      // mark.
      if (label.file === 0 && await isUnfinished(tape)) return true;
      await lease.close();
      return false;
    });
    if (label === null) return ["done", "labelled"];
    if (isOwn(label)) {
      const own = isSameBarcode(label.barcode, barcode) ? label.barcode : barcode;
      const unreadable = unreadableText(await salvage(cartridgeSet, own));
      await collectManifests(cartridgeSet, own);
      return ["already", `it was labelled already, and is in the records now${unreadable}`];
    }
    if (typeof label === "object" && set() === null) {
      const advice = `to use it run ${command("rebuild")}; else name only blank cartridges`;
      throw new TapeCommandError(`cartridge ${barcode} has an archive: ${advice}`);
    }
    throw new TapeError(
      `it is ${describe(label, set())}, and is left alone; only blank ones are labelled`,
    );
  }

  /**
   * Loads the cartridge, and labels it if `mayErase` agrees. Returns null on success, and otherwise
   * the tape's existing label.
   */
  #writeLabel(barcode: string, mayErase: (lease: Lease) => Promise<boolean>) {
    const { cartridgeSet } = this, { records, env: { random } } = cartridgeSet, ids: string[] = [];
    return cartridgeSet.look({ barcode, purpose: "label" }, async (lease) => {
      const { tape } = lease, isBegun = ids.includes((tape.label as TapeFileHead).cartridge);
      if (!isBegun && !await mayErase(lease)) return tape.label;
      if (tape.drive.isProtected) {
        await lease.unload();
        throw new TapeError("it is write-protected: take the protection off");
      }
      records.create();
      records.atomically(() => records.set("set", records.get("set") ?? newId(random)));
      const set = records.get("set")!, id = newId(random), serial = records.nextSerial();
      ids.push(id);
      await tape.overwrite({ set, cartridge: id, barcode, file: 0, serial, kind: "label" });
      if (typeof await tape.scan(0) === "string") {
        throw new TapeError("its label does not read back");
      }
      records.change(() => {
        records.put({ barcode, id, serial, state: "open", files: 1, last: 0, bytes: 0 });
      });
      cartridgeSet.showTroubles(barcode);
      return null;
    });
  }

  async #reuse(barcode: string): Promise<CartridgeOutcome> {
    const { cartridgeSet, writer } = this, { state } = cartridgeSet.known(barcode);
    requireNoPacks(cartridgeSet, barcode);
    cartridgeSet.requireInService(barcode);
    if (this.dryRun) return ["done", "would be erased and labelled"];
    return await writer.alone(async () => {
      const closed = await ClosedCartridge.close(cartridgeSet, barcode, { mustRead: true });
      const empty = await closed.proveEmpty(writer).catch((e: unknown) => {
        // The cartridge cannot be reused, so undo its closing unless it has a fault. It may be the
        // only cartridge that still has free space.
        if (!cartridgeSet.known(barcode).trouble) {
          cartridgeSet.records.change(() => cartridgeSet.records.update(barcode, { state }));
        }
        throw e;
      });
      await this.#erase(empty);
      if (empty.isCheckpointDue) await writer.save();
      return ["done", "labelled"];
    });
  }

  async #erase({ barcode }: EmptyCartridge): Promise<void> {
    const { cartridgeSet } = this;
    await this.#writeLabel(barcode, async (lease) => {
      if (!isScratch(lease.tape.label)) await cartridgeSet.requireOwn(lease, barcode);
      requireNoPacks(cartridgeSet, barcode);
      return true;
    });
  }

  // ---- moving ----

  #isSaveDue(): boolean {
    const { records } = this.cartridgeSet;
    return records.get("unsavedSince") !== null || records.isCheckpointLost();
  }

  /**
   * Writes a checkpoint if the records have changes that are not on tape, or if the last checkpoint
   * was lost. Returns whether one was due. Throws if a cartridge that a rebuild has not read may
   * have a newer catalog, because the new checkpoint would supersede that catalog.
   */
  async save(): Promise<boolean> {
    const records = this.cartridgeSet.requireRecords();
    if (!this.#isSaveDue()) return false;
    if (records.isCheckpointDoubted()) {
      throw new TapeError(
        `${
          command("rebuild")
        } has not read all cartridges yet, and one may have a newer catalog: ` +
          "repeat it, or run `scoutfs archive run --once` if the volume is intact",
      );
    }
    if (!this.dryRun) await this.writer.alone(() => this.writer.save());
    return true;
  }

  /**
   * Raises an alert if saving fails, which makes the command fail at its end. It does not throw,
   * since that failure may be the reason for exporting a cartridge.
   */
  async #saveOrAlert(where: string): Promise<void> {
    const { monitor } = this.cartridgeSet.env, subject = "saving the catalog";
    await this.save().then(() => monitor.clear(subject), (e: unknown) => {
      if (!(e instanceof TapeError)) throw e;
      monitor.raise(subject, `the newest catalog is not ${where}: ${e.message}`);
    });
  }

  async export(barcodes: readonly string[]): Promise<void> {
    const { cartridgeSet } = this, { records } = cartridgeSet;
    if (barcodes.some((barcode) => this.#tapes.known(barcode)?.state === "open")) {
      await this.#saveOrAlert("on tape");
    }
    await this.#tapes.each(barcodes, async (barcode) => {
      const element = (await this.#tapes.inventory()).get(barcode),
        known = this.#tapes.known(barcode);
      if (element?.kind === "mail") return ["already", `it is in mail slot ${element.nr}`];
      const drive = await this.#tapes.find(barcode);
      if (this.dryRun) return ["done", "would be exported"];
      if (this.#tapes.library === null) {
        await cartridgeSet.look({ barcode, purpose: "read" }, (l) => l.unload());
      } else if (drive !== null) await cartridgeSet.drives.empty(drive);
      const to = await this.#tapes.library?.moveToFree(
        "mail",
        (elements) => inSlot(elements, barcode),
      );
      // Clear an open cartridge's `trouble`, and with it the alert: an exported cartridge is not
      // written to anyway. But if packs on the cartridge are recorded as lost, keep the trouble
      // until the right tape has been loaded.
      if (known?.state === "open" && !Number.isInteger(known.lostFrom)) {
        cartridgeSet.note(barcode, { trouble: null, mistakenAt: null });
      }
      cartridgeSet.aside.remove((part) => part === cartridgePart(barcode));
      // If the exported cartridge holds the newest checkpoint, schedule another checkpoint, so that
      // the catalog is also on a cartridge in the library. Recording an empty change does that.
      if (known !== null && known.id === records.get("saved")?.cartridge) records.change(() => {});
      return ["done", to ? `exported to mail slot ${to.nr}` : "ejected"];
    });
    // A rebuild learns of an absent cartridge only from a checkpoint in the library, so write one now.
    if (this.#tapes.library !== null && barcodes.some((barcode) => this.#tapes.known(barcode))) {
      await this.#saveOrAlert("on a cartridge in the library");
    }
  }

  /**
   * Imports the named cartridges, or by default this target's cartridges in the mail slots. A
   * cartridge that is in the records is also loaded and checked if it was named, has a `trouble`,
   * or is unread or unseen. The check clears its alert.
   */
  async import(named: readonly string[]): Promise<void> {
    this.#tapes.requireNames(named);
    const waiting = [...await this.#tapes.inventory()].flatMap(([b, { kind }]) =>
      kind === "mail" ? b : []
    );
    await this.#tapes.each(named.length > 0 ? named : waiting, async (barcode) => {
      if (!waiting.includes(barcode)) await this.#tapes.find(barcode);
      if (this.dryRun) return ["done", "would be imported"];
      await this.#tapes.library?.moveToFree("slot", (elements) => inMailSlot(elements, barcode));
      const known = this.#tapes.known(barcode);
      if (known === null) {
        return ["done", `imported; run ${command("label")} if it is new, else \`rebuild\``];
      }
      const isToBeChecked = named.length > 0 || known.trouble || isInDoubt(known);
      return ["done", `imported${isToBeChecked ? await this.#check(barcode) : ""}`];
    });
  }

  /**
   * Loads and checks a cartridge, and clears its trouble. Returns text to append to the result's
   * message.
   */
  async #check(barcode: string): Promise<string> {
    const { cartridgeSet } = this;
    cartridgeSet.requireInService(barcode);
    await cartridgeSet.useAtOnce({ barcode, purpose: "read" }, async ({ tape }) => {
      const { lostFrom, last } = this.#tapes.known(barcode)!;
      if (Number.isInteger(lostFrom)) await tape.recognize(last);
    });
    cartridgeSet.note(barcode, { trouble: null, lostFrom: null, writeFailures: 0 });
    cartridgeSet.aside.remove((part) => part === cartridgePart(barcode));
    const unreadable = this.#tapes.known(barcode)!.isUnread
      ? await salvage(cartridgeSet, barcode)
      : [];
    await collectManifests(cartridgeSet, barcode);
    return unreadableText(unreadable);
  }

  // ---- records ----

  /**
   * Removes lost cartridges and their packs from the records. If such a cartridge is found and read
   * later, its packs are recorded again.
   */
  forget(barcodes: readonly string[]): Promise<void> {
    const { cartridgeSet } = this, { records } = cartridgeSet;
    return this.#tapes.each(barcodes, async (barcode) => {
      const { objects } = records.amountOn(cartridgeSet.known(barcode).barcode);
      if (this.dryRun) return ["done", `would be forgotten with its packs (${objects})`];
      await this.writer.alone(() => records.change(() => records.forget(barcode)));
      cartridgeSet.aside.setDisabled(cartridgePart(barcode), false);
      const advice = "`scoutfs archive verify` makes them anew from other copies";
      return ["done", `forgotten with its packs (${objects}); ${advice}`];
    });
  }

  rebuild(named: readonly string[]): Promise<void> {
    return new Rebuild(this.#tapes).run(named);
  }
}

/** Returns the barcodes in a target's records, or null if the records cannot be read. */
function cartridgesOf({ records }: CartridgeSet): string[] | null {
  try {
    return records.exist() ? records.cartridges().map(({ barcode }) => barcode) : [];
  } catch (e) {
    if (e instanceof TapeError) return null;
    throw e;
  }
}

const isUnfinished = (tape: Tape): Promise<boolean> =>
  tape.scan(0).then((found) => found === "unmarked", (e: unknown) => {
    if (!(e instanceof TapeDamage)) throw e;
    return e.kind === "no end";
  });

function inSlot(elements: Element[], barcode: string): Element {
  const [from] = matching(
    elements.filter(({ kind }) => kind === "slot"),
    (e) => e.barcode ?? "",
    barcode,
  );
  if (from === undefined) throw new TapeError("it was loaded again: try it once more");
  return from;
}

function inMailSlot(elements: Element[], barcode: string): Element | null {
  const [from] = matching(
    elements.filter(({ kind }) => kind === "mail"),
    (e) => e.barcode ?? "",
    barcode,
  );
  if (from === undefined) return null;
  // Keep a slot free for each cartridge that is in a drive.
  const loaded = elements.filter((e) => e.kind === "drive" && e.barcode !== null);
  if (freeIn(elements, "slot").length > loaded.length) return from;
  throw new TapeError("no slot is free: export another cartridge");
}
