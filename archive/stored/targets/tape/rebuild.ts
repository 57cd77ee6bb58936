/**
 * Implements `scoutfs archive tape rebuild`, which reads the cartridges to restore a tape target's
 * records (records.ts) after they were lost, or to update records that are older than the tapes.
 *
 * Invariant: the next rebuild completes one that was interrupted. For that, the records themselves
 * say that they are partial (`isPartial`), or may be outdated (`unfinishedRebuild`).
 */

import { isSameBarcode, matching } from "./barcodes.ts";
import { describe } from "./cartridge_set.ts";
import { type CartridgeOutcome, isInDoubt, type TapeCommand } from "./command.ts";
import { command, TapeError, UnfitCartridge } from "./hardware.ts";
import { isBarcode, type TapeFileHead } from "./layout.ts";
import { collectManifests, salvage, unreadableText } from "./salvage.ts";
import { cartridgePart } from "./set_aside.ts";
import { isScratch } from "./tape.ts";

const NO_LABEL_YET = {
  ...{ id: "", serial: 0, files: 0, last: 0, bytes: 0 },
  state: "closed",
  isUnread: true,
} as const;

export class Rebuild {
  /** Whether a cartridge that should be read has failed, or is absent. */
  #hasFailed = false;

  constructor(private readonly tapes: TapeCommand) {}

  /**
   * Rebuilds the records from the tapes. It reads the named cartridges. If none is named, or the
   * records are missing, partial or outdated, it also reads the cartridges in the library that may
   * hold files which the records lack. Of those, it reads the highest barcode first, because that
   * cartridge probably has the newest checkpoint. Once that checkpoint is applied, only the label
   * and the manifests must be read from each full cartridge.
   */
  async run(named: readonly string[]): Promise<void> {
    const { cartridgeSet } = this.tapes, { records } = cartridgeSet;
    this.tapes.requireNames(named);
    const isAnew = !records.exist() || records.get("isPartial") === true;
    const wasDoubted = !isAnew && records.isCheckpointDoubted();
    let isOutdated = !isAnew && !this.tapes.dryRun && this.#begin();
    let readsAll = named.length === 0 || isAnew || isOutdated;
    if (readsAll && !this.tapes.dryRun) {
      this.tapes.library?.forgetExamined();
      await cartridgeSet.search(null);
    }
    // Include the cartridges in unusable drives, because they may hold the newest catalog.
    const inside = [...await this.tapes.inventory()];
    const rest = inside.flatMap(([b, { kind }]) => kind === "mail" ? [] : b).sort().reverse();
    if (isAnew && !this.tapes.dryRun) {
      records.create();
      records.set("isPartial", true);
    }
    // Existing records may come from a backup, and so be older than the tapes.
    const writable = isAnew ? [] : rest.filter((b) => this.#mayHaveGrown(this.#nameOf(b)));
    const read = new Set<string>();
    const isDue = (b: string) =>
      readsAll && !read.has(b) &&
      (writable.includes(b) || isInDoubt(this.tapes.known(this.#nameOf(b))));
    const readOne = async (b: string) => {
      const barcode = this.#nameOf(b), hadNews = isAnew ? () => false : this.#watchForNews(barcode);
      try {
        return await this.#read(barcode, named.includes(b) || writable.includes(b));
      } catch (e) {
        this.#hasFailed = true;
        throw e;
      } finally {
        if (!isOutdated && hadNews()) {
          isOutdated = readsAll = true;
          this.#noteOutdated(barcode);
        }
      }
    };
    function* due(): Generator<string> {
      for (let b; (b = named.find((b) => !read.has(b)) ?? rest.find(isDue)) !== undefined;) {
        for (const name of [b, ...rest.filter((other) => isSameBarcode(other, b!))]) read.add(name);
        yield b;
      }
    }
    const lanes = Array.from(
      { length: Math.max(1, cartridgeSet.aside.drivesToUse().length) },
      () => this.tapes.each(due(), readOne),
    );
    await Promise.allSettled(lanes);
    await Promise.all(lanes);
    if (this.tapes.dryRun) return;
    records.set("isPartial", null);
    if (!records.exist()) {
      throw new TapeError(`no cartridge has an archive${await this.#othersText()}`);
    }
    records.storeNotes();
    this.#reportSkipped(read, { doubtsOpen: readsAll && !isAnew });
    if (!isOutdated || !this.#hasFailed) records.set("unfinishedRebuild", null);
    // Reading only the named cartridges does not complete an earlier rebuild that left others out.
    if (this.#hasFailed) records.doubtCheckpoint();
    else if (readsAll || !wasDoubted) records.set("doubtedCheckpoint", null);
  }

  /**
   * Notes in existing records that a rebuild has begun. Returns whether an earlier rebuild, which
   * did not finish, has shown the records to be outdated.
   */
  #begin(): boolean {
    const { records } = this.tapes.cartridgeSet;
    const earlier = records.get("unfinishedRebuild"), serial = records.get("serial") ?? 0;
    records.doubtCheckpoint();
    if (earlier?.isOutdated) return true;
    // The earlier rebuild may have been killed just after it recorded newer files.
    if (earlier !== null && serial > earlier.serial) {
      this.#noteOutdated(null);
      return true;
    }
    records.set("unfinishedRebuild", { serial, isOutdated: false });
    return false;
  }

  /** Reports each cartridge that may have unrecorded packs, and that the rebuild has not `read`. */
  #reportSkipped(read: ReadonlySet<string>, { doubtsOpen }: { doubtsOpen: boolean }): void {
    const records = this.tapes.cartridgeSet.requireRecords();
    for (const { barcode, state, isUnread } of records.cartridges()) {
      if (!isUnread && !(doubtsOpen && state === "open")) continue;
      if (read.values().some((other) => isSameBarcode(other, barcode))) continue;
      const advice = `run ${command(`rebuild ${barcode}`)} when it is there`;
      const why = isUnread
        ? `may have newer packs, and was not read: ${advice}, or \`forget\``
        : `is open, and was not read: if the records may be older than the tapes, ${advice}`;
      this.#hasFailed = true;
      this.tapes.tell({ barcode, result: "failed", message: `cartridge ${barcode} ${why}` });
    }
  }

  /**
   * Whether the cartridge could take files, according to the records: it is open, or has no packs
   * and so may have been reused.
   */
  #mayHaveGrown(barcode: string): boolean {
    const { aside, records } = this.tapes.cartridgeSet, known = this.tapes.known(barcode);
    if (known === null || known.trouble) return false;
    if (aside.disabled().includes(cartridgePart(barcode))) return false;
    return known.state === "open" || records.amountOn(barcode).objects === 0;
  }

  /**
   * Call this before reading a cartridge. The returned function tells afterwards whether the
   * cartridge had files that were written after the records, which are then outdated.
   */
  #watchForNews(barcode: string): () => boolean {
    const { records } = this.tapes.cartridgeSet, before = this.tapes.known(barcode);
    const serial = records.get("serial") ?? 0;
    return () => {
      const after = this.tapes.known(barcode);
      if (after?.id === before?.id && after?.files === before?.files) return false;
      // The new files on a forgotten, damaged or unread cartridge may be old ones that were never
      // recorded. They prove the records outdated only if they raise the highest serial.
      return !isInDoubt(before) && !before!.trouble || (records.get("serial") ?? 0) > serial;
    };
  }

  /**
   * Notes that the records are outdated, and marks the full and closed cartridges as unseen, because
   * they may have been reused. Skips the cartridge `seen`, and those that have a `trouble`.
   */
  #noteOutdated(seen: string | null): void {
    const { records } = this.tapes.cartridgeSet;
    records.atomically(() => {
      records.set("unfinishedRebuild", { serial: records.get("serial") ?? 0, isOutdated: true });
      for (const { barcode, state, trouble } of records.cartridges()) {
        if (state === "open" || trouble || barcode === seen) continue;
        records.update(barcode, { isUnseen: true });
      }
    });
  }

  /**
   * Returns the records' spelling of a barcode that the library has reported, or `reported` if
   * there is no single match.
   */
  #nameOf(reported: string): string {
    const { records } = this.tapes.cartridgeSet;
    const known = records.exist()
      ? records.cartridges("barcode GLOB ?", `${reported.slice(0, 6)}*`)
      : [];
    const [one, other] = matching(known, ({ barcode }) => barcode, reported);
    return one === undefined || other !== undefined ? reported : one.barcode;
  }

