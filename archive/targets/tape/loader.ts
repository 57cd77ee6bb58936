/** Who brings cartridges to the drives: a library's changer, or an operator who is asked. */

import { type DriveNumber, numberDrives } from "./drive_numbers.ts";
import {
  ageOf,
  type Changer,
  type Element,
  isCleaningCartridge,
  type TapeEnv,
  TapeError,
  waitForLock,
} from "./hardware.ts";
import { isScratch, Tape } from "./tape.ts";

/**
 * A drive's `nr` is its place in the configuration. The caller of `mount`, `unload` and `clean` has
 * the drive's lock, and has closed it.
 */
export interface Loader {
  /** Tells whether a cartridge can be loaded. */
  presence(): Promise<(barcode: string) => boolean>;
  /** The drive that has the cartridge; null if any can get it. Fails for one that is away. */
  driveOf(barcode: string): Promise<number | null>;
  /** The caller checks the label. Null: the cartridge has gone to another drive meanwhile. */
  mount(nr: number, barcode: string, isToBeLabelled: boolean): Promise<Tape | null>;
  unload(nr: number): Promise<void>;
  /** Returns the barcode of a cleaning cartridge that is free. Fails if there is none. */
  cleaner(): Promise<string>;
  /** Leaves the drive empty. */
  clean(nr: number, cleaner: string): Promise<void>;
}

const READY_POLL_MS = 1000;
const READY_MS = 300_000;
/** At its first load an LTO-9 cartridge is calibrated, for up to two hours. */
const FIRST_READY_MS = 3 * 3600_000;
const STATUS_MS = 10_000;
/** A drive ejects a cleaning cartridge when it is done, which takes a few minutes. */
const CLEANING = { leastMs: 180_000, pollMs: 30_000, mostMs: 900_000 };

export const freeIn = (elements: readonly Element[], kind: Element["kind"]): Element[] => {
  const homes = new Set(elements.map((e) => e.source));
  const free = elements.filter((e) => e.kind === kind && e.barcode === null);
  return [...free.filter((e) => !homes.has(e.nr)), ...free.filter((e) => homes.has(e.nr))];
};

async function eject({ host }: TapeEnv, nr: number): Promise<void> {
  const drive = await host.drives[nr].open();
  await drive?.eject().finally(() => drive.close());
}

export class Library implements Loader {
  #status: { at: number; elements: Promise<Element[]> } | null = null;
  /** The library's numbers of the configured drives, and the serial numbers that they go by. */
  #numbers: (DriveNumber | TapeError)[] = [];
  #numberedSerials: string | null = null;

  constructor(private readonly env: TapeEnv, private readonly changer: Changer) {}

  /** It may be some seconds old: a large library takes that long to answer. */
  status(): Promise<Element[]> {
    const { clock } = this.env;
    if (this.#status === null || ageOf(clock, this.#status.at) > STATUS_MS) {
      this.#status = { at: clock.now(), elements: this.#current() };
    }
    return this.#status.elements;
  }

