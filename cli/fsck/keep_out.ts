/**
 * Sets and removes the mark that keeps mounts out (fs/volume/repair_mark.ts) for one run of fsck.
 *
 * Invariants:
 * - A run that has written, and is then killed or fails, leaves the mark.
 * - A mark that was there at the start goes only with a sound volume, or with a complete undo.
 * - A mark that another run sets meanwhile is neither overwritten nor removed.
 */

import { EBUSY } from "../../format/errno.ts";
import type { RepairMark } from "../../format/repair_mark.ts";
import { printable } from "../../format/text.ts";
import { DeviceError, FsError } from "../../fs/io/errors.ts";
import { ChangedError, type FixedArea } from "../../fs/repair/supers/fixed_area.ts";
import type { BlockDevice } from "../../fs/sys/device.ts";
import {
  explainRepairMark,
  readRepairMark,
  removeRepairMark,
  setRepairMark,
} from "../../fs/volume/repair_mark.ts";
import { superOf } from "./devices.ts";
import type { Display } from "./display.ts";
import type { Interrupt } from "./interrupt.ts";

/** The state in which a run leaves the volume. */
export type Ending =
  /** The last check found no problem, or an undo has restored everything. */
  | "whole"
  /** The run has done all that it could or was allowed to, or has failed before its first write. */
  | "settled"
  /** The run has failed after a write. */
  | "halfway";

export class KeepOut {
  /** The mark that an earlier run has left. */
  readonly #inherited: RepairMark | null;
  /** The mark that this run answers for: the inherited one, until it has set its own. */
  #held: RepairMark | null;
  #isSettled = false;

  constructor(
    private readonly meta: BlockDevice,
    private readonly data: BlockDevice,
    private readonly fixed: FixedArea,
    private readonly show: Display,
    private readonly interrupt: Interrupt,
  ) {
    this.#held = this.#inherited = this.#read();
  }

  /**
   * Throws EBUSY if another host has set the mark. A run on this host is over, because the caller
   * has opened the devices exclusively.
   */
  refuseOthersRepair(): void {
    const mark = this.#inherited;
    if (mark === null || mark.host === Deno.hostname()) return;
    throw new FsError(
      EBUSY,
      `${this.data.name}: fsck on ${printable(mark.host)} is repairing this volume: wait for it; ` +
        "if it was interrupted, add --force",
    );
  }

  /**
   * Makes an inherited mark this host's, so that the volume can be salvaged here even if the repair
   * never ends and the other host is gone.
   */
  takeOver(): void {
    if (this.#inherited === null) return;
    this.interrupt.marked(true);
    if (this.#inherited.host !== Deno.hostname()) this.#set();
  }

  /** Call it before each write. Throws ChangedError if a mount or another fsck has come first. */
  readonly beforeWrite = (): void => {
    if (this.#isSettled || !this.#set()) return;
    this.fixed.beforeWrite(true);
    this.#isSettled = true;
  };

  /** Removes the mark if `ending` allows it. Returns as `reportMark` does. */
  end(ending: Ending): boolean {
    const mayGo = ending === "whole" || ending === "settled" && this.#inherited === null;
    if (mayGo && this.#held !== null && this.#read()?.run === this.#held.run) {
      try {
        removeRepairMark(this.data);
        this.interrupt.marked(false);
      } catch (e) {
        if (!(e instanceof DeviceError)) throw e;
        this.show.remark(`the mark that keeps mounts out cannot be removed: ${e.message}`);
      }
    }
    return this.reportMark();
  }

  /** Returns whether mounts are refused, and then tells the user what to do. */
  reportMark(): boolean {
    const mark = this.#read();
    if (mark !== null) this.show.remark(`mounts are refused, because ${explainRepairMark(mark)}`);
    return mark !== null;
  }

  /** Returns false if the mark cannot be set yet, because a super block is unusable. */
  #set(): boolean {
    const found = this.#read();
    if (found !== null && found.run !== this.#held?.run) {
      const why = `fsck on ${printable(found.host)} has begun to repair this volume meanwhile`;
      throw new ChangedError(this.data.name, why);
    }
    try {
      const mark = setRepairMark(this.meta, this.data, Deno.hostname());
      if (mark === null) return false;
      this.#held = mark;
      this.interrupt.marked(true);
    } catch (e) {
      if (!(e instanceof DeviceError)) throw e;
      this.show.remark(`other hosts are not kept from mounting the volume: ${e.message}`);
    }
    return true;
  }

  /** Reads the mark, but ignores one of a volume that the data device held earlier. */
  #read(): RepairMark | null {
    const mark = readRepairMark(this.data);
    if (mark === null) return null;
    const fsid = (superOf(this.meta) ?? superOf(this.data))?.hdr.fsid;
    return fsid === undefined || fsid === mark.fsid ? mark : null;
  }
}
