/**
 * Loads cartridges into drives, for drives.ts. `Library` commands a library's robot. `Operator`
 * asks a person to insert each cartridge.
 */

import { EBUSY } from "../../../../format/errno.ts";
import { isSameBarcode, isUnexamined, matching, Untagged } from "./barcodes.ts";
import { type DriveNumber, numberDrives } from "./drive_numbers.ts";
import {
  AbsentCartridge,
  type Changer,
  command,
  DeviceError,
  type Element,
  isCleaningCartridge,
  isGone,
  msSince,
  type OpenDrive,
  type TapeEnv,
  TapeError,
  waitForLock,
} from "./hardware.ts";
import type { TapeRecords } from "./records.ts";
import { type SetAside, slotPart } from "./set_aside.ts";
import { isScratch, Tape } from "./tape.ts";

/**
 * A drive's `nr` is its index in the setting `drives`. Before calling `mount`, `unload` or `clean`,
 * the caller must hold the drive's lock and have closed the drive.
 */
export interface Loader {
  /**
   * Returns a function that says whether a cartridge is available for loading. The answer is also
   * true if the cartridge could be one of those without a barcode that have not been examined.
   * Without a library, it is always true.
   */
  presence(): Promise<(barcode: string) => boolean>;
  /**
   * Returns the drive that holds the cartridge, or null if it is in a slot. Throws if the cartridge
   * is absent. Without a library, it always returns drive 0.
   */
  driveOf(barcode: string): Promise<number | null>;
  /**
   * Loads a cartridge and opens it. The caller must check its label. Returns null if the cartridge
   * turns out to be elsewhere.
   */
  mount(nr: number, barcode: string, isToBeLabelled: boolean): Promise<Tape | null>;
  unload(nr: number): Promise<void>;
  /** Returns the barcode of an available cleaning cartridge. Throws if there is none. */
  cleaner(): Promise<string>;
  /** Cleans the drive, and leaves it empty. */
  clean(nr: number, cleaner: string): Promise<void>;
}

const READY_POLL_MS = 1000;
const READY_MS = 300_000;
/**
 * The longest wait for a drive to get ready. At its first load, an LTO-9 cartridge is calibrated
 * for up to two hours.
 */
const CALIBRATION_MS = 3 * 3600_000;
const STATUS_MS = 10_000;
/**
 * When to try to unload a cleaning cartridge: first after `leastMs`, and then every `pollMs` until
 * `mostMs`. Cleaning takes a few minutes, and then the drive ejects the cartridge.
 */
const CLEANING = { leastMs: 180_000, pollMs: 30_000, mostMs: 900_000 };

export const freeIn = (elements: readonly Element[], kind: Element["kind"]): Element[] => {
  const homes = new Set(elements.map((e) => e.source));
  const free = elements.filter((e) => e.kind === kind && e.barcode === null);
  return [...free.filter((e) => !homes.has(e.nr)), ...free.filter((e) => homes.has(e.nr))];
};

/**
 * Opens a drive, and waits if its cartridge is still getting ready. Returns null if the drive is
 * empty.
 */
async function openWhenReady(
  { host, clock, monitor }: TapeEnv,
  nr: number,
): Promise<OpenDrive | null> {
  const drive = host.drives[nr];
  for (let waited = 0; waited < CALIBRATION_MS; waited += READY_POLL_MS) {
    const open = await drive.open();
    for (const line of open?.modeNotes ?? []) monitor.log(line);
    if (open !== null || !await drive.isLoading()) return open;
    if (waited === READY_MS) monitor.log(`waiting for ${drive.path}, which may be calibrating`);
    await clock.sleep(READY_POLL_MS);
  }
  throw new DeviceError("medium", `${drive.path} does not get ready with its cartridge`);
}

async function eject(env: TapeEnv, nr: number): Promise<void> {
  const drive = await openWhenReady(env, nr);
  await drive?.eject().finally(() => drive.close());
}

/**
 * Rethrows a device's failure as the drive's fault, unless the failure is temporary. Use this for
 * steps that do not involve the wanted cartridge, and so cannot fail because of it.
 */
function blameDrive(e: unknown): never {
  const isOpen = e instanceof DeviceError && e.scope !== "moment";
  throw isOpen ? new DeviceError("drive", e.message, e.errno) : e;
}

