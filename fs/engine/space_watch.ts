/**
 * What a mount knows of the data device's free space and of the keeper's forecast
 * (format/archive_space.ts), for the throttle of writers. Sizes are bytes.
 *
 * Invariants:
 * - After the mount's start it looks only because somebody writes, and at the free space only where there is a forecast.
 * - The keeper's silence is counted in answered looks, so a cluster that recovers uses up no lease.
 * - "No space is coming" is believed only from a search that began after the last write, and only
 *   while it is fresh: files become free to release without this mount's knowledge.
 */

import type { SpaceForecast, WriterReport } from "../../format/archive_space.ts";
import type { Timers } from "../io/env.ts";

/** The most that one look adds to the silence. */
const LOOK_MS = 1000;
/** For so long a refusal is believed. Later writers wait for the keeper's next search. */
const REFUSAL_MS = 1500;
/** One is not enough, since its search may have begun before the last write. */
const REFUSALS = 2;
/** After so many more, the keeper has seen whether the file that was refused first was closed. */
const LATER_REFUSALS = 3;

export interface SpaceSource {
  readonly clock: Timers;
  deviceBytes(): number;
  /** All that this mount has allocated since it began. */
  taken(): number;
  /** The free space by the last commits of all mounts, and what `taken` was at this one's. */
  measure(): Promise<{ free: number; taken: number }>;
  /** Lets the other mounts see what this one has allocated and freed. */
  commit(): Promise<void>;
  /** Whether that would free anything. */
  hasFreed(): boolean;
  /** Resolves when the files that were deleted on this mount have been freed and committed. */
  finishDeletions(): Promise<void>;
  readForecast(): Promise<SpaceForecast | null>;
  /** Null removes the report. */
  report(report: Omit<WriterReport, "host" | "at"> | null): Promise<void>;
  isOpen(ino: number): boolean;
}

export class SpaceWatch {
  /** Null: the volume has no archive, or no agent has run on it. */
  forecast: SpaceForecast | null = null;
  readAt = -Infinity;
  measuredAt = -Infinity;
  /** Whether this mount has a report, which the keeper has to answer. */
  isAsking = false;
  #measured = { free: 0, taken: 0 };
  #measuring: Promise<void> | null = null;
  #reading: Promise<void> | null = null;
  #silentMs = 0;
  #writes = 0;
  /** The keeper's count at the first look after the last write. */
  #refusals: number | null = null;
  #refusedAt = -Infinity;

  constructor(private readonly source: SpaceSource) {}

  /** What writers may still take. It is negative while staging uses its reserve. */
  get room(): number {
    return this.#measured.free - this.#uncommitted - (this.forecast?.reserve ?? 0);
  }

  get #uncommitted(): number {
    return this.source.taken() - this.#measured.taken;
  }

  /** So much may be allocated unseen by the other mounts, which count on the same room. */
  get step(): number {
    return Math.max(this.room, this.forecast?.reserve ?? 0) / 4;
  }

  get isCommitDue(): boolean {
    return this.#uncommitted > this.step;
  }

  get hasKeeper(): boolean {
    return this.#silentMs < (this.forecast?.leaseMs ?? 0);
  }

  /** Whether it is of any use to slow bulk writers down, and to keep room from them for small saves. */
  get isComing(): boolean {
    return this.hasKeeper && this.forecast!.isComing && !this.forecast!.isLastRoom;
  }

  /** Whether a writer of this file who has no room has nothing to wait for. */
  isHopeless(ino: number): boolean {
    if (!this.hasKeeper) return true;
    if (this.source.clock.now() - this.#refusedAt > REFUSAL_MS) return false;
    const { isComing, refusals, refuseFirst = ino } = this.forecast!;
    const needed = refuseFirst === ino ? REFUSALS : REFUSALS + LATER_REFUSALS;
    return !isComing && refusals >= (this.#refusals ?? Infinity) + needed;
  }

  /** Something was written that the keeper may be able to free, or its answers are out of date. */
  forgetRefusals(): void {
    this.#writes++;
    this.#refusals = null;
  }

  measure(): Promise<void> {
    return this.#measuring ??= this.#measure().finally(() => this.#measuring = null);
  }

  async #measure(): Promise<void> {
    const { source } = this, slowBelow = this.forecast?.slowBelow ?? 0;
    const isKnown = this.measuredAt > -Infinity;
    if (isKnown && this.room < slowBelow && source.hasFreed()) await source.commit();
    this.#measured = await source.measure();
    this.measuredAt = source.clock.now();
    if (this.room > slowBelow) this.#silentMs = 0;
  }

  read(): Promise<void> {
    return this.#reading ??= this.#read().finally(() => this.#reading = null);
  }

  async #read(): Promise<void> {
    const writes = this.#writes, forecast = await this.source.readForecast();
    const now = this.source.clock.now();
    if (forecast?.beat !== this.forecast?.beat) this.#silentMs = 0;
    else if (this.isAsking) this.#silentMs += Math.min(now - this.readAt, LOOK_MS);
    if (forecast?.refusals !== this.forecast?.refusals) this.#refusedAt = now;
    // Refusals count only in a row: in between, other mounts may have got what was freed.
    if (forecast?.isComing) this.#refusals = null;
    if (writes === this.#writes && this.isAsking) this.#refusals ??= forecast?.refusals ?? null;
    this.forecast = forecast;
    this.readAt = now;
  }
}
