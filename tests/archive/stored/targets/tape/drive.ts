/**
 * A tape drive that answers SCSI commands as SSC-3 and the makers' references say, with LTO-9's times
 * on a virtual clock. A reset rewinds, ends the reservation, loses some of what was not flushed, and
 * fails one command: the next one works wherever the tape is.
 */

import { isCleaningCartridge } from "../../../../../archive/stored/targets/tape/hardware.ts";
import { RECORD_BYTES } from "../../../../../archive/stored/targets/tape/layout.ts";

/** Milliseconds, and bytes a millisecond. A tape of 1,035 m is written in 280 wraps, to and fro. */
export const LTO9 = {
  ...{ robot: 10_000, load: 17_000, unload: 22_000, flush: 1000, turnAround: 2500, clean: 200_000 },
  ...{ rate: 400_000, wrapBytes: 18e12 / 280, wrapSeek: 103_500, bufferBytes: 1e9 },
};

export class Cartridge {
  readonly items: (Uint8Array | "mark")[] = [];
  isProtected = false;
  isWorm = false;
  /** Items that cannot be read. */
  readonly bad = new Set<number>();
  /** The item that no seek gets past. */
  impassable = Infinity;
  /** The power failed during a write, so nothing says where the data ends. */
  lacksEnd = false;
  failsWrites = false;
  /** No drive takes it, and the robot leaves it in its slot. */
  failsLoads = false;
  /** What its first load takes. */
  calibrationMs = 0;
  /** TapeAlert flags that a drive sets when it loads the cartridge. */
  alerts: number[] = [];
  loads = 0;
  reads = 0;
  /** Moves towards the beginning, but for unloading. */
  backwards = 0;
  /** Writes that destroyed something. */
  overwrites = 0;

  constructor(public barcode: string, public capacity: number) {}

  /** The bytes of each file that has its mark. */
  files(): Uint8Array[][] {
    const files: Uint8Array[][] = [[]];
    for (const item of this.items) item === "mark" ? files.push([]) : files.at(-1)!.push(item);
    return files.slice(0, -1);
  }
}

const AT_MARK = 0x80, AT_END = 0x40, OTHER_LENGTH = 0x20;

/** Any answer but "good". It is thrown, and costs no stack trace. */
export class Check {
  constructor(
    readonly key: number,
    readonly code = 0,
    readonly flags = 0,
    readonly residue = 0,
    readonly status: "sense" | "conflict" | "silence" = "sense",
  ) {}

  get isReset(): boolean {
    return this.key === 6 && this.code >> 8 === 0x29;
  }

  get sense(): Uint8Array {
    const bytes = new Uint8Array(18), view = new DataView(bytes.buffer);
    bytes.set([0xf0, 0, this.key | this.flags]);
    view.setInt32(3, this.residue);
    view.setUint16(12, this.code);
    return bytes;
  }
}

export const HARDWARE_ERROR = new Check(4, 0x4400), READ_ERROR = new Check(3, 0x1100);
/** With the flag for the end of the tape, as drives set it close to there. */
export const WRITE_ERROR = new Check(3, 0x0c00, AT_END);
export const CONFLICT = new Check(-1, 0, 0, 0, "conflict");
export const SILENCE = new Check(-1, 0, 0, 0, "silence");

const VERBS: Record<number, string> = {
  ...{ 0x00: "ready?", 0x01: "rewind", 0x08: "read", 0x0a: "write", 0x16: "reserve" },
  ...{ 0x17: "release", 0x1a: "mode", 0x1b: "eject", 0x34: "position", 0x4d: "alerts" },
  ...{ 0x55: "set a page", 0x5a: "page", 0xa2: "encryption" },
};

export function verbOf([op, flags, , , count]: Uint8Array): string {
  if (op === 0x10) return count > 0 ? "write a mark" : "flush";
  return op === 0x11 ? flags === 1 ? "find a file" : "seek" : VERBS[op];
}

/** What a drive takes from its library. */
export interface Surroundings {
  readonly time: { now(): number; sleep(ms: number): Promise<void> };
  readonly scale: number;
  hostTime(): number;
  uncharged<T>(work: () => T): T;
}

/** Where along the tape an item is, as the time that a seek from the beginning takes. */
function distanceOf(bytes: number): number {
  const wraps = bytes / LTO9.wrapBytes % 2;
  return Math.min(wraps, 2 - wraps) * LTO9.wrapSeek;
}