const noneFree = (kind: Element["kind"], from: Element): TapeError =>
  new TapeError(
    kind === "mail"
      ? `no mail slot is free: empty one, or take it out of slot ${from.nr}`
      : "no slot of the library is free: export a cartridge",
  );

export class Library implements Loader {
  #status: { at: number; elements: Promise<Element[]> } | null = null;
  /** The library's number for each configured drive, or the error if the drive was not found. */
  #numbers: (DriveNumber | TapeError)[] = [];
  /** The drives' serial numbers from which `#numbers` was computed. */
  #numberedSerials: string | null = null;
  readonly #untagged: Untagged;

  constructor(
    private readonly env: TapeEnv,
    private readonly changer: Changer,
    private readonly aside: SetAside,
    private readonly records: TapeRecords,
  ) {
    this.#untagged = new Untagged(records);
  }

  /**
   * Returns the library's status. It is cached for some seconds, since a large library takes that
   * long to answer.
   */
  status(): Promise<Element[]> {
    const { clock } = this.env;
    if (this.#status === null || msSince(clock, this.#status.at) > STATUS_MS) {
      const status = this.#status = { at: clock.monotonic(), elements: this.#current() };
      // Do not cache a failure. The current callers get the error, and later callers ask the
      // library again.
      status.elements.catch(() => this.#status === status && (this.#status = null));
    }
    return this.#status.elements;
  }

  async #current(): Promise<Element[]> {
    using _lock = await waitForLock(this.env, this.changer.lockName());
    return await this.#read();
  }

  /**
   * Reads the library's status. It also checks the drives' serial numbers each time, because a path
   * can come to refer to another drive.
   */
  async #read(): Promise<Element[]> {
    const { host: { drives }, monitor, name } = this.env;
    const elements = this.#untagged.named(await this.changer.status());
    const serials = this.#serials();
    if (`${serials}` === this.#numberedSerials) return elements;
    this.#numbers = numberDrives(drives, serials, await this.changer.driveIdentifiers());
    // If a drive was not found, match again next time, since the library may not have noticed a new
    // drive yet.
    const areAllFound = !this.#numbers.some((number) => number instanceof TapeError);
    this.#numberLastDrive(elements);
    this.#numberedSerials = areAllFound ? `${serials}` : null;
    const guessed = drives.filter((_, nr) => (this.#numbers[nr] as DriveNumber).isGuess);
    if (
      areAllFound && guessed.length > 0 && elements.filter((e) => e.kind === "drive").length > 1
    ) {
      const paths = guessed.map(({ path }) => path).join(", ");
      const what = `the library does not tell the serial number of ${paths}`;
      monitor.log(`warning: target ${name}: ${what}, so \`drives\` must be in the library's order`);
    }
    return elements;
  }

  /**
   * Returns the serial number of each configured drive. A drive whose device has disappeared keeps
   * its last known serial number, so that the robot can still unload it.
   */
  #serials(): (string | null)[] {
    const { records, env: { host: { drives } } } = this, noted = records.noted("serials");
    const present = drives.map((drive) => drive.identity().serial);
    const news = drives.flatMap(({ path }, nr) =>
      present[nr] === null || present[nr] === noted[path] ? [] : [[path, present[nr]] as const]
    );
    if (news.length > 0) {
      records.revise(
        "serials",
        () => ({ ...records.noted("serials"), ...Object.fromEntries(news) }),
      );
    }
    return drives.map((drive, nr) => {
      const last = noted[drive.path] ?? null;
      return present[nr] ?? (isGone(drive) && !present.includes(last) ? last : null);
    });
  }

  /**
   * Finds the library's number for a drive whose device has disappeared. If it is the only
   * configured drive without a number, and only one of the library's drives is left, they must be
   * the same.
   */
  #numberLastDrive(elements: readonly Element[]): void {
    const unknown = [...this.#numbers.keys()].filter((nr) =>
      this.#numbers[nr] instanceof TapeError
    );
    const left = elements.filter((e) => e.kind === "drive" && this.#driveAt(e) === null);
    if (unknown.length !== 1 || left.length !== 1) return;
    if (!isGone(this.env.host.drives[unknown[0]])) return;
    this.#numbers[unknown[0]] = { nr: left[0].nr, isGuess: false };
  }

  /**
   * Returns the library's number for a drive, as of the last status. Throws if the drive is not in
   * the library.
   */
  numberOf(nr: number): DriveNumber {
    const number = this.#numbers[nr];
    if (number instanceof TapeError) throw new DeviceError("drive", number.message);
    return number;
  }

  #elementOf(elements: readonly Element[], nr: number): Element {
    const number = this.numberOf(nr).nr;
    const element = elements.find((e) => e.kind === "drive" && e.nr === number);
    if (element === undefined) throw this.#misordered(nr, "does not exist");
    return element;
  }

