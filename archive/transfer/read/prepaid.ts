/**
 * Remembers the ranges of files for which a user was charged under `stage_per_day` before any data
 * arrived: when a thaw was ordered, or the keeper was asked to stage. Staging is then retried many
 * times until the data arrives, and the user must not be charged for these retries.
 *
 * A charge still counts after this process has ended, so its range is also noted in an attribute of
 * the file. If that note is lost, the only harm is that the user is charged twice.
 */

import { LOCAL_PREFIX } from "../../../format/archive_names.ts";
import type { InodeInfo, Range, Volume } from "../../../fs/live/volume.ts";
import type { ArchiveClock } from "../../base/env.ts";
import { rethrowIfFatal } from "../../base/errors.ts";
import { endOf } from "../../stored/pack/sparse_map.ts";
import type { EffectiveRule } from "../../base/policy/policy.ts";
import { DAY_MS } from "../../base/policy/units.ts";
import { changeOne, describeOne } from "../../stored/state/inodes.ts";

/** How long a payment is remembered. No thaw takes this long. */
const KEPT_MS = 7 * DAY_MS;
const NOTES = `${LOCAL_PREFIX}prepaid`, MOST_NOTES = 64;

export interface ChargedFile {
  readonly info: Pick<InodeInfo, "ino" | "dataVersion" | "xattrs">;
  readonly rule: EffectiveRule | null;
}

interface Payment {
  readonly user: number;
  /** The data_version, in decimal. */
  readonly version: string;
  readonly from: number;
  readonly to: number;
  readonly at: number;
}

const notesOf = ({ xattrs }: ChargedFile["info"]): Payment[] =>
  JSON.parse(xattrs.get(NOTES) ?? "[]");

const keyOf = ({ user, version }: Payment, { info }: ChargedFile): string =>
  `${user} ${info.ino} ${version}`;

const contains = (outer: Payment, inner: Payment): boolean =>
  outer.user === inner.user && outer.version === inner.version &&
  outer.from <= inner.from && inner.to <= outer.to;

export class Prepaid {
  /** The payments by user and file. The map is ordered by each entry's latest payment. */
  readonly #payments = new Map<string, Payment[]>();

  /** Without a volume, the payments are kept only in this process's memory. */
  constructor(private readonly clock: ArchiveClock, private readonly volume?: Volume) {}

  /**
   * Whether the user has paid for `range`. A payment applies to any wait that began less than a day
   * after the payment, however long the wait lasts.
   */
  covers(user: number, file: ChargedFile, range: Range, waitsSince: number): boolean {
    const wanted = this.#paymentFor(user, file, range);
    return [...this.#payments.get(keyOf(wanted, file)) ?? [], ...notesOf(file.info)]
      .some((paid) => waitsSince < paid.at + DAY_MS && contains(paid, wanted));
  }

  async add(user: number, file: ChargedFile, range: Range, waitsSince: number): Promise<void> {
    if (!file.rule?.stagePerDay || this.covers(user, file, range, waitsSince)) return;
    const payment = this.#paymentFor(user, file, range), key = keyOf(payment, file);
    const isKept = ({ at }: Payment) => at > payment.at - KEPT_MS;
    const earlier = this.#payments.get(key) ?? [];
    this.#payments.delete(key);
    for (const [other, payments] of this.#payments) {
      if (isKept(payments.at(-1)!)) break;
      this.#payments.delete(other);
    }
    this.#payments.set(key, [...earlier.filter(isKept), payment]);
    await this.#changeNotes(file, (notes) => [...notes.filter(isKept), payment].slice(-MOST_NOTES));
  }

  /**
   * Forgets the payments for `range`, which has been staged. If the range is released and read
   * again, the user is charged again.
   */
  async end(user: number, file: ChargedFile, range: Range): Promise<void> {
    const staged = this.#paymentFor(user, file, range), key = keyOf(staged, file);
    const isOpen = (paid: Payment) => !contains(staged, paid);
    const open = this.#payments.get(key)?.filter(isOpen) ?? [];
    if (open.length > 0) this.#payments.set(key, open);
    else this.#payments.delete(key);
    if (notesOf(file.info).every(isOpen)) return;
    await this.#changeNotes(file, (notes) => notes.filter(isOpen));
  }

  #paymentFor(user: number, { info }: ChargedFile, range: Range): Payment {
    // JSON has no Infinity.
    const to = Math.min(endOf(range), Number.MAX_SAFE_INTEGER);
    return { user, version: `${info.dataVersion}`, from: range.offset, to, at: this.clock.now() };
  }

  async #changeNotes({ info: { ino } }: ChargedFile, change: (notes: Payment[]) => Payment[]) {
    const { volume } = this;
    if (volume === undefined) return;
    try {
      const notes = change(notesOf(await describeOne(volume, ino)));
      const set = [[NOTES, JSON.stringify(notes)]] as const;
      await changeOne(volume, notes.length > 0 ? { ino, set } : { ino, remove: [NOTES] });
    } catch (e) {
      rethrowIfFatal(e);
    }
  }
}