function modePage(length: number, ...head: number[]): Uint8Array {
  return Uint8Array.from({ length }, (_, i) => head[i] ?? 0);
}

export class ModelDrive {
  cartridge: Cartridge | null = null;
  source: number | undefined;
  isEjected = false;
  /** It cannot write. */
  isBroken = false;
  /** Its device file has vanished. */
  isGone = false;
  /** Not even the robot gets a cartridge out of it. */
  isJammed = false;
  failsFlushes = false;
  /** It changes this byte of each record that it reads, and reports no error. */
  garbles: number | null = null;
  /** Asked before each command: what it returns is the drive's answer. */
  fault: (verb: string) => Check | null = () => null;
  /** Commands that it does not know, as emulators do not. */
  unknown: string[] = [];
  /** Its mode pages, which outlast programs and cartridges. */
  readonly pages = {
    control: modePage(12, 0x0a, 10),
    protection: modePage(32, 0x4a, 0xf0, 0, 28),
    configuration: modePage(16, 0x10, 14),
    extension: modePage(32, 0x50, 0x01, 0, 28),
  };
  encrypts = false;
  isReserved = false;
  at = 0;
  /** Null: it has none, nor does the library tell one. */
  serial: string | null;
  /** TapeAlert flags that it sets at each load. Cleaning ends 20 and 21. */
  faults: number[] = [];
  #alerts: number[] = [];
  #attention: Check | null = null;
  #cleanAt = 0;
  #readyAt = 0;
  flushes = 0;
  /** From a first record to the end of the flush. `streamMs`: what the data took at full speed. */
  readonly writings: { began: number; end: number; streamMs: number }[] = [];
  /** Since the last flush: the first item, when it came, and when all so far are on the tape. */
  #writing: { from: number; began: number; drained: number; records: number } | null = null;
  #owedMs = 0;

  constructor(readonly path: string, private readonly library: Surroundings) {
    this.serial = `10WT00000${path.at(-1)}`;
  }