  async #othersText(): Promise<string> {
    const other = (await this.tapes.library?.status())
      ?.find(({ barcode }) => isBarcode(barcode) && !this.tapes.cartridgeSet.env.owns(barcode!));
    return other === undefined
      ? ""
      : `, but \`barcodes\` leaves out some, such as ${other.barcode}: ` +
        "mind that a library can be set to report six characters or eight";
  }

  async #read(reported: string, isNamed: boolean): Promise<CartridgeOutcome> {
    const { cartridgeSet } = this.tapes, { records } = cartridgeSet;
    if (this.tapes.dryRun) return ["done", "would be read"];
    if (!(await this.tapes.inventory()).has(reported)) await this.tapes.find(reported);
    // Add a placeholder first. If reading fails, the records then show that this cartridge may hold
    // packs.
    if (records.cartridge(reported) === null) records.put({ barcode: reported, ...NO_LABEL_YET });
    let barcode = reported;
    const label = await cartridgeSet.look({ barcode, purpose: "read" }, async (lease) => {
      const { label } = lease.tape;
      if (typeof label === "object" && isSameBarcode(label.barcode, reported)) {
        barcode = label.barcode;
      }
      if (barcode !== reported) await lease.close();
      return label;
    }).catch((e: unknown) => {
      if (!(e instanceof UnfitCartridge) || !records.cartridge(reported)?.isUnread) throw e;
      const advice = `if no drive ever reads it, run ${command(`forget ${reported}`)}`;
      throw new TapeError(`${e.message}; ${advice}`);
    });
    if (records.cartridge(reported)?.id === NO_LABEL_YET.id) records.forget(reported);
    const isOfASet = typeof label === "object" && !isScratch(label);
    if (isOfASet && records.get("set") === null) records.set("set", label.set);
    const set = records.get("set");
    if (records.cartridge(barcode) === null && (label as TapeFileHead).set !== set) {
      return ["already", `it is ${describe(label, set)}`];
    }
    await cartridgeSet.useAtOnce({ barcode, purpose: "read" }, () => Promise.resolve());
    const isToBeRead = isNamed || records.cartridge(barcode)!.isUnread;
    const unreadable = unreadableText(isToBeRead ? await salvage(cartridgeSet, barcode) : []);
    await collectManifests(cartridgeSet, barcode);
    return ["done", `read; packs on it: ${records.amountOn(barcode).objects}${unreadable}`];
  }
}
