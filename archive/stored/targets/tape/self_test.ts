/**
 * Implements `scoutfs archive tape test`. It uses scratch cartridges to try, in each drive, every
 * operation that the agent needs, and reports the result of each step. It needs no archive, and
 * does not add its cartridges to the records.
 *
 * Invariant: the test writes only to a tape that is blank, or that an earlier test has written.
 */

import { Buffer } from "node:buffer";
import { randomBytes } from "node:crypto";
import { newId } from "../../../base/env.ts";
import { DamageError } from "../../../base/errors.ts";
import type { Lease } from "./drives.ts";
import { type DeviceIdentity, isCleaningCartridge, TapeError } from "./hardware.ts";
import { isBarcode, type TapeFileHead } from "./layout.ts";
import { Library } from "./loader.ts";
import { type CartridgeSet, describe } from "./cartridge_set.ts";
import { isFull, isScratch, type Tape, TapeDamage } from "./tape.ts";
import { alertText, isSerious } from "./tape_alert.ts";

export interface TestStep {
  /** The path of a drive, or `library`. */
  readonly device: string;
  readonly step: string;
  readonly result: "ok" | "failed";
  readonly message: string;
}

type TellTestStep = (step: TestStep) => void;

const FILE_BYTES = 256 << 20, LEAST_FILES = 4;
/**
 * The length of the random pattern that the test repeats. It is far longer than a drive's
 * compression window, so the data does not compress.
 */
const PATTERN_BYTES = 1 << 20;
const FLUSHES = 3, SEEK_BYTES = 4096;

const identityText = ({ model, serial }: DeviceIdentity): string =>
  `${model ?? "unknown model"}, serial number ${serial ?? "unknown"}`;
const secondsText = (ms: number): string => `${(ms / 1000).toFixed(1)} s`;
const speedText = (bytes: number, ms: number): string =>
  `${(bytes / 1e6).toFixed(0)} MB in ${secondsText(ms)}, ${
    (bytes / 1000 / Math.max(1, ms)).toFixed(0)
  } MB/s`;

/**
 * Runs one step and reports its result. `work` returns the message for success. Returns false if
 * the step failed.
 */
async function attempt(
  tell: TellTestStep,
  device: string,
  step: string,
  work: () => Promise<string>,
) {
  try {
    tell({ device, step, result: "ok", message: await work() });
    return true;
  } catch (e) {
    if (!(e instanceof TapeError || e instanceof DamageError)) throw e;
    tell({ device, step, result: "failed", message: e.message });
    return false;
  }
}

/** Tests one drive with one cartridge. Each step returns a message with its findings. */
class DriveTest implements Disposable {
  #lease: Lease | null = null;
  /** The complete files after the label, each with the size of its body. */
  readonly #files: { head: TapeFileHead; size: number }[] = [];
  /** True once the tape has run out during a write. */
  #isFull = false;
  readonly #pattern = randomBytes(PATTERN_BYTES);

  constructor(
    private readonly cartridgeSet: CartridgeSet,
    private readonly nr: number,
    private readonly barcode: string,
    private readonly bytes: number,
  ) {}

  async run(tell: TellTestStep): Promise<void> {
    const { path } = this.cartridgeSet.env.host.drives[this.nr];
    const steps: Record<string, () => Promise<string>> = {
      identify: () => this.#identify(),
      load: () => this.#load(),
      reserve: () => Promise.resolve(this.#reserve()),
      write: () => this.#write(),
      position: () => this.#position(),
      flush: () => this.#flush(),
      reload: () => this.#reload(),
      read: () => this.#read(),
      append: () => this.#appendAtEnd(),
      end: () => this.#passEnd(),
      seek: () => this.#seek(),
    };
    for (const [step, work] of Object.entries(steps)) {
      if (!await attempt(tell, path, step, work)) break;
    }
    if (this.#lease === null) return;
    await attempt(
      tell,
      path,
      "unload",
      async () => secondsText(await this.#timed(this.#lease!.unload)),
    );
    await attempt(tell, path, "alerts", () => Promise.resolve(this.#alerts()));
  }

  get #tape(): Tape {
    return this.#lease!.tape;
  }

  async #timed(work: () => Promise<unknown>): Promise<number> {
    const { clock } = this.cartridgeSet.env, began = clock.monotonic();
    await work();
    return clock.monotonic() - began;
  }

  async #identify(): Promise<string> {
    const { loader, env: { host } } = this.cartridgeSet, drive = host.drives[this.nr];
    drive.lockName();
    const text = identityText(drive.identity());
    if (!(loader instanceof Library)) return text;
    await loader.status();
    const { nr, isGuess } = loader.numberOf(this.nr);
    return `${text}; the library's drive ${nr}, by ${
      isGuess ? "its place in `drives`" : "that number"
    }`;
  }

  async #mount(): Promise<void> {
    this[Symbol.dispose]();
    const { barcode, nr: drive } = this;
    this.#lease = await this.cartridgeSet.drives.lease({ barcode, purpose: "label", drive });
  }

  async #load(): Promise<string> {
    const { cartridgeSet: { drives, loader, records }, barcode } = this;
    const other = await loader.driveOf(barcode);
    if (other !== null && other !== this.nr) await drives.empty(other);
    const ms = await this.#timed(() => this.#mount()), { label, drive } = this.#tape;
    if (!isScratch(label)) {
      const set = records.exist() ? records.get("set") : null;
      throw new TapeError(
        `${barcode} is ${describe(label, set)}, and is left alone: name a blank one`,
      );
    }
    if (drive.isProtected) throw new TapeError(`${barcode} is write-protected`);
    if (await drive.isWorm?.()) {
      throw new TapeError(
        `${barcode} is a WORM cartridge, which the test would use up: name another`,
      );
    }
    return `${barcode} in ${secondsText(ms)}`;
  }