  /** The later half of what was not flushed is lost. */
  #loseBuffer(): void {
    const items = this.cartridge?.items;
    if (items !== undefined && this.#writing !== null) {
      this.at = items.length = Math.ceil((this.#writing.from + items.length - 1) / 2);
    }
    this.#writing = null;
  }

  /** The bus is reset. */
  reset(): void {
    this.#loseBuffer();
    [this.#attention, this.at, this.isReserved] = [new Check(6, 0x2900), 0, false];
  }

  losePower(): void {
    if (this.#writing !== null) this.cartridge!.lacksEnd = true;
    this.reset();
  }

  /** As `mt status` does on any host of the SAN that has the rewinding device. */
  rewindForAnotherHost(): void {
    if (!this.isReserved) [this.at, this.#writing] = [0, null];
  }

  get isCleaning(): boolean {
    return this.library.time.now() < this.#cleanAt;
  }

  #recordsBefore(item: number): number {
    const { items } = this.cartridge!;
    let records = 0;
    for (let at = 0; at < item; at++) if (items[at] !== "mark") records++;
    return records;
  }

  /** Short times add up to a sleep. */
  async #pass(ms: number): Promise<void> {
    if ((this.#owedMs += ms) < 100) return;
    const whole = Math.floor(this.#owedMs);
    this.#owedMs -= whole;
    await this.library.time.sleep(whole);
  }

  #endOfData(): Check {
    return this.cartridge!.lacksEnd ? new Check(3, 0x1403) : new Check(8, 0x0005);
  }

  async #seek(goal: () => number, counts = true): Promise<void> {
    if (this.#writing !== null) await this.#flush();
    const cartridge = this.cartridge!, from = this.at, to = goal();
    if (from === 0 && to === 0) return;
    this.at = Math.max(0, Math.min(to, cartridge.items.length, cartridge.impassable));
    if (this.at < from && counts) cartridge.backwards++;
    // Close ahead it reads on instead.
    const [here, there] = [from, this.at]
      .map((item) => this.#recordsBefore(item) * RECORD_BYTES * this.library.scale);
    const reading = this.at >= from ? (there - here) / LTO9.rate : Infinity;
    const seeking = LTO9.turnAround + Math.abs(distanceOf(there) - distanceOf(here));
    const failure = to < 0
      ? new Check(0, 0x0004, AT_END, 1)
      : to > cartridge.impassable
      ? READ_ERROR
      : to > this.at && this.#endOfData();
    await this.#pass(Math.min(reading, seeking));
    if (failure) throw failure;
  }

  /** Beyond the tape if there are not so many marks. */
  #afterMarks(count: number): number {
    const { items } = this.cartridge!;
    let { at } = this;
    for (; count > 0 && at <= items.length; at++) if (items[at] === "mark") count--;
    while (count < 0 && --at >= 0) if (items[at] === "mark") count++;
    return at;
  }

  #afterRecords(count: number): number {
    const [from, to] = [this.at, this.at + count].sort((a, b) => a - b);
    if (!this.cartridge!.items.slice(Math.max(0, from), to).includes("mark")) {
      return this.at + count;
    }
    throw new Check(0, 0x0001, AT_MARK, 1);
  }

  #isFull(): boolean {
    return this.at * RECORD_BYTES >= this.cartridge!.capacity;
  }

  #put(item: Uint8Array | "mark"): void {
    const cartridge = this.cartridge!, { items } = cartridge;
    if (this.#isProtected) throw new Check(7, 0x2700);
    if (item !== "mark" && this.pages.protection[6] & 0x80) throw new Check(4, 0x1001);
    if (this.pages.extension[5] >> 4 === 1 && this.at < items.length) throw new Check(7, 0x5a02);
    if (cartridge.isWorm && this.at < items.length) throw new Check(7, 0x300c);
    if (cartridge.failsWrites || this.isBroken) throw WRITE_ERROR;
    if (this.at < items.length) cartridge.overwrites++;
    items.length = this.at;
    cartridge.lacksEnd = false;
    if (item !== "mark" && this.#isFull()) throw new Check(13, 0x0002, AT_END);
    this.at = items.push(item);
  }

  /** The tape moves at full speed whenever it has data. The host waits while the buffer is full. */
  async #write(item: Uint8Array | "mark"): Promise<void> {
    const { library } = this, now = library.hostTime(), from = this.at;
    library.uncharged(() => this.#put(item === "mark" ? item : item.slice()));
    const writing = this.#writing ??= { from, began: now, drained: now, records: 0 };
    const isPastWarning = this.#isFull();
    const earlyBytes = (this.pages.extension[6] << 8 | this.pages.extension[7]) * 1e6;
    const isWarnedEarly = this.at * RECORD_BYTES + earlyBytes >= this.cartridge!.capacity;
    if (item !== "mark") {
      writing.drained = Math.max(writing.drained, now) + item.length * library.scale / LTO9.rate;
      writing.records++;
      const excessMs = writing.drained - now - LTO9.bufferBytes / LTO9.rate;
      if (excessMs >= 100) await library.time.sleep(Math.floor(excessMs));
    }
    if (isPastWarning) throw new Check(0, 0x0002, AT_END);
    if (isWarnedEarly) throw new Check(0, 0x0007, AT_END);
  }

  async #flush(): Promise<void> {
    const { library } = this, writing = this.#writing;
    if (this.failsFlushes) {
      this.#loseBuffer();
      throw WRITE_ERROR;
    }
    this.#writing = null;
    this.flushes++;
    if (writing === null) return;
    const { began, drained, records } = writing, now = library.hostTime();
    const end = Math.max(drained, now) + LTO9.flush;
    const streamMs = records * RECORD_BYTES * library.scale / LTO9.rate;
    this.writings.push({ began, end, streamMs });
    await this.#pass(end - now);
  }

  async #read(into: Uint8Array): Promise<void> {
    if (this.#writing !== null) await this.#flush();
    const cartridge = this.cartridge!, { items, bad } = cartridge, item = items.at(this.at);
    cartridge.reads++;
    if (item === undefined) throw this.#endOfData();
    if (this.at >= cartridge.impassable || bad.has(this.at++)) throw READ_ERROR;
    if (item === "mark") throw new Check(0, 0x0001, AT_MARK, into.length);
    await this.#pass(item.length * this.library.scale / LTO9.rate);
    into.set(item.subarray(0, into.length));
    if (this.garbles !== null) into[this.garbles] ^= 1;
    const length = item.length + (this.pages.protection[6] & 0x40 ? 4 : 0);
    if (length !== into.length) throw new Check(0, 0, OTHER_LENGTH, into.length - length);
  }

  get #isProtected(): boolean {
    const { control, configuration } = this.pages;
    return this.cartridge!.isProtected || (control[4] & 0x08 | configuration[10] & 0x04) !== 0;
  }

  #page(code: number, subpage: number): Uint8Array {
    return Object.values(this.pages).find(([first, second]) =>
      (first & 0x3f) === code && (first & 0x40 ? second : 0) === subpage
    )!;
  }

