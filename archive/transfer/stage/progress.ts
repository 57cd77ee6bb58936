/** Tracks how far the staging for a waiting program has got, and where the data comes from. */

import type { ArchiveClock } from "../../base/env.ts";
import { tapesOf } from "../../base/media.ts";
import type { Target } from "../../base/target.ts";
import type { ScheduleRead } from "../read/fetch.ts";

export class StageProgress {
  fetched = 0;
  /**
   * The copy that the staging tried last. `isRead` is false while the read waits for a cartridge.
   */
  #source: { readonly target: Target; readonly key: string; isRead: boolean } | null = null;
  #readingSince: number | null = null;

  /** `bytes` is the most that the staging will fetch. */
  constructor(private readonly clock: ArchiveClock, private readonly bytes: number) {}

  watching(scheduleRead: ScheduleRead): ScheduleRead {
    return (target, key, span, read) => {
      const source = this.#source = { target, key, isRead: false as boolean };
      return scheduleRead(target, key, span, () => {
        source.isRead = true;
        this.#readingSince ??= this.clock.monotonic();
        return read();
      });
    };
  }

  /** The copy that the data comes from, or null before any copy was tried. */
  get source(): { target: string; cartridge: string | null; isRead: boolean } | null {
    if (this.#source === null) return null;
    const { target, key, isRead } = this.#source;
    return {
      target: target.name,
      cartridge: tapesOf(target)?.placeOf(key)?.barcode ?? null,
      isRead,
    };
  }

  /** The remaining time at the rate so far, or null before any data has arrived. */
  get msLeft(): number | null {
    if (this.#readingSince === null || this.fetched === 0) return null;
    const ms = this.clock.monotonic() - this.#readingSince;
    return Math.max(0, Math.round(ms * (this.bytes - this.fetched) / this.fetched));
  }
}
