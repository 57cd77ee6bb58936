/**
 * A target that stores its objects on a set of tape cartridges. A pack is written to tape at once.
 * All other objects (labels, the catalog and manifests) are *held* in the records, a database on
 * this host (records.ts). They are read from there, and reach tape only in checkpoints.
 *
 * Invariants:
 * - Listings, sizes and held objects come from the records, and need no drive. A read needs a drive
 *   only for a pack's bytes.
 * - A pack is reported as `missing` only if all cartridges have been read to their end, so that
 *   none can contain the pack without the records knowing it.
 */

import { EIO } from "../../../../format/errno.ts";
import { FsError } from "../../../../fs/io/errors.ts";
import { DamageError, TargetError } from "../../../base/errors.ts";
import { manifestKey, packOfKey, packPrefix } from "../../pack/manifest.ts";
import { checkedKey } from "../../../base/keys.ts";
import type {
  ByteSource,
  CheckObject,
  ReadOptions,
  RemovableTarget,
  StoreBatch,
} from "../../../base/target.ts";
import { TapeBatch } from "./batch.ts";
import { drain } from "./drain.ts";
import type { DriveRequest } from "./drives.ts";
import { ageOf, command, msSince, type TapeEnv, TapeError } from "./hardware.ts";
import type { Tapes } from "../../../base/media.ts";
import { isPackKey, type PackOnTape, PAGE_ROWS } from "./records.ts";
import { SecondDrive } from "./second_drive.ts";
import { cartridgePart } from "./set_aside.ts";
import { CartridgeSet } from "./cartridge_set.ts";
import { type Tape, TapeDamage } from "./tape.ts";
import { Writer } from "./writer.ts";

const CHUNK_BYTES = 4 << 20;
/**
 * While a cartridge is loaded for writing anyway, a checkpoint needs no extra load. It is then
 * written as soon as an unsaved change is this old, even if `save_every` has not passed.
 */
const CHEAP_SAVE_MS = 3600_000;
const SAVE_PAUSE_MS = 300_000;

export class TapeTarget implements RemovableTarget, Tapes {
  readonly name: string;
  readonly isCold = false;
  readonly readCost = "cartridge";
  readonly media: Tapes = this;
  readonly cartridgeSet: CartridgeSet;
  readonly writer: Writer;
  readonly #secondDrive: SecondDrive;
  /** The packs that `store` has written and that have not been read back yet. */
  readonly #unchecked = new Set<string>();
  /** The losses that `reportLosses` has already reported. */
  readonly #reported = new Set<string>();
  #saveFailedAt: number | null = null;

  constructor(private readonly env: TapeEnv) {
    this.name = env.name;
    this.cartridgeSet = new CartridgeSet(env);
    this.writer = new Writer(this.cartridgeSet);
    this.#secondDrive = new SecondDrive(this.cartridgeSet);
  }

  get drives(): number {
    try {
      return Math.max(1, this.cartridgeSet.aside.drivesToUse().length);
    } catch (e) {
      // Ignore the error here. The next read reports what is wrong with the records.
      if (!(e instanceof TapeError)) throw e;
      return 1;
    }
  }

