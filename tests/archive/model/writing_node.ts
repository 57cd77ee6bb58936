/** The writers' side of a mount on a model volume: the real throttle, over the model's space and time. */

import { HOME_NAME, STATE_NAME } from "../../../format/archive_names.ts";
import { FORECAST_XATTR, parseForecast, WRITERS_PREFIX } from "../../../format/archive_space.ts";
import { ENOLINK, ENOSPC } from "../../../format/errno.ts";
import { DataWaiters } from "../../../fs/engine/data_waiters.ts";
import type { SpaceSource } from "../../../fs/engine/space_watch.ts";
import { WriteThrottle } from "../../../fs/engine/write_throttle.ts";
import type { Writer } from "../../../fs/engine/write_shares.ts";
import type { Timers } from "../../../fs/io/env.ts";
import { errnoError, errnoOf, NoDataSpaceError } from "../../../fs/io/errors.ts";
import { SpaceWait, withSpace } from "../../../fs/ops/space_waits.ts";
import { BLOCK } from "./disk.ts";
import type { Site } from "./site.ts";

function timersOf(site: Site): Timers {
  const pending = new Set<number>();
  let count = 0;
  return {
    now: () => site.monotonic,
    monotonic: () => site.disk.time,
    realtime: () => site.disk.time,
    setTimer(ms, fire) {
      const id = ++count;
      pending.add(id);
      site.sleep(ms).then(() => pending.delete(id) && fire());
      return id;
    },
    clearTimer: (id) => void pending.delete(id),
  };
}

export class WritingNode {
  readonly throttle: WriteThrottle;
  readonly waiters: DataWaiters;
  /** The files that are open or mapped for writing here. */
  readonly open = new Set<number>();
  #taken = 0;
  #requests = 0;
  #isDead = false;

  constructor(private readonly site: Site, readonly host: string) {
    const clock = timersOf(site), { disk } = site;
    const own = WRITERS_PREFIX + site.random.u64().toString(16);
    const state = () =>
      disk.lookup({ parent: disk.lookup({ parent: 1, name: HOME_NAME })!, name: STATE_NAME })!;
    const call = async <T>(act: () => T): Promise<T> => {
      await null;
      if (this.#isDead) throw errnoError(ENOLINK);
      return act();
    };
    const source: SpaceSource = {
      clock,
      deviceBytes: () => disk.capacity,
      taken: () => this.#taken,
      measure: () => call(() => ({ free: disk.capacity - disk.usedBytes, taken: this.#taken })),
      commit: () => call(() => disk.commit()),
      hasFreed: () => false,
      finishDeletions: () => call(() => disk.commit()),
      readForecast: () =>
        call(() => parseForecast(disk.get(state()).xattrs.get(FORECAST_XATTR) ?? "")),
      report: (report) =>
        call(() => {
          const { xattrs } = disk.edit(state());
          if (report === null) xattrs.delete(own);
          else xattrs.set(own, JSON.stringify({ host, at: Math.floor(site.now), ...report }));
        }),
      isOpen: (ino) => this.open.has(ino),
    };
    disk.writers.add(this.open);
    this.waiters = new DataWaiters(clock);
    this.throttle = new WriteThrottle(source, this.waiters);
    this.throttle.start();
  }

  /** The number that the next write has, by which a signal finds it. */
  get nextId(): number {
    return this.#requests + 1;
  }

  /** Appends whole blocks. ENODATA where a real write would wait for offline data. */
  append(ino: number, data: Uint8Array, caller = { uid: 0, pid: 1 }): Promise<void> {
    const { disk } = this.site, bytes = Math.ceil(data.length / BLOCK) * BLOCK;
    return this.#allocate(ino, bytes, caller, () => disk.write(ino, disk.get(ino).size, data));
  }

  fallocate(ino: number, bytes: number, how: { keepsSize: boolean }, caller: Writer) {
    return this.#allocate(ino, bytes, caller, () => this.site.disk.fallocate(ino, bytes, how));
  }

  async #allocate(ino: number, bytes: number, caller: Writer, act: () => void): Promise<void> {
    await withSpace(this, { ino, id: ++this.#requests, caller }, (hasTurn) => {
      if (this.#isDead) return Promise.reject(errnoError(ENOLINK));
      if (!hasTurn && !this.throttle.allows(ino, bytes)) return new SpaceWait(bytes);
      try {
        act();
      } catch (e) {
        return Promise.reject(errnoOf(e) === ENOSPC ? new NoDataSpaceError() : e);
      }
      this.#taken += bytes;
      return Promise.resolve();
    });
  }

  get isDead(): boolean {
    return this.#isDead;
  }

  /** It is fenced at once. Its report stays in the volume. */
  crash(): void {
    this.#isDead = true;
    this.waiters.close(ENOLINK);
    this.open.clear();
  }
}
