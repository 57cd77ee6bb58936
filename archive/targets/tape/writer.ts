/**
 * Appends packs and checkpoints to the cartridge that is being filled, and goes on to the next when
 * that is full or fails.
 *
 * Invariants:
 * - One process writes at a time, and a file enters the records after its file mark.
 * - A drive that cannot write closes one cartridge, not all.
 */

import { DamageError, TargetError } from "../../base/errors.ts";
import { DAY_MS } from "../../policy/units.ts";
import type { Source } from "../../base/target.ts";
import { checkpointBody } from "./checkpoint.ts";
import { ageOf, TapeError, waitForLock } from "./hardware.ts";
import type { Contents, Head } from "./layout.ts";
import type { Cartridge, Place } from "./records.ts";
import { command, type Shelf, UnfitCartridge } from "./shelf.ts";
import { type Body, isFull, type Tape, UnreadableLabel } from "./tape.ts";

const CHUNK_BYTES = 4 << 20;
/** No checkpoint is read again, so none is relied on for longer. */
const REWRITE_MS = 90 * DAY_MS;

export class NoCartridge extends TapeError {}

interface Job {
  readonly contents: Contents;
  /** Called at the end of each cartridge that is tried, when the records know all that it has. */
  bodyOf(head: Head): Body;
  /** Without it the caller reads the file back. */
  readonly readsBack: boolean;
  /** Asked when the file is written: nobody wants it any more. */
  isObsolete?(): boolean;
  /** Within the transaction that records the file. */
  record?(head: Head): void;
}

/** One chunk is read while the other is written, so that the drive need not stop. */
async function* chunksOf(source: Source): AsyncIterable<Uint8Array> {
  const pair = [0, 1].map(() => new Uint8Array(Math.min(CHUNK_BYTES, source.size)));
  const read = (at: number) => {
    const chunk = pair.reverse()[0].subarray(0, source.size - at);
    const done = source.read(chunk, at).then(() => chunk);
    done.catch(() => {}); // It is awaited next, unless the drive fails first.
    return done;
  };
  let next = source.size > 0 ? read(0) : null;
  try {
    for (let at = CHUNK_BYTES; next !== null; at += CHUNK_BYTES) {
      const chunk = await next;
      next = at < source.size ? read(at) : null;
      yield chunk;
    }
  } finally {
    await next?.catch(() => {});
  }
}

export class Writer {
  #last: Promise<unknown> = Promise.resolve();
  /** By kind: the size of what did not fit on an empty cartridge. Each try would use up another. */
  readonly #tooLarge = new Map<Contents["kind"], number>();

  constructor(private readonly shelf: Shelf) {}

