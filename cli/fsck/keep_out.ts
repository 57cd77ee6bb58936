/**
 * Sets and removes the mark that keeps mounts out (fs/volume/repair_mark.ts) for one repair or
 * undo. A run that is killed leaves the mark, and the next repair or undo removes it.
 */

import { EBUSY } from "../../format/errno.ts";
import { printable } from "../../format/text.ts";
import { DeviceError, FsError } from "../../fs/io/errors.ts";
import type { Device } from "../../fs/io/device.ts";
import type { FixedArea } from "../../fs/repair/supers/fixed_area.ts";
import { readRepairMark, removeRepairMark, setRepairMark } from "../../fs/volume/repair_mark.ts";
import type { Display } from "./display.ts";

/**
 * Throws EBUSY if another host has set the mark. A run on this host is over, because the caller has
 * opened the devices exclusively.
 */
export function refuseOthersRepair(data: Device): void {
  const mark = readRepairMark(data);
  if (mark === null || mark.host === Deno.hostname()) return;
  throw new FsError(
    EBUSY,
    `${data.name}: fsck on ${
      printable(mark.host)
    } is repairing this volume: wait for it; if it was ` +
      "interrupted, add --force",
  );
}

export class KeepOut {
  #isSettled = false;

  constructor(
    private readonly meta: Device,
    private readonly data: Device,
    private readonly fixed: FixedArea,
    private readonly show: Display,
  ) {}

  /** Call it before each write. Throws ChangedError if a mount has come before the mark. */
  readonly beforeWrite = (): void => {
    if (this.#isSettled) return;
    try {
      this.#isSettled = setRepairMark(this.meta, this.data, Deno.hostname());
    } catch (e) {
      if (!(e instanceof DeviceError)) throw e;
      this.#isSettled = true;
      this.show.remark(`other hosts are not kept from mounting the volume: ${e.message}`);
    }
    if (this.#isSettled) this.fixed.beforeWrite(true);
  };

  end(): void {
    try {
      removeRepairMark(this.data);
    } catch (e) {
      if (!(e instanceof DeviceError)) throw e;
      this.show.remark(`mounts may be refused until fsck has run again: ${e.message}`);
    }
  }
}
