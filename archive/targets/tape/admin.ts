/**
 * What an administrator does with cartridges. Each is told of by itself, so that one that fails
 * holds up no other.
 *
 * Invariant: a label is written only on a blank or scratch tape, or on one of this set that has no
 * pack.
 */

import { newId } from "../../base/env.ts";
import { DamageError } from "../../base/errors.ts";
import type { Lease } from "./drives.ts";
import { type Element, TapeError } from "./hardware.ts";
import { type Head, isBarcode } from "./layout.ts";
import { freeIn, Library } from "./loader.ts";
import { readManifests } from "./manifests.ts";
import type { Cartridge } from "./records.ts";
import { command, describe, type Shelf } from "./shelf.ts";
import { isScratch } from "./tape.ts";
import { NoCartridge, type Writer } from "./writer.ts";

export interface Deed {
  readonly barcode: string;
  readonly result: "done" | "already" | "failed";
  /** A whole line. */
  readonly message: string;
}

export interface Listed {
  readonly barcode: string;
  /** `unknown`: it is in the library, and not in the records. */
  readonly state: Cartridge["state"] | "empty" | "unread" | "unknown";
  /** Null: outside the library, or there is none. */
  readonly place: Pick<Element, "kind" | "nr"> | null;
  /** Of its packs that are not removed, and the bytes of all that were written. */
  readonly packs: number;
  readonly bytes: number;
  readonly written: number;
  readonly trouble: string | null;
}

type Outcome = [result: "done" | "already", what: string];

const NO_LABEL_YET = {
  ...{ id: "", serial: 0, files: 0, last: 0, bytes: 0 },
  state: "closed",
  isUnread: true,
} as const;

const isInDoubt = (cartridge: Cartridge | null): boolean =>
  cartridge === null || cartridge.isUnread === true || cartridge.isUnseen === true;

/** It ends the whole command. */
class Refusal extends TapeError {}

export class TapeAdmin {
  readonly #library: Library | null;

  constructor(
    private readonly shelf: Shelf,
    private readonly writer: Writer,
    private readonly dryRun: boolean,
    private readonly tell: (deed: Deed) => void,
  ) {
    this.#library = shelf.loader instanceof Library ? shelf.loader : null;
  }

