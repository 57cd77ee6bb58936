/**
 * The cartridges of one target: getting one into a drive, and learning what is on it.
 *
 * Invariant: a cartridge is handed out only with the label that the records have for its barcode.
 */

import { DamageError } from "../../base/errors.ts";
import { arrivalOf, isNews, takeOver } from "./checkpoint.ts";
import { Drives, type Lease, type Want } from "./drives.ts";
import { ageOf, type TapeEnv, TapeError } from "./hardware.ts";
import type { Head } from "./layout.ts";
import { Library, type Loader, Operator } from "./loader.ts";
import { renewManifest } from "./manifests.ts";
import { type Cartridge, Records } from "./records.ts";
import type { Found, Tape } from "./tape.ts";
import { TapeAlerts } from "./tape_alert.ts";

/** The records say by now what is wrong with the cartridge, so another may be tried. */
export class UnfitCartridge extends TapeError {}

/** For so long a slot with a wrong tape is not tried again. */
const MISTAKEN_MS = 600_000;

export const command = (words: string): string => `\`scoutfs archive tape ${words}\``;

/** What a tape is that is not the wanted one. */
export function describe(label: Tape["label"], set: string | null): string {
  if (label === "blank") return "a blank tape";
  if (label === "foreign") return "a tape of another program";
  if (label.kind === "test") return "a scratch tape of `tape test`";
  if (label.set !== set) return `a tape of another archive (${label.barcode})`;
  return `a tape that was labelled ${label.barcode}`;
}

export class Shelf implements Disposable {
  readonly records: Records;
  readonly loader: Loader;
  readonly alerts: TapeAlerts;
  readonly drives: Drives;
  /** Subjects of the alerts that `showTroubles` has raised. */
  #alerts = new Set<string>();

  constructor(readonly env: TapeEnv) {
    const { changer } = env.host;
    this.records = new Records(env);
    this.loader = changer === null ? new Operator(env) : new Library(env, changer);
    this.alerts = new TapeAlerts(env, this.loader, (barcode, reason) => {
      if (this.records.exist()) this.noteDamage(barcode, new Error(reason));
    });
    this.drives = new Drives(env, this.loader, this.alerts);
  }

  /** Fails unless the records can be relied on. */
  requireRecords(): Records {
    const { records } = this, rebuild = command("rebuild");
    if (!records.exist()) {
      const advice = `run ${rebuild} if its tapes have an archive, else ${command("label")}`;
      throw new TapeError(`it has no records in ${this.env.host.recordsPath}: ${advice}`);
    }
    if (records.get("isPartial")) throw new TapeError(`its records are incomplete: run ${rebuild}`);
    return records;
  }

  known(barcode: string): Cartridge {
    const cartridge = this.requireRecords().cartridge(barcode);
    if (cartridge !== null) return cartridge;
    throw new TapeError(`it has no cartridge ${barcode}: see ${command("list")}`);
  }

  unread(): string[] {
    return this.requireRecords().cartridges("value ->> 'isUnread'").map(({ barcode }) => barcode);
  }

  async open(want: Want): Promise<Lease> {
    const { barcode } = want, { mistakenAt, trouble } = this.known(barcode);
    if (mistakenAt && ageOf(this.env.clock, mistakenAt) < MISTAKEN_MS) {
      throw new UnfitCartridge(`cartridge ${barcode}: ${trouble}`);
    }
    using held = new DisposableStack();
    const lease = held.use(await this.drives.lease(want));
    await this.requireOwn(lease, barcode);
    held.move();
    return lease;
  }

  async requireOwn(lease: Lease, barcode: string): Promise<Cartridge> {
    const { records } = this, { label } = lease.tape;
    if (typeof label === "object") this.#learn(label, barcode);
    const known = records.cartridge(barcode);
    if (known !== null && known.id === (label as Head).cartridge) {
      if (known.isUnseen) records.update(barcode, { isUnseen: false });
      if (known.mistakenAt) this.note(barcode, { mistakenAt: null, trouble: null });
      return known;
    }
    const advice = `put the right one in, and run ${command(`import ${barcode}`)}`;
    const found = `${describe(label, records.get("set"))} has this barcode`;
    const trouble = known === null ? found : `${found}: ${advice}`;
    this.note(barcode, { trouble, mistakenAt: this.env.clock.now() });
    await lease.unload();
    throw new UnfitCartridge(`cartridge ${barcode}: ${trouble}`);
  }

