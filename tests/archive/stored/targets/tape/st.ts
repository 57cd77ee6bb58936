/**
 * Linux's `st` driver as the system calls that a process makes on a model drive. It lets one process
 * open the drive, and writes a file mark when the device is closed after a write(2). From Linux 6.6
 * on it notices the resets that its own commands meet, and in the latest versions those of all
 * commands; then it passes nothing on until it is asked to rewind.
 */

import { EBUSY, EIO, ENOENT, ENOMEM, ENOSPC, EPERM } from "../../../../../format/errno.ts";
import type { SystemCalls } from "../../../../../fs/sys/system_calls.ts";
import type { Step } from "../../../model/volume.ts";
import { Check, type ModelDrive, verbOf } from "./drive.ts";

export const KERNELS = ["before 6.6", "6.6", "latest"] as const;
export type Kernel = typeof KERNELS[number];

const MTIOCGET = 0x80306d02, GSTAT_AT = 24, GMT_ONLINE = 0x01000000;
const SG_IO = 0x2285, STATUS_AT = 64, HOST_STATUS_AT = 68, DID_TIME_OUT = 3;

export class ModelSt {
  isOpen = false;
  isPositionUnknown = false;
  /** Only root may send SCSI commands. */
  isUsedByRoot = true;
  #isWriting = false;
  #isReady = false;

  constructor(private readonly drive: ModelDrive, private readonly kernel: () => Kernel) {}

  /** `isOwn`: the driver sends it, and sees the answer. */
  async #send(command: Uint8Array, data: Uint8Array, isOwn: boolean): Promise<Check | null> {
    try {
      await this.drive.scsi(command, data);
      return null;
    } catch (e) {
      if (!(e instanceof Check)) throw e;
      const sees = this.kernel() === "latest" || (this.kernel() === "6.6" && isOwn);
      this.isPositionUnknown ||= sees && e.isReset;
      return e;
    }
  }

  #own(op: number, count = 0, data: Uint8Array = new Uint8Array(0), flags = 0) {
    return this.#send(Uint8Array.of(op, flags, count >> 16, count >> 8, count, 0), data, true);
  }

  async #open(): Promise<number> {
    if (this.drive.isGone) return -ENOENT;
    if (this.isOpen) return -EBUSY;
    let failure = await this.#own(0x00);
    for (let i = 0; failure?.key === 6 && i < 10; i++) failure = await this.#own(0x00);
    if (failure !== null && failure.key !== 2) return -EIO;
    this.isOpen = true;
    this.#isReady = failure === null;
    return 3;
  }

  async #close(): Promise<number> {
    const marks = this.#isWriting && !this.isPositionUnknown;
    this.isOpen = this.#isWriting = false;
    if (marks) await this.#own(0x10, 1);
    return 0;
  }

  async #write(record: Uint8Array): Promise<number> {
    if (this.isPositionUnknown) return -EIO;
    this.#isWriting = true;
    const failure = await this.#own(0x0a, record.length, record);
    return failure === null || failure.key === 0
      ? record.length
      : failure.key === 13
      ? -ENOSPC
      : -EIO;
  }

  async #passOn(request: Uint8Array, data: Uint8Array, command: Uint8Array, sense: Uint8Array) {
    if (this.isPositionUnknown) return -EIO;
    if (!this.isUsedByRoot) return -EPERM;
    const failure = await this.#send(command, data, false);
    if (failure?.status === "silence") request[HOST_STATUS_AT] = DID_TIME_OUT;
    else if (failure?.status === "conflict") request[STATUS_AT] = 0x18;
    else if (failure !== null) {
      request[STATUS_AT] = 2;
      sense.set(failure.sense);
    }
    return 0;
  }

  async #rewind(): Promise<number> {
    this.isPositionUnknown = this.#isWriting = false;
    return await this.#own(0x01) === null ? 0 : -EIO;
  }

  async #read(into: Uint8Array): Promise<number> {
    if (this.isPositionUnknown) return -EIO;
    const failure = await this.#own(0x08, into.length, into);
    if (failure?.key === 0 && failure.residue < 0) return -ENOMEM;
    return failure === null
      ? into.length
      : failure.key === 0
      ? into.length - failure.residue
      : -EIO;
  }

  /** Of the operations of mtio.h, those that a reader needs. */
  async #operate(request: Uint8Array): Promise<number> {
    const [operation, count] = new Int32Array(request.buffer);
    if (operation === 6) return await this.#rewind();
    if (this.isPositionUnknown) return -EIO;
    if (operation === 20) return 0;
    const failure =
      await (operation === 7
        ? this.#own(0x1b)
        : this.#own(0x11, operation % 2 === 1 ? count : -count, undefined, Number(operation <= 2)));
    return failure === null ? 0 : -EIO;
  }

  #tellStatus(into: Uint8Array): number {
    new DataView(into.buffer).setUint32(GSTAT_AT, this.#isReady ? GMT_ONLINE : 0, true);
    return 0;
  }

  /** For one process. `onEnd` gets what the kernel does when that ends. */
  callsOf(step: Step, onEnd: Set<() => void>): SystemCalls {
    const close = () => void (onEnd.delete(close) && this.#close());
    return async (name, [, second, ...rest]) => {
      const [request, data, command, sense] = rest as Uint8Array[];
      if (name === "close") return onEnd.delete(close) ? await this.#close() : 0;
      const verb = name === "openat" ? "open" : second === SG_IO ? verbOf(command) : name;
      // A process that was killed does not get to release the drive.
      if (verb === "release" && !onEnd.has(close)) return -EIO;
      await step(`tape: ${verb}`);
      if (name === "openat") {
        const fd = await this.#open();
        if (fd >= 0) onEnd.add(close);
        return fd;
      }
      if (!onEnd.has(close)) throw new Error(`${verb} on a drive that is closed`);
      if (name === "write") return await this.#write(second as Uint8Array);
      if (name === "read") return await this.#read(second as Uint8Array);
      if (second === MTIOCGET) return this.#tellStatus(request);
      return await (second === SG_IO
        ? this.#passOn(request, data, command, sense)
        : this.#operate(request));
    };
  }
}