  #translated(e: unknown): unknown {
    return e instanceof TapeError ? new TargetError(this.name, "unavailable", e.message) : e;
  }

  /**
   * Runs `work`, and converts failures of the drives, the changer and the records to
   * `TargetError`s.
   */
  async attempt<T>(work: () => T | Promise<T>): Promise<T> {
    try {
      return await work();
    } catch (e) {
      throw this.#translated(e);
    }
  }

  /**
   * Checks the drives' device files, and that a cartridge can be written. No probe is needed,
   * because labelling a cartridge has already tested writing and reading.
   */
  prepare(): Promise<void> {
    return this.attempt(async () => {
      const { aside } = this.cartridgeSet, { drives } = this.env.host;
      this.cartridgeSet.requireRecords();
      let left = aside.drivesInService().length;
      for (const drive of aside.drivesInService().map((nr) => drives[nr])) {
        try {
          drive.lockName();
        } catch (e) {
          if (!(e instanceof TapeError) || --left === 0) throw e;
          aside.add(drive.path, { work: "load", reason: e.message });
        }
      }
      await this.writer.choose();
    });
  }

  store(key: string, source: ByteSource): Promise<void> {
    return this.attempt(async () => {
      if (!isPackKey(checkedKey(this.name, key))) return await this.#hold(key, source);
      await this.writer.alone(() => this.writer.storePack(key, source));
      this.#unchecked.add(key);
    });
  }

  beginBatch(): StoreBatch {
    // Read back with the purpose "write". The scheduler (drives.ts) then treats the read as part of
    // the writing, and leaves the cartridge in the drive.
    const readBack = (key: string, check: CheckObject) =>
      this.readChecked(
        key,
        () => check(this.#readPack(key, 0, Infinity, true, { purpose: "write" })),
      );
    return new TapeBatch(this.cartridgeSet, this.writer, readBack);
  }

  async #hold(key: string, source: ByteSource): Promise<void> {
    const records = this.cartridgeSet.requireRecords(), bytes = new Uint8Array(source.size);
    const isLabel = key.startsWith("labels/");
    // Refuse to store a label while some cartridge is unread. Storing a label writes a checkpoint,
    // which would supersede any newer catalog on that cartridge.
    if (isLabel) this.#requireAllRead("a newer catalog");
    for (let at = 0; at < bytes.length; at += CHUNK_BYTES) {
      await source.read(bytes.subarray(at, at + CHUNK_BYTES), at);
    }
    records.change(() => {
      if (records.sizeOf(key) !== null) throw new TargetError(this.name, "exists", `${key} exists`);
      records.run("INSERT INTO held VALUES (NULL, ?, ?)", key, bytes);
    });
    // Save a label to tape at once. A label says which volume owns the target. If the records were
    // lost and rebuilt from tapes that lack this label, they would name the previous volume as the
    // owner.
    if (isLabel) await this.#saving(() => this.#isSaveDue(true));
  }

  sizeOf(key: string): Promise<number> {
    return this.attempt(() =>
      this.cartridgeSet.requireRecords().sizeOf(checkedKey(this.name, key)) ?? this.#missing(key)
    );
  }

  #missing(key: string): never {
    if (isPackKey(key)) this.#requireAllRead(key);
    throw new TargetError(this.name, "missing", `${key} is missing`);
  }

  #requireAllRead(what: string): void {
    const [barcode] = this.cartridgeSet.unread();
    if (barcode === undefined) return;
    const advice = `run ${command(`rebuild ${barcode}`)}, or \`forget\` if it is lost`;
    throw new TapeError(`${what} may be on cartridge ${barcode}, which was not read: ${advice}`);
  }

  #place(key: string): PackOnTape {
    return this.cartridgeSet.requireRecords().placeOf(key) ?? this.#missing(key);
  }

  async *read(key: string, { range, uncached = false }: ReadOptions = {}) {
    const { offset, length } = range ?? { offset: 0, length: Infinity };
    try {
      if (isPackKey(checkedKey(this.name, key))) {
        const continues = uncached && this.#unchecked.delete(key);
        const request = { purpose: continues ? "write" : "read", continues } as const;
        return yield* this.#readPack(key, offset, length, uncached, request);
      }
      const all = this.cartridgeSet.requireRecords().held(key) ?? this.#missing(key);
      const bytes = all.subarray(offset, offset + length);
      for (let at = 0; at < bytes.length; at += CHUNK_BYTES) {
        yield bytes.subarray(at, at + CHUNK_BYTES);
      }
    } catch (e) {
      throw this.#translated(e);
    }
  }

  async *#readPack(
    key: string,
    offset: number,
    most: number,
    uncached: boolean,
    request: Omit<DriveRequest, "barcode">,
  ) {
    const secondDrive = this.#secondDrive;
    for (let place = this.#place(key), at = offset;; place = this.#place(key)) {
      const end = Math.min(offset + most, place.size);
      if (at >= end) return;
      // A drain may move the pack to another cartridge while we wait for a drive.
      const hasMoved = () => this.#place(key).serial !== place.serial;
      const read = async function* (tape: Tape, drive: number) {
        if (hasMoved()) return;
        for await (const chunk of tape.read(place, at, end - at, uncached)) {
          secondDrive.noteRead(key, drive);
          at += chunk.length;
          yield chunk;
        }
      };
      const avoided = secondDrive.avoidedFor(key);
      try {
        yield* this.cartridgeSet.stream({ barcode: place.barcode, avoided, ...request }, read);
      } catch (e) {
        if (e instanceof TapeDamage) secondDrive.noteUnreadable(key);
        throw e;
      }
      if (at >= end) return;
    }
  }

  /** Does nothing, because a tape target has no cold objects. */
  thaw(): Promise<void> {
    return Promise.resolve();
  }

  async *list(prefix: string, after = ""): AsyncIterable<string> {
    for (;;) {
      const keys = await this.attempt(() => this.cartridgeSet.requireRecords().keys(prefix, after));
      yield* keys;
      if (keys.length < PAGE_ROWS) return;
      after = keys.at(-1)!;
    }
  }

  remove(key: string): Promise<void> {
    const { records } = this.cartridgeSet;
    const forget = () => {
      const pack = packOfKey(key), table = isPackKey(key) ? "packs" : "held";
      records.run(`DELETE FROM ${table} WHERE key = ?`, key);
      if (pack === null || records.keys(packPrefix(pack), "").length > 0) return;
      records.run("DELETE FROM held WHERE key = ?", manifestKey(pack));
    };
    return this.attempt(async () => {
      if (this.cartridgeSet.requireRecords().sizeOf(checkedKey(this.name, key)) === null) return;
      using _lock = isPackKey(key) ? null : await this.writer.lockHeld();
      records.change(forget);
    });
  }

  // ---- media ----

  /**
   * Returns the barcode of the cartridge that holds the object. For an object other than a pack,
   * that is the cartridge with the newest checkpoint, or else the one that will get the next
   * checkpoint.
   */
  mediumOf(key: string): Promise<string> {
    return this.attempt(async () => {
      if (isPackKey(key)) return this.#place(key).barcode;
      await this.sizeOf(key);
      const { records } = this.cartridgeSet, id = records.get("saved")?.cartridge ?? null;
      return (records.cartridges("value ->> 'id' = ?", id).at(0) ?? await this.writer.choose())
        .barcode;
    });
  }

  drain(barcode: string, { dryRun }: { dryRun: boolean }) {
    return this.attempt(async () => {
      const amount = this.cartridgeSet.records.amountOn(this.cartridgeSet.known(barcode).barcode);
      if (!dryRun) await drain(this.cartridgeSet, this.writer, barcode);
      return amount;
    });
  }

  placeOf(key: string): PackOnTape | null {
    try {
      return this.cartridgeSet.requireRecords().placeOf(key);
    } catch (e) {
      if (!(e instanceof TapeError)) throw e;
      return null;
    }
  }

  unread(): Promise<string[]> {
    return this.attempt(() => this.cartridgeSet.unread());
  }

  isAtHand(barcode: string): Promise<boolean> {
    const { cartridgeSet: { aside, drives, loader }, env: { host } } = this;
    return this.attempt(async () => {
      if (aside.disabled().includes(cartridgePart(barcode))) return false;
      return host.changer === null ? drives.has(barcode) : (await loader.presence())(barcode);
    });
  }

  requireIntact(key: string): Promise<void> {
    return this.attempt(() => {
      const { barcode, file } = this.#place(key);
      const { lostFrom, mistakenAt, trouble } = this.cartridgeSet.known(barcode);
      if (file >= (lostFrom ?? Infinity)) {
        // The pack is recorded as lost. Report that as damage only if `trouble` is set too. An
        // older version of scoutfs clears only `trouble` when it sees the right tape, so without
        // `trouble` the loss is not certain.
        const advice = `it was found without this pack: check it with ${
          command(`import ${barcode}`)
        }`;
        throw trouble
          ? new DamageError(`cartridge ${barcode}: ${trouble}`)
          : new TapeError(`cartridge ${barcode}: ${advice}`);
      }
      if (mistakenAt) throw new TapeError(`cartridge ${barcode}: ${trouble}`);
    });
  }

  readChecked<T>(key: string, read: () => Promise<T>): Promise<T> {
    const place = this.placeOf(key);
    return place === null ? read() : this.attempt(() => this.#secondDrive.read(place, read));
  }

  reportLosses(tell: (key: string, damage: DamageError) => Promise<void>): Promise<void> {
    const { records } = this.cartridgeSet, reported = this.#reported;
    return this.attempt(async () => {
      if (!records.exist() || records.get("isPartial")) return;
      const before = new Set(reported);
      for (const { barcode, id, lostFrom = null } of records.troubled()) {
        const loss = `${id} ${lostFrom}`;
        if (lostFrom === null || before.delete(loss)) continue;
        const damage = new DamageError(`cartridge ${barcode} has lost it`);
        for (const { key, file } of records.packsOn(barcode)) {
          if (file >= lostFrom) await tell(key, damage);
        }
        reported.add(loss);
      }
      for (const over of before) reported.delete(over);
    });
  }

  async load(barcode: string): Promise<void> {
    try {
      await this.cartridgeSet.use({ barcode, purpose: "recall" }, () => Promise.resolve());
    } catch (e) {
      if (!(e instanceof TapeError || e instanceof DamageError)) throw e;
    }
  }

  lastSaved(prefix: string): Promise<string | null> {
    return this.attempt(() => this.cartridgeSet.requireRecords().lastSaved(prefix));
  }

  state(): ReturnType<Tapes["state"]> {
    return this.cartridgeSet.drives.state();
  }

  tend(now: boolean, isAwaited = false): Promise<FsError | null> {
    const { cartridgeSet, env: { clock } } = this, failedAt = this.#saveFailedAt;
    if (!now && failedAt !== null && msSince(clock, failedAt) < SAVE_PAUSE_MS) {
      return Promise.resolve(null);
    }
    return this.#saving(() => {
      cartridgeSet.records.storeNotes();
      cartridgeSet.showTroubles();
      return this.#isSaveDue(now || isAwaited);
    });
  }

  /**
   * Writes a checkpoint if `isDue` returns true. A failure raises an alert, and is returned rather
   * than thrown.
   */
  async #saving(isDue: () => boolean): Promise<FsError | null> {
    const { cartridgeSet, writer, env: { clock, monitor }, name } = this,
      subject = `saving on ${name}`;
    try {
      // Missing or incomplete records need no alert here, since every use of the target reports
      // them.
      if (!cartridgeSet.records.exist() || cartridgeSet.records.get("isPartial")) return null;
      if (isDue()) await writer.alone(() => writer.save());
      this.#saveFailedAt = null;
      monitor.clear(subject);
      return null;
    } catch (e) {
      if (!(e instanceof TapeError)) throw e;
      this.#saveFailedAt = clock.monotonic();
      const text = `the catalog is not on tape yet: target ${name}: ${e.message}`;
      monitor.raise(subject, text);
      return new FsError(EIO, text);
    }
  }

  #isSaveDue(now: boolean): boolean {
    const { records, drives } = this.cartridgeSet, since = records.get("unsavedSince");
    if (records.isCheckpointLost()) return true;
    if (since === null) return this.writer.isSavedLongAgo();
    const age = ageOf(this.env.clock, since);
    return now || age >= this.env.saveEveryMs ||
      (age >= CHEAP_SAVE_MS && drives.writing().length > 0);
  }

  [Symbol.dispose](): void {
    this.cartridgeSet[Symbol.dispose]();
  }
}
