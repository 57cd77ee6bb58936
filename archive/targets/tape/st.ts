/**
 * A drive through Linux's `st` driver, in variable block mode. Calls run in other threads: one can
 * take minutes.
 *
 * Invariant: only a tape device that does not rewind on closing is opened.
 */

import { statSync } from "node:fs";
import { EBUSY, EIO, ENOMEM, ENOSPC, EROFS, strerror } from "../../../format/errno.ts";
import { callInThread } from "../../../fs/sys/call_threads.ts";
import { addressOf, O_CLOEXEC, O_NONBLOCK, O_RDONLY, O_RDWR } from "../../../fs/sys/libc.ts";
import { reasonOfCall } from "../disk_file.ts";
import { type Drive, type OpenDrive, TapeError } from "./hardware.ts";

const AT_FDCWD = -100;
const TAPE_MAJOR = 9, NO_REWIND = 0x80, MODE_BITS = 0x60;

/** From sys/mtio.h, on 64-bit machines. */
const MTIOCTOP = 0x40086d01, MTIOCGET = 0x80306d02;
const MTGET = { gstat: 24, size: 48 };
const MT = { FSF: 1, BSF: 2, FSR: 3, BSR: 4, WEOF: 5, REW: 6, OFFL: 7, SETBLK: 20 } as const;
const GMT = { EOT: 0x20000000, EOD: 0x08000000, WR_PROT: 0x04000000, ONLINE: 0x01000000 };

/** From scsi/sg.h: struct sg_io_hdr. */
const SG_IO = 0x2285, SG_DXFER_NONE = -1, SG_DXFER_FROM_DEV = -3;
const SG = {
  ...{ id: 0, direction: 4, commandLength: 8, senseLength: 9, length: 12, data: 16 },
  ...{ command: 24, sense: 32, timeout: 40, size: 88 },
};
/** READ(6) of a record's first bytes, and SPACE(6) back over one record or file mark. */
const READ_ONE_BYTES = 512, READ_ONE = Uint8Array.of(0x08, 0, 0, READ_ONE_BYTES >> 8, 0, 0);
const BACK_ONE = Uint8Array.of(0x11, 0, 0xff, 0xff, 0xff, 0);
/** A sense key. */
const BLANK_CHECK = 8;
const COMMAND_TIMEOUT_MS = 900_000;

/** Major and minor number. */
export function deviceNumbers(path: string): [number, number] {
  try {
    const info = statSync(path), { rdev } = info;
    return info.isCharacterDevice()
      ? [rdev >> 8 & 0xfff, rdev & 0xff | rdev >> 12 & ~0xff]
      : [0, 0];
  } catch (e) {
    throw new TapeError(`${path}: ${reasonOfCall(e)}`);
  }
}

export class StDrive implements Drive {
  constructor(readonly path: string) {}

  lockName(): string {
    const [major, minor] = deviceNumbers(this.path);
    if (major === TAPE_MAJOR && (minor & NO_REWIND) !== 0) return `st-${minor & ~MODE_BITS}`;
    const what = major === TAPE_MAJOR ? "rewinds when it is closed" : "is not a tape drive";
    throw new TapeError(`${this.path} ${what}: name a device such as /dev/nst0`);
  }

  async open(): Promise<OpenDrive | null> {
    this.lockName();
    const open = (mode: number) =>
      callInThread("openat", [AT_FDCWD, this.path, mode | O_NONBLOCK | O_CLOEXEC]);
    let fd = await open(O_RDWR);
    if (fd === -EROFS) fd = await open(O_RDONLY);
    if (fd === -EBUSY) throw new TapeError(`${this.path} is in use by another program`);
    if (fd < 0) throw new TapeError(`cannot open ${this.path}: ${strerror(-fd)}`);
    const drive = new OpenSt(this.path, fd);
    let isReady = false;
    try {
      isReady = await drive.begin();
      return isReady ? drive : null;
    } finally {
      if (!isReady) await drive.close();
    }
  }
}

class OpenSt implements OpenDrive {
  isProtected = false;

  constructor(private readonly path: string, private fd: number) {}

  /** False without a cartridge. */
  async begin(): Promise<boolean> {
    const status = await this.#status();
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
    const result = await callInThread("read", [this.fd, into, into.length]);
    if (result === -ENOMEM) return Infinity;
    if (result === -EIO && await this.#readsNothing()) return "end";
    this.#checked("read", result);
    if ((await this.#status() & (GMT.EOD | GMT.EOT)) !== 0) {
      if (await this.#readsNothing()) return "end";
      await this.#send(BACK_ONE);
    }
    return result === 0 ? "mark" : result;
  }

  async #readsNothing(): Promise<boolean> {
    const sense = await this.#send(READ_ONE), isFixed = (sense[0] & 0x7f) < 0x72;
    if ((sense[isFixed ? 2 : 1] & 0xf) !== BLANK_CHECK) return false;
    // Makes the driver forget that end of the medium, for which it would refuse the next write.
    await this.spaceRecords(0);
    return true;
  }

  /** A SCSI command, past the driver. Returns the sense data. */
  async #send(command: Uint8Array): Promise<Uint8Array> {
    const data = new Uint8Array(command === READ_ONE ? READ_ONE_BYTES : 0);
    const sense = new Uint8Array(32), request = new Uint8Array(SG.size);
    const view = new DataView(request.buffer);
    request[SG.id] = "S".charCodeAt(0);
    request[SG.commandLength] = command.length;
    request[SG.senseLength] = sense.length;
    view.setInt32(SG.direction, data.length > 0 ? SG_DXFER_FROM_DEV : SG_DXFER_NONE, true);
    view.setUint32(SG.length, data.length, true);
    view.setBigUint64(SG.data, addressOf(data), true);
    view.setBigUint64(SG.command, addressOf(command), true);
    view.setBigUint64(SG.sense, addressOf(sense), true);
    view.setUint32(SG.timeout, COMMAND_TIMEOUT_MS, true);
    const args = [this.fd, SG_IO, request, data, command, sense];
    this.#checked("read", await callInThread("ioctl", args));
    return sense;
  }

  async write(record: Uint8Array): Promise<void> {
    const result = await callInThread("write", [this.fd, record, record.length]);
    if (result !== record.length) await this.#failToWrite(result < 0 ? result : -ENOSPC);
  }

  async writeMark(): Promise<void> {
    const result = await this.#try(MT.WEOF, 1);
    if (result < 0) await this.#failToWrite(result);
  }

  async #failToWrite(result: number): Promise<void> {
    const isAtEnd = result === -EIO && (await this.#status().catch(() => 0) & GMT.EOT) !== 0;
    this.#checked("write", isAtEnd ? -ENOSPC : result);
  }

  async close(): Promise<void> {
    const { fd } = this;
    this.fd = -1;
    if (fd >= 0) await callInThread("close", [fd]);
  }

  async #status(): Promise<number> {
    const status = new Uint8Array(MTGET.size);
    this.#checked("get its status", await callInThread("ioctl", [this.fd, MTIOCGET, status]));
    return new DataView(status.buffer).getUint32(MTGET.gstat, true);
  }

  #try(operation: number, count: number): Promise<number> {
    const request = new Uint8Array(Int32Array.of(operation, count).buffer);
    return callInThread("ioctl", [this.fd, MTIOCTOP, request]);
  }

  async #operate(verb: string, operation: number, count: number): Promise<void> {
    this.#checked(verb, await this.#try(operation, count));
  }

  #checked(verb: string, result: number): number {
    if (result >= 0) return result;
    throw new TapeError(`${this.path} cannot ${verb}: ${strerror(-result)}`, -result);
  }
}