  /** Runs `work` while nobody else writes to the set. All writing needs that. */
  alone<T>(work: () => T | Promise<T>): Promise<T> {
    const done = this.#last.then(async () => {
      const set = this.shelf.requireRecords().get("set");
      using _lock = await waitForLock(this.shelf.env, `set-${set}`);
      return await work();
    });
    this.#last = done.catch(() => {});
    return done;
  }

  async storePack(key: string, source: Source): Promise<void> {
    const { records, env: { name } } = this.shelf;
    const requireNew = () => {
      if (records.placeOf(key) !== null) throw new TargetError(name, "exists", `${key} exists`);
    };
    requireNew();
    await this.#write({
      contents: { kind: "pack", key, size: source.size },
      bodyOf() {
        requireNew();
        return chunksOf(source);
      },
      readsBack: false,
    });
  }

  /** The new place counts once it was read back. */
  movePack({ key, size }: Place, source: Source): Promise<void> {
    return this.#write({
      contents: { kind: "pack", key, size },
      bodyOf: () => chunksOf(source),
      readsBack: true,
      isObsolete: () => this.shelf.records.placeOf(key) === null,
    });
  }

  /** Held objects are not removed during a checkpoint, which must have all that its points need. */
  lockHeld(): Promise<Disposable> {
    return waitForLock(this.shelf.env, `held-${this.shelf.records.get("set")}`);
  }

  isSavedLongAgo(): boolean {
    const allAt = this.shelf.records.get("saved")?.allAt;
    return allAt !== undefined && ageOf(this.shelf.env.clock, allAt) >= REWRITE_MS;
  }

  /** Writes a checkpoint. */
  async save(): Promise<void> {
    using _lock = await this.lockHeld();
    const { records, env: { clock } } = this.shelf;
    let begun = { upTo: 0, changes: records.get("changes"), at: 0 }, allAt = 0;
    await this.#write({
      contents: { kind: "checkpoint" },
      bodyOf: (head) => {
        const saved = records.get("saved");
        begun = { changes: records.get("changes"), upTo: records.lastHeld(), at: clock.now() };
        records.set("checkpoint", head.serial);
        const adds = saved?.cartridge === head.cartridge && !this.isSavedLongAgo();
        allAt = adds && saved.allAt || begun.at;
        return checkpointBody(records, head, adds ? saved.upTo : 0, begun.upTo);
      },
      readsBack: true,
      record: ({ cartridge }) => {
        records.set("saved", { cartridge, upTo: begun.upTo, allAt });
        const isAll = records.get("changes") === begun.changes;
        records.set("unsavedSince", isAll ? null : begun.at);
      },
    });
  }

  /** A begun cartridge before an empty one. */
  async choose(): Promise<Cartridge> {
    const { loader, records, env: { owns } } = this.shelf, isPresent = await loader.presence();
    const open = records.cartridges("value ->> 'state' = 'open' AND value ->> 'trouble' ISNULL")
      .filter(({ barcode }) => owns(barcode) && isPresent(barcode));
    const chosen = open.find(({ files }) => files > 1) ?? open.at(0);
    if (chosen !== undefined) return chosen;
    throw new NoCartridge(`no cartridge has room: add blank ones, and run ${command("label")}`);
  }

  async #write(job: Job): Promise<void> {
    const { kind } = job.contents, size = "size" in job.contents ? job.contents.size : 0;
    for (;;) {
      if (size >= (this.#tooLarge.get(kind) ?? Infinity)) {
        const what = kind === "pack" ? "a pack: lower pack_size" : "the catalog";
        throw new TapeError(`an empty cartridge has no room for ${what}`);
      }
      const { barcode } = await this.choose();
      try {
        return await this.#writeOn(barcode, job);
      } catch (e) {
        if (e instanceof UnreadableLabel) this.#failed(barcode, e);
        else if (isFull(e)) {
          const { records } = this.shelf;
          if (records.cartridge(barcode)?.files === 1) this.#tooLarge.set(kind, size);
          records.change(() => records.update(barcode, { state: "full" }));
        } else if (!(e instanceof UnfitCartridge)) throw e;
      }
    }
  }

  async #writeOn(barcode: string, job: Job): Promise<void> {
    const { shelf } = this;
    using lease = await shelf.open({ barcode, purpose: "write" });
    if (lease.tape.drive.isProtected) {
      const advice = `take the protection off, and run ${command(`import ${barcode}`)}`;
      shelf.note(barcode, { trouble: `it is write-protected: ${advice}` });
      await lease.unload();
      throw new UnfitCartridge(barcode);
    }
    try {
      await this.#append(lease.tape, job);
    } catch (e) {
      if (isFull(e) || e instanceof UnfitCartridge) throw e;
      if (!(e instanceof TapeError && lease.tape.isLost) && !(e instanceof DamageError)) throw e;
      this.#failed(barcode, e);
      throw new UnfitCartridge(barcode);
    }
  }

  async #append(tape: Tape, job: Job): Promise<void> {
    const { shelf } = this, { records } = shelf, { set, barcode, cartridge } = tape.label as Head;
    while (await shelf.readToEnd(tape) === "unmarked") await tape.mark();
    const { files: file, state } = shelf.known(barcode);
    if (state !== "open") throw new UnfitCartridge(barcode);
    const head = { set, cartridge, barcode, file, serial: records.nextSerial(), ...job.contents };
    await tape.append(head, job.bodyOf(head));
    if (job.readsBack && typeof await tape.scan(file) === "string") {
      throw new DamageError(`file ${file} does not read back as it was written`);
    }
    const record = () => {
      shelf.account(barcode, file, job.isObsolete?.() ? null : head);
      records.update(barcode, { writeFailures: 0 });
      records.set("suspectsDrive", false);
      job.record?.(head);
    };
    if (head.kind === "pack") records.change(record);
    else records.atomically(record);
  }

  /** Throws, unless the cartridge is closed now. One failure may be a reset, which harms no tape. */
  #failed(barcode: string, cause: Error): void {
    const { shelf } = this, { records } = shelf;
    const writeFailures = (shelf.known(barcode).writeFailures ?? 0) + 1;
    const reason = cause.message.replace(`cartridge ${barcode}, `, "");
    records.update(barcode, { writeFailures });
    if (writeFailures === 1 || records.get("suspectsDrive")) {
      const advice = writeFailures === 1 ? "it is tried again" : "clean or check the drive";
      throw new TapeError(`cartridge ${barcode}: ${reason}: ${advice}`);
    }
    records.set("suspectsDrive", true);
    shelf.noteDamage(barcode, cause);
  }
}
