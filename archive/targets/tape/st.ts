/**
 * A drive through Linux's `st` driver, in variable block mode. Calls run in other threads: one can
 * take minutes.
 *
 * Invariant: only a tape device that does not rewind on closing is opened.
 */

import { EBUSY, EIO, ENOMEM, ENOSPC, EROFS, strerror } from "../../../format/errno.ts";
import { callInThread } from "../../../fs/sys/call_threads.ts";
import { O_RDONLY, O_RDWR } from "../../../fs/sys/libc.ts";
import type { SystemCalls } from "../../../fs/sys/system_calls.ts";
import { deviceNumbers, identityOf, openDevice } from "./device.ts";
import { type Drive, type Identity, type OpenDrive, TapeError } from "./hardware.ts";
import { BLANK_CHECK, readAlerts, send } from "./scsi.ts";

const TAPE_MAJOR = 9, NO_REWIND = 0x80, MODE_BITS = 0x60;

/** From sys/mtio.h, on 64-bit machines. */
const MTIOCTOP = 0x40086d01, MTIOCGET = 0x80306d02;
const MTGET = { gstat: 24, size: 48 };
const MT = { FSF: 1, BSF: 2, FSR: 3, BSR: 4, WEOF: 5, REW: 6, OFFL: 7, SETBLK: 20, WEOFI: 35 };
const GMT = {
  ...{ EOT: 0x20000000, EOD: 0x08000000, WR_PROT: 0x04000000 },
  ...{ ONLINE: 0x01000000, DR_OPEN: 0x00040000 },
};

/** READ(6) of a record's first bytes, and SPACE(6) back over one record or file mark. */
const READ_ONE_BYTES = 512, READ_ONE = [0x08, 0, 0, READ_ONE_BYTES >> 8, 0, 0];
const BACK_ONE = [0x11, 0, 0xff, 0xff, 0xff, 0];

export class StDrive implements Drive {
  constructor(readonly path: string, private readonly call: SystemCalls = callInThread) {}

  lockName(): string {
    const [major, minor] = deviceNumbers(this.path);
    if (major === TAPE_MAJOR && (minor & NO_REWIND) !== 0) return `st-${minor & ~MODE_BITS}`;
    const what = major === TAPE_MAJOR ? "rewinds when it is closed" : "is not a tape drive";
    const examples = "/dev/nst0 or /dev/tape/by-id/scsi-…-nst";
    throw new TapeError(`${this.path} ${what}: name a device such as ${examples}`);
  }

  identity(): Identity {
    return identityOf(this.path);
  }

  async isEmpty(): Promise<boolean> {
    const drive = await this.#open();
    return (await drive.firstStatus().finally(() => drive.close()) & GMT.DR_OPEN) !== 0;
  }

  async open(): Promise<OpenDrive | null> {
    const drive = await this.#open();
    let isReady = false;
    try {
      isReady = await drive.begin();
      return isReady ? drive : null;
    } finally {
      if (!isReady) await drive.close();
    }
  }

  async #open(): Promise<OpenSt> {
    const { path, call } = this;
    this.lockName();
    let fd = await openDevice(call, path, O_RDWR);
    if (fd === -EROFS) fd = await openDevice(call, path, O_RDONLY);
    if (fd === -EBUSY) throw new TapeError(`${path} is in use by another program`);
    if (fd < 0) throw new TapeError(`cannot open ${path}: ${strerror(-fd)}`);
    return new OpenSt(path, fd, call);
  }
}

class OpenSt implements OpenDrive {
  isProtected = false;

  constructor(readonly path: string, public fd: number, readonly call: SystemCalls) {}

  /** After a reset, older kernels refuse even to tell the status until they are asked to rewind. */
  async firstStatus(): Promise<number> {
    try {
      return await this.#status();
    } catch (e) {
      if (!(e instanceof TapeError && e.errno === EIO)) throw e;
      // An empty drive fails to rewind, but the driver forgets the reset all the same.
      await this.#try(MT.REW, 1);
      return await this.#status();
    }
  }