  /** With the bit which says that it can be saved. */
  #tellPage([, , code, subpage]: Uint8Array, into: Uint8Array): void {
    const isWorm = Number(this.cartridge?.isWorm);
    const page = code === 0x1d ? modePage(32, 0x1d, 30, isWorm) : this.#page(code, subpage);
    into.set([0, 6 + page.length, 0, 0x10, 0, 0, 0, 0, ...page.with(0, page[0] | 0x80)]);
  }

  #setPage(command: Uint8Array, data: Uint8Array): void {
    const given = data.subarray(8, command[8]), page = this.#page(given[0] & 0x3f, given[1]);
    const isSound = command[1] === 0x10 && data[1] === 0 && data[3] === 0x10;
    if (!isSound || given[0] !== page[0] || given.length !== page.length) {
      throw new Check(5, 0x2600);
    }
    page.set(given);
  }

  #tellPosition(into: Uint8Array): void {
    const view = new DataView(into.buffer);
    into[0] = this.at === 0 ? 0x80 : 0;
    view.setBigUint64(8, BigInt(this.at));
    view.setBigUint64(16, BigInt(this.at - this.#recordsBefore(this.at)));
  }

  #tellAlerts(into: Uint8Array): void {
    const flags = this.#alerts.splice(0).flatMap((flag) => [0, flag, 0x60, 1, 1]);
    into.set([0x2e, 0, 0, flags.length, ...flags]);
  }

  /** Throws a `Check`. */
  async scsi(command: Uint8Array, data: Uint8Array): Promise<void> {
    const verb = verbOf(command),
      count = (command[2] << 24 | command[3] << 16 | command[4] << 8) >> 8;
    const refusal = this.fault(verb) ?? this.#attention;
    if (refusal === this.#attention) this.#attention = null;
    if (refusal !== null) throw refusal;
    if (this.unknown.includes(verb)) throw new Check(5, 0x2000);
    if (verb === "reserve" || verb === "release") {
      return void (this.isReserved = verb === "reserve");
    }
    if (verb === "alerts") return this.#tellAlerts(data);
    if (this.cartridge === null) throw new Check(2, 0x3a00);
    if (this.isEjected) throw new Check(2, 0x0402);
    if (this.library.time.now() < this.#readyAt) throw new Check(2, 0x0401);
    if (verb === "mode") data[2] = this.#isProtected ? 0x90 : 0x10;
    else if (verb === "page") this.#tellPage(command, data);
    else if (verb === "set a page") this.#setPage(command, data);
    else if (verb === "encryption") data.set([0, 0x20, 0, 20, 0, this.encrypts ? 2 : 0]);
    else if (verb === "position") this.#tellPosition(data);
    else if (verb === "rewind") await this.#seek(() => 0);
    else if (verb === "find a file") await this.#seek(() => this.#afterMarks(count));
    else if (verb === "seek") await this.#seek(() => this.#afterRecords(count));
    else if (verb === "read") await this.#read(data);
    else if (verb === "write") await this.#write(data);
    else if (verb === "write a mark") await this.#write("mark");
    else if (verb === "flush") await this.#flush();
    else if (verb === "eject") {
      await this.#seek(() => 0, false);
      await this.#pass(LTO9.unload);
      this.isEjected = true;
    }
  }

  insert(cartridge: Cartridge, source?: number): void {
    const now = this.library.time.now();
    Object.assign(this, { cartridge, source, isEjected: false, at: 0 });
    [this.#attention, this.#writing] = [new Check(6, 0x2800), null];
    this.#readyAt = cartridge.calibrationMs > 0 ? now + cartridge.calibrationMs : 0;
    cartridge.calibrationMs = 0;
    cartridge.loads++;
    this.#alerts = [...this.faults, ...cartridge.alerts];
    if (!isCleaningCartridge(cartridge.barcode)) return;
    [this.isEjected, this.#cleanAt] = [true, now + LTO9.load + LTO9.clean];
    // One without capacity is used up.
    if (cartridge.capacity > 0) {
      this.faults = this.faults.filter((flag) => flag !== 20 && flag !== 21);
    }
  }
}