  #reserve(): string {
    return this.#tape.drive.isReserved
      ? "other hosts cannot move its tape"
      : "the drive cannot be reserved, so let no other host see it";
  }

  /**
   * Tests that the drive's reported position includes the file marks that are still in its buffer.
   * It also reports how long the answer took, since a slow answer shows that asking stops the
   * drive.
   */
  async #position(): Promise<string> {
    await this.#append(SEEK_BYTES);
    if (this.#isFull) return "left out, since the tape is full";
    const expected = this.#files.length + 1, { drive } = this.#tape;
    let found = null as number | null;
    const ms = await this.#timed(async () => found = await drive.fileNumber());
    await this.#tape.flush();
    if (found === null) return "the drive does not tell it, and so is stopped before each pack";
    if (found === expected) return `told in ${secondsText(ms)}, while it writes`;
    throw new TapeError(`the drive says that it is at file ${found}, instead of ${expected}`);
  }

  *#body(size: number): Iterable<Uint8Array> {
    for (let at = 0; at < size; at += PATTERN_BYTES) yield this.#pattern.subarray(0, size - at);
  }

  async #append(size: number): Promise<void> {
    if (this.#isFull) return;
    const head = { ...this.#tape.label as TapeFileHead, file: this.#files.length + 1 };
    try {
      await this.#tape.append(head, this.#body(size));
      this.#files.push({ head, size });
    } catch (e) {
      if (!isFull(e) || this.#files.length === 0) throw e;
      this.#isFull = true;
    }
  }

  get #written(): number {
    return this.#files.reduce((sum, { size }) => sum + size, 0);
  }

  async #write(): Promise<string> {
    const { barcode, bytes, cartridgeSet: { env: { clock, random } } } = this, id = newId(random);
    const label = { set: id, cartridge: id, barcode, file: 0, serial: clock.now() };
    await this.#tape.overwrite({ ...label, kind: "test" });
    const count = Math.max(LEAST_FILES, Math.ceil(bytes / FILE_BYTES));
    const ms = await this.#timed(async () => {
      for (let i = 0; i < count && !this.#isFull; i++) await this.#append(Math.ceil(bytes / count));
      await this.#tape.flush();
    });
    const end = this.#isFull ? ", up to the end of the tape" : "";
    return `${this.#files.length} files, ${speedText(this.#written, ms)}${end}`;
  }

  async #flush(): Promise<string> {
    const ms = await this.#timed(async () => {
      for (let i = 0; i < FLUSHES; i++) {
        await this.#append(SEEK_BYTES);
        await this.#tape.flush();
      }
    });
    return this.#isFull ? "left out, since the tape is full" : `${secondsText(ms / FLUSHES)} each`;
  }

  async #reload(): Promise<string> {
    const ms = await this.#timed(() => this.#mount());
    if ((this.#tape.label as TapeFileHead).cartridge === this.#files[0].head.cartridge) {
      return secondsText(ms);
    }
    throw new TapeError("the label does not read back");
  }

  async #requireWhole(file: number): Promise<void> {
    if (typeof await this.#tape.scan(file) === "object") return;
    throw new TapeError(`file ${file} does not read back as it was written`);
  }

  async #read(): Promise<string> {
    const ms = await this.#timed(async () => {
      for (const { head } of this.#files) await this.#requireWhole(head.file);
    });
    return speedText(this.#written, ms);
  }

  async #appendAtEnd(): Promise<string> {
    const file = this.#files.length + 1, found = await this.#tape.scan(file);
    if (!this.#isFull) {
      if (found !== "end") throw new TapeError("the drive does not report the end of data");
      await this.#append(SEEK_BYTES);
      await this.#tape.flush();
    }
    if (this.#isFull) return "left out, since the tape is full";
    await this.#requireWhole(file);
    return "the end of data was found, and a file behind it reads back";
  }

  /**
   * Tests that a seek beyond the data is reported as such. The agent needs this to distinguish a
   * tape that has lost files from a tape with a bad spot.
   */
  async #passEnd(): Promise<string> {
    const damage = await this.#tape.recognize(this.#files.length + 4).then(
      () => null,
      (e: unknown) => {
        if (!(e instanceof TapeDamage)) throw e;
        return e;
      },
    );
    if (damage?.kind === "short") return "a seek beyond the data stops there, and says so";
    throw new TapeError(`a seek beyond the data gives: ${damage?.message ?? "no error"}`);
  }

  /** Seeks backward and forward, each time to the middle of a file, and checks the data there. */
  async #seek(): Promise<string> {
    const files = this.#files, chosen = [files.length >> 2, 0, files.length - 1, files.length >> 1];
    const ms = await this.#timed(async () => {
      for (const { head, size } of chosen.map((i) => files[i])) {
        let at = size >> 1;
        for await (
          const chunk of this.#tape.read(head, at, Math.min(SEEK_BYTES, size - at), true)
        ) {
          const expected = chunk.map((_, i) => this.#pattern[(at + i) % PATTERN_BYTES]);
          if (Buffer.compare(chunk, expected) !== 0) {
            throw new TapeError(`file ${head.file} has other bytes at ${at}`);
          }
          at += chunk.length;
        }
      }
    });
    return `${secondsText(ms / chosen.length)} each`;
  }

  #alerts(): string {
    const flags = this.cartridgeSet.alerts.seenOn(this.nr);
    if (flags === null) return "the drive does not report TapeAlert flags";
    const text = flags.map(alertText).join("; ");
    if (flags.some(isSerious)) throw new TapeError(text);
    return text || "none";
  }

  [Symbol.dispose](): void {
    this.#lease?.[Symbol.dispose]();
    this.#lease = null;
  }
}