  /** Returns the index of the configured drive that this element is, or null. */
  #driveAt({ kind, nr }: Element): number | null {
    const at = this.#numbers.findIndex((n) => !(n instanceof TapeError) && n.nr === nr);
    return kind === "drive" && at >= 0 ? at : null;
  }

  /**
   * Performs the move that `choose` selects from a fresh status. Returns that move, or null if
   * there was none.
   */
  async #move(choose: (elements: Element[]) => [from: Element, to: Element] | null) {
    using _lock = await waitForLock(this.env, this.changer.lockName());
    try {
      const move = choose(await this.#read());
      if (move === null) return null;
      await this.changer.move(...move);
      this.#untagged.moved(...move);
      return move;
    } finally {
      this.#status = null;
    }
  }

  /**
   * Moves the cartridge that `find` selects from a fresh status to a free slot or mail slot, and
   * returns that slot. Returns null if `find` selects nothing. If a move fails, other slots are
   * tried. The failed slots are set aside only if another slot accepts the cartridge, which shows
   * that the slots were at fault.
   */
  async moveToFree(kind: "slot" | "mail", find: (elements: Element[]) => Element | null) {
    const { aside } = this, refusals = new Map<number, DeviceError>();
    for (;;) {
      const tried: Element[] = [];
      try {
        await this.#move((elements) => {
          const from = find(elements);
          if (from === null) return null;
          const rank = ({ nr }: Element) =>
            aside.faultOf(slotPart(nr)) ? 2 : Number(nr !== from.source);
          const [to] = freeIn(elements, kind).filter(({ nr }) => !refusals.has(nr))
            .sort((a, b) => rank(a) - rank(b));
          if (to === undefined) throw [...refusals.values()].at(-1) ?? noneFree(kind, from);
          tried.push(to);
          return [from, to];
        });
      } catch (e) {
        // After a slot error, keep trying other slots, since a whole magazine can be out of reach.
        // After any other device error, try only one more slot.
        const goesOn = e instanceof DeviceError && tried.length > 0 &&
          (e.scope === "slot" || !refusals.values().some(({ scope }) => scope !== "slot"));
        if (!goesOn) throw e;
        refusals.set(tried[0].nr, e);
        continue;
      }
      if (tried.length === 0) return null;
      aside.worked([slotPart(tried[0].nr)], "load");
      for (const [nr, { message: reason }] of refusals) {
        aside.add(slotPart(nr), { work: "load", reason });
      }
      return tried[0];
    }
  }

  async #withinReach(): Promise<string[]> {
    return (await this.status()).flatMap((e) => this.#isWithinReach(e) && e.barcode || []);
  }

  async presence(): Promise<(barcode: string) => boolean> {
    const inside = await this.#withinReach();
    if (inside.some(isUnexamined)) return () => true;
    const byBeginning = Map.groupBy(inside, (barcode) => barcode.slice(0, 6));
    return (barcode) =>
      byBeginning.get(barcode.slice(0, 6))?.some((other) => isSameBarcode(other, barcode)) ?? false;
  }

  /**
   * Returns the placeholder names of the cartridges whose labels must be read to find `wanted`. If
   * `wanted` is null, returns all unexamined cartridges.
   */
  async unexamined(wanted: string | null): Promise<string[]> {
    const inside = await this.#withinReach();
    const isFound = wanted !== null && inside.some((barcode) => isSameBarcode(barcode, wanted));
    return isFound ? [] : inside.filter(isUnexamined);
  }

  /** Marks a cartridge without a barcode as unreadable, so that it is not examined again. */
  async giveUpExamining(name: string): Promise<void> {
    const element = (await this.#current()).find(({ barcode }) => barcode === name);
    if (element !== undefined) this.#untagged.rename(element, "");
    this.#status = null;
  }

  forgetExamined(): void {
    this.#untagged.forget();
    this.#status = null;
  }

  #isWithinReach(element: Element): boolean {
    return element.kind === "slot" || this.#driveAt(element) !== null;
  }

  #find(elements: readonly Element[], barcode: string): Element {
    const inside = elements.filter(({ kind }) => kind !== "mail"), subject = `cartridge ${barcode}`;
    const [found, twin] = matching(inside, (e) => e.barcode ?? "", barcode);
    if (found === undefined) {
      const advice = `put it into a mail slot, and run ${command("import")}`;
      throw new AbsentCartridge(`${subject} is not in the library: ${advice}`);
    }
    if (twin !== undefined) {
      throw new DeviceError(
        "cartridge",
        `${subject} is in the library twice: take the wrong one out`,
      );
    }
    if (this.#isWithinReach(found)) return found;
    const where = `drive ${found.nr}, which is not among \`drives\` or is gone`;
    throw new AbsentCartridge(`${subject} is in ${where}: unload it`);
  }

  async driveOf(barcode: string): Promise<number | null> {
    return this.#driveAt(this.#find(await this.status(), barcode));
  }

  async mount(nr: number, barcode: string, isToBeLabelled: boolean): Promise<Tape | null> {
    const elements = await this.#current(), place = this.#find(elements, barcode);
    this.#status = null;
    if (place.kind === "drive" && this.#driveAt(place) !== nr) return null;
    const element = this.#elementOf(elements, nr);
    // Before labelling, always load the cartridge again. A blank tape cannot identify itself, so
    // only seeing it arrive in the drive proves that it is the right one.
    const isThere = place.kind === "drive" && !isToBeLabelled;
    const open = isThere && await openWhenReady(this.env, nr) || await this.#fetch(nr, barcode);
    const tape = open && await Tape.open(open, this.env.hashers);
    if (tape === null) return null;
    const { label } = tape, found = typeof label === "object" ? label.barcode : "";
    if (!this.#untagged.rename(element, found)) return tape;
    this.#status = null;
    if (isUnexamined(barcode) || isSameBarcode(found, barcode)) return tape;
    await tape.drive.close();
    return null;
  }

  /**
   * Empties the drive, loads the cartridge and opens the drive. Returns null if another drive has
   * the cartridge.
   */
  async #fetch(nr: number, barcode: string): Promise<OpenDrive | null> {
    await this.unload(nr).catch(blameDrive);
    const stray = await this.env.host.drives[nr].open().catch(blameDrive);
    await stray?.close();
    if (stray !== null) throw this.#misordered(nr, "has a cartridge, while it is empty");
    if (!await this.#load(nr, barcode)) return null;
    // A drive takes a moment to notice its cartridge.
    for (let waited = 0; waited < READY_MS; waited += READY_POLL_MS) {
      const open = await openWhenReady(this.env, nr);
      if (open !== null) return open;
      await this.env.clock.sleep(READY_POLL_MS);
    }
    const { message } = this.#misordered(nr, "does not get ready with the cartridge that it got");
    // If `drives` is in the wrong order, this cartridge went into another drive, and so would every
    // other cartridge. Fail the whole target then, rather than blame the cartridge.
    throw this.numberOf(nr).isGuess && this.env.host.drives.length > 1
      ? new TapeError(message)
      : new DeviceError("medium", message);
  }

  /** Moves the cartridge into the drive. Returns false if the cartridge is already in a drive. */
  async #load(nr: number, barcode: string): Promise<boolean> {
    const moved = await this.#move((elements) => {
      const from = this.#find(elements, barcode);
      return from.kind === "drive" ? null : [from, this.#elementOf(elements, nr)];
    });
    return moved !== null;
  }

  #misordered(nr: number, what: string): DeviceError {
    const { path } = this.env.host.drives[nr], { nr: number, isGuess } = this.numberOf(nr);
    const advice = isGuess ? "list `drives` in the library's order" : "check the drive";
    return new DeviceError("drive", `${path} ${what} as the library's drive ${number}: ${advice}`);
  }

  async unload(nr: number): Promise<void> {
    const { barcode } = this.#elementOf(await this.#current(), nr);
    if (barcode === null) return;
    await eject(this.env, nr).catch((e: unknown) => {
      // If the drive has failed and the cartridge is ours, let the robot try anyway. A library can
      // take the cartridge out of a drive even if the drive does not answer its host.
      const isOursToTake = e instanceof DeviceError && e.errno !== EBUSY && this.env.owns(barcode);
      if (!isOursToTake || e.scope === "moment") throw e;
    });
    await this.moveToFree("slot", (elements) => {
      const drive = this.#elementOf(elements, nr);
      return drive.barcode === null ? null : drive;
    });
  }

  async cleaner(): Promise<string> {
    const found = (await this.status())
      .find(({ kind, barcode }) => kind === "slot" && isCleaningCartridge(barcode ?? ""));
    if (found !== undefined) return found.barcode!;
    throw new TapeError(
      "put a cleaning cartridge (CLN…) into a slot, or have the library clean it",
    );
  }

  async clean(nr: number, cleaner: string): Promise<void> {
    const { clock } = this.env, { leastMs, pollMs, mostMs } = CLEANING;
    await this.unload(nr);
    if (!await this.#load(nr, cleaner)) throw new TapeError(`another drive has ${cleaner}`);
    await clock.sleep(leastMs);
    for (let waited = leastMs;; waited += pollMs) {
      try {
        return await this.unload(nr);
      } catch (e) {
        // The robot cannot remove the cartridge while the drive is still cleaning.
        if (!(e instanceof TapeError) || waited >= mostMs) throw e;
      }
      await clock.sleep(pollMs);
    }
  }
}