  /** Of a label of the set that the records have missed. What the cartridge had before is gone. */
  #learn({ set, barcode, cartridge: id, serial, file }: Head, wanted: string): void {
    const { records } = this, known = records.cartridge(wanted);
    if (known?.id === id || set !== records.get("set") || barcode !== wanted) return;
    if (known !== null && known.serial > serial) return;
    // Without its label, the head of file 1 stands in.
    const place = { files: 1, last: file, bytes: 0 };
    records.atomically(() => {
      records.forget(barcode);
      records.put({ barcode, id, serial: serial - file, state: "open", ...place, isUnread: true });
    });
  }

  /** Records a change of a cartridge that may begin or end its alert. */
  note(barcode: string, fields: Partial<Cartridge>): void {
    this.records.update(barcode, fields);
    this.showTroubles(barcode);
  }

  /** It is closed, and the catalog, which may have been in the bad spot, is due on another. */
  noteDamage(barcode: string, { message }: Error): void {
    if (this.records.cartridge(barcode)?.trouble) return;
    const advice = `run \`scoutfs archive drain ${this.env.name} --cartridge ${barcode}\``;
    const trouble = `${message.replace(`cartridge ${barcode}, `, "")}: ${advice}`;
    this.records.change(() => this.records.update(barcode, { state: "closed", trouble }));
    this.showTroubles(barcode);
  }

  /** Of one cartridge, or of all. */
  showTroubles(only?: string): void {
    const { monitor, name } = this.env, subjectOf = (barcode: string) => `cartridge ${barcode}`;
    const over = new Set(only === undefined ? this.#alerts : [subjectOf(only)]);
    const where = "value ->> 'trouble' NOT NULL AND barcode = ifnull(?, barcode)";
    for (const { barcode, trouble } of this.records.cartridges(where, only ?? null)) {
      const subject = subjectOf(barcode);
      over.delete(subject);
      this.#alerts.add(subject);
      monitor.raise(subject, `target ${name}: ${subject}: ${trouble}`);
    }
    for (const subject of over) if (this.#alerts.delete(subject)) monitor.clear(subject);
  }

  /**
   * Reads what follows the recorded files, and adds it to the records. Ends where nothing is
   * recorded. DamageError: that place cannot be found.
   */
  async readToEnd(tape: Tape): Promise<"end" | "unmarked"> {
    const { records } = this, { barcode, cartridge: id } = tape.label as Head;
    for (;;) {
      // Anew each time: a checkpoint on another drive may account for more.
      const known = records.cartridge(barcode);
      if (known?.id !== id) throw new TapeError(`cartridge ${barcode} was labelled again since`);
      await tape.recognize(known.last);
      const found = await this.#scan(tape, known.files);
      if (found === "end" || found === "unmarked") {
        if (known.isUnread) records.update(barcode, { isUnread: false });
        return found;
      }
      records.atomically(() => this.account(barcode, known.files, found === "cut" ? null : found));
    }
  }

  async #scan(tape: Tape, file: number): Promise<Found> {
    const { records, env: { monitor, name } } = this;
    try {
      return await tape.scan(file, (h) => isNews(records, h) ? arrivalOf(records, h) : null);
    } catch (e) {
      if (!(e instanceof DamageError) || !await tape.canPass(file)) throw e;
      monitor.log(`warning: target ${name}: ${e.message}; the file is left out`);
      return "cut";
    }
  }

  /** Within a transaction: a file is on the cartridge. Null for one that is not whole. */
  account(barcode: string, file: number, head: Head | null): void {
    const { records, env: { monitor, name } } = this, known = records.cartridge(barcode);
    if (known?.files !== file) return;
    records.update(barcode, { files: file + 1 });
    if (head === null) return;
    // It never becomes `last`: releases that do not know this kind of file could not append.
    if (head.kind === "manifests") {
      return records.update(barcode, { manifests: [...known.manifests ?? [], file] });
    }
    const bytes = known.bytes + (head.kind === "pack" ? head.size : 0);
    records.update(barcode, { last: file, bytes });
    records.set("serial", Math.max(head.serial, records.get("serial") ?? 0));
    if (head.kind === "pack") {
      renewManifest(records, head.key);
      records.addPlace(head);
    }
    const [lacking] = isNews(records, head) ? takeOver(records, head) : [];
    if (lacking === undefined) return;
    monitor.log(`warning: target ${name}: objects such as ${lacking} were in an unreadable file`);
  }

  [Symbol.dispose](): void {
    this.drives[Symbol.dispose]();
    this.records[Symbol.dispose]();
  }
}