async function describeLibrary(cartridgeSet: CartridgeSet, library: Library): Promise<string> {
  const elements = await library.status();
  const count = (kind: string) => elements.filter((e) => e.kind === kind).length;
  const cleaners = elements.filter(({ barcode }) => isCleaningCartridge(barcode ?? "")).length;
  return `${identityText(cartridgeSet.env.host.changer!.identity())}; drives: ${count("drive")}, ` +
    `slots: ${count("slot")}, mail slots: ${count("mail")}, cleaning cartridges: ${cleaners}`;
}

/**
 * Tests each drive that is in service, and writes `bytes` in each. Each cartridge of `barcodes` is
 * used in one drive after another, so with more cartridges, more drives are tested at once.
 */
export async function testDrives(
  cartridgeSet: CartridgeSet,
  barcodes: readonly string[],
  bytes: number,
  tell: TellTestStep,
): Promise<void> {
  const { loader, records, env: { host } } = cartridgeSet;
  for (const barcode of barcodes) {
    const refuse = (why: string) => new TapeError(`cartridge ${barcode} ${why}`);
    if (!isBarcode(barcode)) throw refuse("has no valid barcode: up to 32 of A-Z, 0-9, _ and -");
    if (isCleaningCartridge(barcode)) throw refuse("is for cleaning: name a blank one");
    if (records.exist() && records.cartridge(barcode) !== null) {
      throw refuse("is labelled for the archive: name a blank one");
    }
    await loader.driveOf(barcode);
  }
  if (loader instanceof Library) {
    await attempt(tell, "library", "identify", () => describeLibrary(cartridgeSet, loader));
  }
  const untested = cartridgeSet.aside.drivesInService();
  for (const { path } of host.drives.filter((_, nr) => !untested.includes(nr))) {
    tell({
      device: path,
      step: "identify",
      result: "ok",
      message: "left out, since it is out of service",
    });
  }
  const lanes = [...new Set(barcodes)].map(async (barcode) => {
    for (let nr; (nr = untested.shift()) !== undefined;) {
      using test = new DriveTest(cartridgeSet, nr, barcode, bytes);
      await test.run(tell);
    }
  });
  await Promise.allSettled(lanes);
  await Promise.all(lanes);
}