  /** False without a cartridge. */
  async begin(): Promise<boolean> {
    const status = await this.firstStatus();
    if ((status & GMT.ONLINE) === 0) return false;
    this.isProtected = (status & GMT.WR_PROT) !== 0;
    // After a reset the driver refuses all else.
    await this.rewind();
    await this.#operate("set the block size", MT.SETBLK, 0);
    return true;
  }

  rewind = () => this.#operate("rewind", MT.REW, 1);
  eject = () => this.#operate("eject", MT.OFFL, 1);
  spaceFiles = (n: number) => this.#operate("find a file", n < 0 ? MT.BSF : MT.FSF, Math.abs(n));
  spaceRecords = (n: number) => this.#operate("seek", n < 0 ? MT.BSR : MT.FSR, Math.abs(n));

  /**
   * The driver does not always tell the end of data: unless it has just passed a file mark, it gives
   * EIO as for a medium error; and where the drive also flags the end of the medium, a record of stale
   * bytes. The drive's own answer to one more read decides.
   */
  async read(into: Uint8Array): Promise<number | "mark" | "end"> {
    const result = await this.call("read", [this.fd, into, into.length]);
    if (result === -ENOMEM) return Infinity;
    if (result === -EIO && await this.#readsNothing()) return "end";
    this.#checked("read", result);
    if ((await this.#status() & (GMT.EOD | GMT.EOT)) !== 0) {
      if (await this.#readsNothing()) return "end";
      await send(this, "read", BACK_ONE);
    }
    return result === 0 ? "mark" : result;
  }

  async #readsNothing(): Promise<boolean> {
    const { senseKey } = await send(this, "read", READ_ONE, READ_ONE_BYTES);
    if (senseKey !== BLANK_CHECK) return false;
    // Makes the driver forget that end of the medium, for which it would refuse the next write.
    await this.spaceRecords(0);
    return true;
  }

  async write(record: Uint8Array): Promise<void> {
    const result = await this.call("write", [this.fd, record, record.length]);
    if (result !== record.length) await this.#failToWrite(result < 0 ? result : -ENOSPC);
  }

  writeMark = () => this.#writeMarks(MT.WEOFI, 1);
  /** Writing no marks, and waiting for them, is how SCSI empties the drive's buffer. */
  flush = () => this.#writeMarks(MT.WEOF, 0);
  alerts = () => readAlerts(this);

  async #writeMarks(operation: number, count: number): Promise<void> {
    const result = await this.#try(operation, count);
    if (result < 0) await this.#failToWrite(result);
  }

  async #failToWrite(result: number): Promise<void> {
    const isAtEnd = result === -EIO && (await this.#status().catch(() => 0) & GMT.EOT) !== 0;
    this.#checked("write", isAtEnd ? -ENOSPC : result);
  }

  async close(): Promise<void> {
    const { fd } = this;
    this.fd = -1;
    if (fd >= 0) await this.call("close", [fd]);
  }

  async #status(): Promise<number> {
    const status = new Uint8Array(MTGET.size);
    this.#checked("get its status", await this.call("ioctl", [this.fd, MTIOCGET, status]));
    return new DataView(status.buffer).getUint32(MTGET.gstat, true);
  }

  #try(operation: number, count: number): Promise<number> {
    const request = new Uint8Array(Int32Array.of(operation, count).buffer);
    return this.call("ioctl", [this.fd, MTIOCTOP, request]);
  }

  async #operate(verb: string, operation: number, count: number): Promise<void> {
    this.#checked(verb, await this.#try(operation, count));
  }

  #checked(verb: string, result: number): number {
    if (result >= 0) return result;
    throw new TapeError(`${this.path} cannot ${verb}: ${strerror(-result)}`, -result);
  }
}