const OPERATOR_POLL_MS = 2000;
/**
 * How long to wait for the operator to insert a cartridge. All other work on the drive waits
 * meanwhile.
 */
const OPERATOR_MS = 600_000;
/**
 * How long we remember that the operator did not insert a cartridge in time. During this period,
 * further attempts to load that cartridge do not wait for the operator. They fail at once unless
 * the cartridge is in the drive, and they eject no other cartridge that is readable.
 */
const STANDING_MS = 3600_000;

export class Operator implements Loader {
  /** When we gave up waiting for each cartridge, by barcode. */
  readonly #unanswered = new Map<string, number>();

  constructor(private readonly env: TapeEnv) {}

  presence = () => Promise.resolve(() => true);
  driveOf = () => Promise.resolve(0);
  unload = (nr: number) => eject(this.env, nr);
  cleaner = () => Promise.reject(new TapeError("insert a cleaning cartridge when it is idle"));
  clean = this.cleaner;

  async mount(nr: number, barcode: string, isToBeLabelled: boolean): Promise<Tape> {
    const { host, clock, monitor, name } = this.env, drive = host.drives[nr];
    const request = `insert cartridge ${barcode} into ${drive.path}`;
    const subject = `operator of ${name}`, gaveUp = this.#unanswered.get(barcode);
    const isStanding = gaveUp !== undefined && msSince(clock, gaveUp) < STANDING_MS;
    for (let waited = 0; waited < OPERATOR_MS; waited += OPERATOR_POLL_MS) {
      const open = await openWhenReady(this.env, nr);
      const tape = open && await Tape.open(open, this.env.hashers).catch(async (e: unknown) => {
        // Eject an unreadable tape. It may be the wrong cartridge, and would block the drive for
        // all others.
        if (e instanceof DeviceError && e.scope === "medium") await eject(this.env, nr);
        throw e;
      });
      const found = typeof tape?.label === "object" ? tape.label.barcode : tape?.label;
      const isRight = typeof tape?.label === "object" && isSameBarcode(tape.label.barcode, barcode);
      if (isRight || (isToBeLabelled && tape !== null && isScratch(tape.label))) {
        this.#unanswered.delete(barcode);
        monitor.clear(subject);
        return tape!;
      }
      await (isStanding ? open?.close() : open?.eject().finally(() => open.close()));
      if (isStanding) throw new TapeError(request);
      if (found !== undefined) monitor.log(`ejected a cartridge (${found}) from ${drive.path}`);
      // Drop any earlier alert, so that each new request is logged.
      if (waited === 0) monitor.drop(subject);
      monitor.raise(subject, `target ${name}: ${request}`);
      await clock.sleep(OPERATOR_POLL_MS);
    }
    this.#unanswered.set(barcode, clock.monotonic());
    throw new TapeError(request);
  }
}