  async #each(barcodes: Iterable<string>, work: (barcode: string) => Promise<Outcome>) {
    for (const barcode of barcodes) {
      const subject = `cartridge ${barcode}`;
      try {
        if (!isBarcode(barcode)) throw new TapeError("a barcode has up to 32 of A-Z, 0-9, _ and -");
        if (!this.shelf.env.owns(barcode)) throw new TapeError("it does not match `barcodes`");
        const [result, what] = await work(barcode);
        this.tell({ barcode, result, message: `${subject}: ${what}` });
      } catch (e) {
        if (e instanceof Refusal || !(e instanceof TapeError || e instanceof DamageError)) throw e;
        const message = e.message.startsWith(subject) ? e.message : `${subject}: ${e.message}`;
        this.tell({ barcode, result: "failed", message });
      }
    }
  }

  #known(barcode: string): Cartridge | null {
    return this.shelf.records.exist() ? this.shelf.records.cartridge(barcode) : null;
  }

  /** The places of the library that have a cartridge of this target, by barcode. */
  async #inventory(): Promise<Map<string, Element>> {
    const own = (await this.#library?.status() ?? [])
      .filter(({ barcode }) => isBarcode(barcode) && this.shelf.env.owns(barcode!));
    return new Map(own.map((element) => [element.barcode!, element]));
  }

  /** Sorted. */
  async #inside(): Promise<string[]> {
    const isPresent = await this.shelf.loader.presence();
    return [...(await this.#inventory()).keys()].filter(isPresent).sort();
  }

  #requireNames(named: readonly string[]): void {
    if (named.length > 0 || this.#library !== null) return;
    throw new TapeError("name the cartridges: without a changer no barcodes are read");
  }

  async list(): Promise<Listed[]> {
    const { records } = this.shelf, inventory = await this.#inventory();
    const known = new Map((records.exist() ? records.cartridges() : []).map((c) => [c.barcode, c]));
    return [...new Set([...known.keys(), ...inventory.keys()])].sort().map((barcode) => {
      const element = inventory.get(barcode), c = known.get(barcode);
      const { objects: packs = 0, bytes = 0 } = c ? records.amountOn(barcode) : {};
      const isEmpty = c?.state === "open" && c.files === 1;
      return {
        barcode,
        state: c?.isUnread ? "unread" : isEmpty ? "empty" : c?.state ?? "unknown",
        place: element ? { kind: element.kind, nr: element.nr } : null,
        ...{ packs, bytes, written: c?.bytes ?? 0, trouble: c?.trouble ?? null },
      };
    });
  }

  // ---- labelling ----

  /** Without names, all in the library that the records do not know. */
  async label(named: readonly string[], reuses: boolean): Promise<void> {
    this.#requireNames(named);
    if (this.shelf.records.exist()) this.shelf.requireRecords();
    const barcodes = named.length > 0
      ? named
      : (await this.#inside()).filter((b) => !this.#known(b));
    await this.#each(barcodes, async (barcode) => {
      if (this.#known(barcode) === null) return await this.#labelNew(barcode);
      return reuses ? await this.#reuse(barcode) : ["already", "it is labelled already"];
    });
  }

  async #labelNew(barcode: string): Promise<Outcome> {
    const { shelf } = this, { records } = shelf;
    await shelf.loader.driveOf(barcode);
    if (this.dryRun) return ["done", "would be labelled if it is blank"];
    using lease = await shelf.drives.lease({ barcode, purpose: "label" });
    const { label } = lease.tape, set = records.exist() ? records.get("set") : null;
    if (isScratch(label)) return await this.#writeLabel(lease, barcode);
    if (typeof label === "object" && label.set === set) {
      await shelf.requireOwn(lease, barcode);
      await shelf.readToEnd(lease.tape);
      await readManifests(shelf.env, records, lease.tape);
      return ["already", "it was labelled already, and is in the records now"];
    }
    await lease.unload();
    if (typeof label === "object" && set === null) {
      const advice = `to use it run ${command("rebuild")}; else name only blank cartridges`;
      throw new Refusal(`cartridge ${barcode} has an archive: ${advice}`);
    }
    throw new TapeError(
      `it is ${describe(label, set)}, and is left alone; only blank ones are labelled`,
    );
  }

  async #writeLabel(lease: Lease, barcode: string): Promise<Outcome> {
    const { records, env: { random } } = this.shelf, { tape } = lease;
    if (tape.drive.isProtected) {
      await lease.unload();
      throw new TapeError("it is write-protected: take the protection off");
    }
    records.create();
    records.atomically(() => records.set("set", records.get("set") ?? newId(random)));
    const set = records.get("set")!, id = newId(random), serial = records.nextSerial();
    await tape.overwrite({ set, cartridge: id, barcode, file: 0, serial, kind: "label" });
    if (typeof await tape.scan(0) === "string") throw new TapeError("its label does not read back");
    records.change(() => {
      records.put({ barcode, id, serial, state: "open", files: 1, last: 0, bytes: 0 });
    });
    return ["done", "labelled"];
  }

  #requireNoPacks(barcode: string): void {
    const { objects } = this.shelf.records.amountOn(barcode);
    if (objects > 0) throw new TapeError(`it has packs (${objects}): drain it first`);
  }

  async #reuse(barcode: string): Promise<Outcome> {
    const { shelf, writer } = this, { records } = shelf;
    this.#requireNoPacks(barcode);
    if (this.dryRun) return ["done", "would be erased and labelled"];
    return await writer.alone(async () => {
      records.change(() => records.update(barcode, { state: "closed" }));
      // A rebuild has to learn elsewhere that it is free, and to find the catalog there.
      const isSaved = await writer.save().then(() => true, (e: unknown) => {
        if (!(e instanceof NoCartridge)) throw e;
        return false;
      });
      const outcome = await this.#relabel(barcode);
      if (!isSaved) await writer.save();
      return outcome;
    });
  }

  async #relabel(barcode: string): Promise<Outcome> {
    using lease = await this.shelf.open({ barcode, purpose: "write" });
    // It may have packs of which the records have not heard.
    await this.shelf.readToEnd(lease.tape);
    this.#requireNoPacks(barcode);
    return await this.#writeLabel(lease, barcode);
  }

  // ---- moving ----

  /** Writes a checkpoint, if anything is not on tape. */
  async save(): Promise<boolean> {
    const isDue = this.shelf.requireRecords().get("unsavedSince") !== null;
    if (isDue && !this.dryRun) await this.writer.alone(() => this.writer.save());
    return isDue;
  }

  async export(barcodes: readonly string[]): Promise<void> {
    const { shelf } = this, { records } = shelf;
    if (barcodes.some((barcode) => this.#known(barcode)?.state === "open")) {
      // Which may be why the cartridge has to come out.
      await this.save().catch((e: unknown) => {
        if (!(e instanceof TapeError)) throw e;
        shelf.env.monitor.log(`warning: the newest catalog is not on tape: ${e.message}`);
      });
    }
    await this.#each(barcodes, async (barcode) => {
      const element = (await this.#inventory()).get(barcode), known = this.#known(barcode);
      if (element?.kind === "mail") return ["already", `it is in mail slot ${element.nr}`];
      const drive = await shelf.loader.driveOf(barcode);
      if (this.dryRun) return ["done", "would be exported"];
      if (drive !== null) {
        using lease = await shelf.drives.lease({ barcode, purpose: "read" });
        await lease.unload();
      }
      const moved = await this.#library?.move((elements) => toMailSlot(elements, barcode));
      // Outside, it keeps nothing from being written.
      if (known?.state === "open") shelf.note(barcode, { trouble: null, mistakenAt: null });
      // The library is to keep a cartridge with the catalog.
      if (known !== null && known.id === records.get("saved")?.cartridge) records.change(() => {});
      return ["done", moved ? `exported to mail slot ${moved[1].nr}` : "ejected"];
    });
  }

  /** Without names, all in the mail slots. Named ones are loaded and checked, which ends an alert. */
  async import(named: readonly string[]): Promise<void> {
    this.#requireNames(named);
    const inMail = (await this.#inventory()).values().filter(({ kind }) => kind === "mail");
    const waiting = [...inMail.map(({ barcode }) => barcode!)];
    await this.#each(named.length > 0 ? named : waiting, async (barcode) => {
      if (!waiting.includes(barcode)) await this.shelf.loader.driveOf(barcode);
      if (this.dryRun) return ["done", "would be imported"];
      await this.#library?.move((elements) => fromMailSlot(elements, barcode));
      const known = this.#known(barcode);
      if (known === null) {
        return ["done", `imported; run ${command("label")} if it is new, else \`rebuild\``];
      }
      if (named.length > 0 || known.trouble || isInDoubt(known)) await this.#check(barcode);
      return ["done", "imported"];
    });
  }

  async #check(barcode: string): Promise<void> {
    const { shelf } = this;
    using lease = await shelf.drives.lease({ barcode, purpose: "read" });
    if ((await shelf.requireOwn(lease, barcode)).isUnread) await shelf.readToEnd(lease.tape);
    await readManifests(shelf.env, shelf.records, lease.tape);
    shelf.note(barcode, { trouble: null, writeFailures: 0 });
  }

  // ---- records ----

  /** For a cartridge that is lost. Reading it brings its packs back. */
  forget(barcodes: readonly string[]): Promise<void> {
    const { shelf } = this, { records } = shelf;
    return this.#each(barcodes, async (barcode) => {
      const { objects } = records.amountOn(shelf.known(barcode).barcode);
      if (this.dryRun) return ["done", `would be forgotten with its packs (${objects})`];
      await this.writer.alone(() => records.change(() => records.forget(barcode)));
      const advice = "`scoutfs archive verify` makes them anew from other copies";
      return ["done", `forgotten with its packs (${objects}); ${advice}`];
    });
  }

  /**
   * Reads the named cartridges, then those in the library that may have what the records lack. The
   * highest barcode is likely to have the newest checkpoint, after which the full ones need only show
   * their labels and their manifests.
   */
  async rebuild(named: readonly string[]): Promise<void> {
    const { shelf } = this, { records } = shelf;
    this.#requireNames(named);
    const isAnew = !records.exist() || records.get("isPartial") === true;
    const rest = named.length === 0 || isAnew ? (await this.#inside()).reverse() : [];
    if (isAnew && !this.dryRun) {
      records.create();
      records.set("isPartial", true);
    }
    const read = new Set<string>();
    const isDue = (b: string) => !read.has(b) && isInDoubt(this.#known(b));
    function* due(): Generator<string> {
      for (let b; (b = named.find((b) => !read.has(b)) ?? rest.find(isDue)) !== undefined;) {
        read.add(b);
        yield b;
      }
    }
    const lanes = shelf.env.host.drives.map(() =>
      this.#each(due(), (b) => this.#read(b, named.includes(b)))
    );
    await Promise.allSettled(lanes);
    await Promise.all(lanes);
    if (this.dryRun) return;
    records.set("isPartial", null);
    if (!records.exist()) throw new TapeError("no cartridge has an archive");
    for (const barcode of shelf.unread()) {
      if (read.has(barcode)) continue;
      const advice = `run ${command(`rebuild ${barcode}`)} when it is there, or \`forget\``;
      const message = `cartridge ${barcode} may have newer packs, and was not read: ${advice}`;
      this.tell({ barcode, result: "failed", message });
    }
  }

  async #read(barcode: string, isNamed: boolean): Promise<Outcome> {
    const { shelf } = this, { records } = shelf;
    if (this.dryRun) return ["done", "would be read"];
    await shelf.loader.driveOf(barcode);
    // Should reading fail, it stays in the records as one that may have packs.
    if (records.cartridge(barcode) === null) records.put({ barcode, ...NO_LABEL_YET });
    using lease = await shelf.drives.lease({ barcode, purpose: "read" });
    if (records.cartridge(barcode)?.id === NO_LABEL_YET.id) records.forget(barcode);
    const { label } = lease.tape;
    const isOfASet = typeof label === "object" && !isScratch(label);
    if (isOfASet && records.get("set") === null) records.set("set", label.set);
    const set = records.get("set");
    if (records.cartridge(barcode) === null && (label as Head).set !== set) {
      return ["already", `it is ${describe(label, set)}`];
    }
    const { isUnread } = await shelf.requireOwn(lease, barcode);
    if (isUnread || isNamed) await shelf.readToEnd(lease.tape);
    await readManifests(shelf.env, records, lease.tape);
    return ["done", `read; packs on it: ${records.amountOn(barcode).objects}`];
  }
}

function toMailSlot(elements: Element[], barcode: string): [Element, Element] {
  const from = elements.find((e) => e.barcode === barcode && e.kind === "slot");
  const [to] = freeIn(elements, "mail");
  if (from === undefined) throw new TapeError("it was loaded again: try it once more");
  if (to !== undefined) return [from, to];
  throw new TapeError(`no mail slot is free: empty one, or take it out of slot ${from.nr}`);
}

function fromMailSlot(elements: Element[], barcode: string): [Element, Element] | null {
  const from = elements.find((e) => e.barcode === barcode && e.kind === "mail");
  if (from === undefined) return null;
  // The cartridges in the drives need a slot each.
  const free = freeIn(elements, "slot");
  const loaded = elements.filter((e) => e.kind === "drive" && e.barcode !== null);
  if (free.length > loaded.length) return [from, free[0]];
  throw new TapeError("no slot is free: export another cartridge");
}