  async #current(): Promise<Element[]> {
    using _lock = await waitForLock(this.env, this.changer.lockName());
    return await this.#read();
  }

  /** A path can come to mean another drive, so the serial numbers are looked at each time. */
  async #read(): Promise<Element[]> {
    const { host: { drives }, monitor, name } = this.env, elements = await this.changer.status();
    const serials = drives.map((drive) => drive.identity().serial);
    if (`${serials}` === this.#numberedSerials) return elements;
    this.#numbers = numberDrives(drives, serials, await this.changer.driveIdentifiers());
    // The library may not have seen a new drive yet.
    const areAllFound = !this.#numbers.some((number) => number instanceof TapeError);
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

  /** As of the last status. Fails for a drive that is not the library's. */
  numberOf(nr: number): DriveNumber {
    const number = this.#numbers[nr];
    if (number instanceof TapeError) throw number;
    return number;
  }

  #elementOf(elements: readonly Element[], nr: number): Element {
    const number = this.numberOf(nr).nr;
    const element = elements.find((e) => e.kind === "drive" && e.nr === number);
    if (element === undefined) throw this.#misordered(nr, "does not exist");
    return element;
  }

  /** The configured drive that an element is, if it is one. */
  #driveAt({ kind, nr }: Element): number | null {
    const at = this.#numbers.findIndex((n) => !(n instanceof TapeError) && n.nr === nr);
    return kind === "drive" && at >= 0 ? at : null;
  }

  /** Makes the move that `choose` finds in the present state, if any; returns that. */
  async move(choose: (elements: Element[]) => [from: Element, to: Element] | null) {
    using _lock = await waitForLock(this.env, this.changer.lockName());
    try {
      const move = choose(await this.#read());
      if (move !== null) await this.changer.move(...move);
      return move;
    } finally {
      this.#status = null;
    }
  }

  async presence(): Promise<(barcode: string) => boolean> {
    const inside = (await this.status()).filter((e) => this.#isWithinReach(e));
    const barcodes = new Set(inside.map((e) => e.barcode));
    return (barcode) => barcodes.has(barcode);
  }

  #isWithinReach(element: Element): boolean {
    return element.kind === "slot" || this.#driveAt(element) !== null;
  }

  #find(elements: readonly Element[], barcode: string): Element {
    const [found, twin] = elements.filter((e) => e.barcode === barcode && e.kind !== "mail");
    const fail = (why: string) => new TapeError(`cartridge ${barcode} ${why}`);
    if (found === undefined) {
      const advice = "put it into a mail slot, and run `scoutfs archive tape import`";
      throw fail(`is not in the library: ${advice}`);
    }
    if (twin !== undefined) throw fail("is in the library twice: take the wrong one out");
    if (this.#isWithinReach(found)) return found;
    throw fail(`is in drive ${found.nr}, which is not among \`drives\`: unload it`);
  }

  async driveOf(barcode: string): Promise<number | null> {
    return this.#driveAt(this.#find(await this.status(), barcode));
  }

  async mount(nr: number, barcode: string, isToBeLabelled: boolean): Promise<Tape | null> {
    const drive = this.env.host.drives[nr], place = this.#find(await this.#current(), barcode);
    this.#status = null;
    if (place.kind === "drive" && this.#driveAt(place) !== nr) return null;
    // A blank tape cannot say which it is: only seeing it arrive proves that.
    const open = place.kind === "drive" && !isToBeLabelled ? await drive.open() : null;
    if (open !== null) return await Tape.open(open, this.env.hashers);
    await this.unload(nr);
    const stray = await drive.open();
    await stray?.close();
    if (stray !== null) throw this.#misordered(nr, "has a cartridge, while it is empty");
    if (!await this.#load(nr, barcode)) return null;
    return await this.#whenReady(nr, isToBeLabelled ? FIRST_READY_MS : READY_MS);
  }

  /** False: another drive has got the cartridge. */
  async #load(nr: number, barcode: string): Promise<boolean> {
    const moved = await this.move((elements) => {
      const from = this.#find(elements, barcode);
      return from.kind === "drive" ? null : [from, this.#elementOf(elements, nr)];
    });
    return moved !== null;
  }

  #misordered(nr: number, what: string): TapeError {
    const { path } = this.env.host.drives[nr], { nr: number, isGuess } = this.numberOf(nr);
    const advice = isGuess ? "list `drives` in the library's order" : "check the drive";
    return new TapeError(`${path} ${what} as the library's drive ${number}: ${advice}`);
  }

  async #whenReady(nr: number, patienceMs: number): Promise<Tape> {
    const { host, clock, monitor } = this.env, drive = host.drives[nr];
    for (let waited = 0; waited < patienceMs; waited += READY_POLL_MS) {
      const open = await drive.open();
      if (open !== null) return await Tape.open(open, this.env.hashers);
      if (waited === READY_MS) {
        if (!await drive.isLoading()) break;
        monitor.log(`waiting for ${drive.path}, which may be calibrating`);
      }
      await clock.sleep(READY_POLL_MS);
    }
    throw this.#misordered(nr, "does not get ready with the cartridge that it got");
  }

  async unload(nr: number): Promise<void> {
    const drive = this.#elementOf(await this.#current(), nr);
    if (drive.barcode === null) return;
    await eject(this.env, nr);
    await this.move((elements) => {
      const free = freeIn(elements, "slot"),
        to = free.find((e) => e.nr === drive.source) ?? free[0];
      if (to === undefined) {
        throw new TapeError("no slot of the library is free: export a cartridge");
      }
      return [drive, to];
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
        // The robot cannot take the cartridge while the drive is still at work.
        if (!(e instanceof TapeError) || waited >= mostMs) throw e;
      }
      await clock.sleep(pollMs);
    }
  }
}

const OPERATOR_POLL_MS = 2000;
/** For so long all other work on the drive waits for the operator. */
const OPERATOR_MS = 600_000;
/** After that the request stands, and for so long other cartridges are not ejected for it. */
const STANDING_MS = 3600_000;

export class Operator implements Loader {
  /** When the waiting for a cartridge was given up. */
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
    const isStanding = gaveUp !== undefined && ageOf(clock, gaveUp) < STANDING_MS;
    for (let waited = 0; waited < OPERATOR_MS; waited += OPERATOR_POLL_MS) {
      const open = await drive.open(), tape = open && await Tape.open(open, this.env.hashers);
      const found = typeof tape?.label === "object" ? tape.label.barcode : tape?.label;
      if (found === barcode || (isToBeLabelled && tape !== null && isScratch(tape.label))) {
        this.#unanswered.delete(barcode);
        monitor.clear(subject);
        return tape!;
      }
      await (isStanding ? open?.close() : open?.eject().finally(() => open.close()));
      if (isStanding) throw new TapeError(request);
      if (found !== undefined) monitor.log(`ejected a cartridge (${found}) from ${drive.path}`);
      // Each request is logged, whatever stood before.
      if (waited === 0) monitor.alerts.delete(subject);
      monitor.raise(subject, `target ${name}: ${request}`);
      await clock.sleep(OPERATOR_POLL_MS);
    }
    this.#unanswered.set(barcode, clock.now());
    throw new TapeError(request);
  }
}
