/**
 * Sends SCSI commands with the SG_IO ioctl, and parses the replies in which a drive or a changer
 * describes itself (SPC-4, SSC-3, SMC-3).
 */

import { EBUSY, EIO, EPERM, strerror } from "../../../../format/errno.ts";
import { addressOf } from "../../../../fs/sys/libc.ts";
import type { SystemCalls } from "../../../../fs/sys/system_calls.ts";
import { DeviceError, TapeError } from "./hardware.ts";
import { failureOf, isGood, KEY, parseSense, type Sense } from "./sense.ts";

/** From scsi/sg.h: struct sg_io_hdr. */
const SG_IO = 0x2285, SG_DXFER_NONE = -1, SG_DXFER_TO_DEV = -2, SG_DXFER_FROM_DEV = -3;
const SG = {
  ...{ id: 0, direction: 4, commandLength: 8, senseLength: 9, length: 12, data: 16 },
  ...{ command: 24, sense: 32, timeout: 40, status: 64, hostStatus: 68, size: 88 },
};
const CHECK_CONDITION = 0x02, RESERVATION_CONFLICT = 0x18;
/**
 * The timeout of an ordinary command. It is long because the kernel resets the drive when the
 * timeout expires, and a drive can retry a bad spot for most of an hour.
 */
const TIMEOUT_MS = 3600_000,
  /**
   * The timeout of a seek. If the tape's directory is lost, a drive seeks only at reading speed.
   */
  SLOW_TIMEOUT_MS = 14 * 3600_000;
const NO_DATA = new Uint8Array(1).subarray(0, 0);

export interface ScsiDevice {
  readonly path: string;
  readonly fd: number;
  readonly call: SystemCalls;
  /** Called when the kernel has given up a command, to which the device has not answered. */
  onUnanswered?(): void;
}

interface ScsiTransfer {
  readonly into?: Uint8Array;
  readonly from?: Uint8Array;
  /** True if the command may move the tape a long way, and so needs the longer timeout. */
  readonly isSlow?: boolean;
}

/**
 * Sends a command and returns its sense data. Throws if the device does not answer. `verb` names
 * the command in error messages.
 */
export async function send(
  { path, fd, call, onUnanswered }: ScsiDevice,
  verb: string,
  bytes: readonly number[],
  { into, from, isSlow }: ScsiTransfer = {},
): Promise<Sense> {
  const command = Uint8Array.from(bytes), data = into ?? from ?? NO_DATA;
  const sense = new Uint8Array(64), request = new Uint8Array(SG.size);
  const view = new DataView(request.buffer);
  request[SG.id] = "S".charCodeAt(0);
  request[SG.commandLength] = command.length;
  request[SG.senseLength] = sense.length;
  const direction = into ? SG_DXFER_FROM_DEV : from ? SG_DXFER_TO_DEV : SG_DXFER_NONE;
  view.setInt32(SG.direction, direction, true);
  view.setUint32(SG.length, data.length, true);
  view.setBigUint64(SG.data, addressOf(data), true);
  view.setBigUint64(SG.command, addressOf(command), true);
  view.setBigUint64(SG.sense, addressOf(sense), true);
  view.setUint32(SG.timeout, isSlow ? SLOW_TIMEOUT_MS : TIMEOUT_MS, true);
  const result = await call("ioctl", [fd, SG_IO, request, data, command, sense]);
  const status = request[SG.status], hostStatus = view.getUint16(SG.hostStatus, true);
  const cannot = (why: string) => `${path} cannot ${verb}: ${why}`;
  if (result === -EPERM) throw new TapeError(cannot("only root may use it"), EPERM);
  // EIO counts as temporary, because Linux returns it after it has noticed a reset.
  if (result < 0) {
    throw new DeviceError(result === -EIO ? "moment" : "drive", cannot(strerror(-result)));
  }
  if (status === RESERVATION_CONFLICT) {
    throw new DeviceError("drive", cannot("another host has reserved it"), EBUSY);
  }
  // If there is sense data, the device has answered. Ignore the host status then, because Linux
  // also sets that status for some errors that the device itself reports.
  if (status === CHECK_CONDITION ? sense[0] !== 0 : status === 0 && hostStatus === 0) {
    return parseSense(sense);
  }
  onUnanswered?.();
  const why = `it has not answered (status ${status}, host status ${hostStatus})`;
  throw new DeviceError("moment", cannot(why));
}

/**
 * Sends a command, and returns `length` bytes of its reply, padded with zeros. Returns null if the
 * device does not support the command.
 */
export async function ask(device: ScsiDevice, verb: string, bytes: number[], length = 0) {
  const into = new Uint8Array(length);
  const sense = await send(device, verb, bytes, length > 0 ? { into } : {});
  if (isGood(sense)) return into;
  if (sense.key === KEY.ILLEGAL_REQUEST) return null;
  throw failureOf(device.path, verb, sense);
}

const uint16 = (bytes: Uint8Array, at: number): number => bytes[at] << 8 | bytes[at + 1];
const uint24 = (bytes: Uint8Array, at: number): number => bytes[at] << 16 | uint16(bytes, at + 1);

/** Decodes a text field of a reply, without the spaces or zeros with which devices pad it. */
const textOf = (bytes: Uint8Array): string =>
  String.fromCharCode(...bytes).replace(/[^!-~]+/g, " ").trim();

/** Returns the serial number from page 0x80 of the vital product data. */
export const parseSerial = (page: Uint8Array): string | null =>
  textOf(page.subarray(4, 4 + uint16(page, 2))) || null;

const ALERTS_BYTES = 512, ALERTS_PAGE = 0x2e;

/** Returns the numbers of the TapeAlert flags that are set; null if the drive has no TapeAlert. */
export async function readAlerts(drive: ScsiDevice): Promise<number[] | null> {
  const logSense = [0x4d, 0, 0x40 | ALERTS_PAGE, 0, 0, 0, 0, ALERTS_BYTES >> 8, 0, 0];
  const page = await ask(drive, "report its TapeAlert flags", logSense, ALERTS_BYTES);
  return page && parseAlerts(page);
}

export function parseAlerts(page: Uint8Array): number[] {
  const flags: number[] = [], end = Math.min(page.length, 4 + uint16(page, 2));
  for (let at = 4; at + 4 < end; at += 4 + page[at + 3]) {
    if ((page[at + 4] & 1) !== 0) flags.push(uint16(page, at));
  }
  return flags;
}

/** The size of the buffer for READ ELEMENT STATUS, which is enough for several hundred drives. */
const ELEMENTS_BYTES = 0xff00;
const DRIVE_ELEMENTS = 4, WITH_BARCODES = 0x10, WITH_IDENTIFIERS = 1;

/** Implements `Changer.driveIdentifiers` with READ ELEMENT STATUS. */
export async function readDriveIdentifiers(changer: ScsiDevice): Promise<(string | null)[]> {
  const readElementStatus = [
    ...[0xb8, WITH_BARCODES | DRIVE_ELEMENTS, 0, 0, 0xff, 0xff, WITH_IDENTIFIERS],
    ...[0, ELEMENTS_BYTES >> 8, 0, 0, 0],
  ];
  const report = await ask(changer, "name its drives", readElementStatus, ELEMENTS_BYTES);
  return report === null ? [] : parseDriveIdentifiers(report);
}

export function parseDriveIdentifiers(report: Uint8Array): (string | null)[] {
  const PAGE = 8, FIRST = 16, TAG_BYTES = 36, ASCII = 2;
  const size = uint16(report, PAGE + 2), identifiers: (string | null)[] = [];
  if (report[PAGE] !== DRIVE_ELEMENTS || size === 0) return [];
  // A primary and an alternate volume tag may stand before the identifier.
  const offset = 12 + TAG_BYTES * ((report[PAGE + 1] >> 7) + (report[PAGE + 1] >> 6 & 1));
  const end = Math.min(report.length, FIRST + uint24(report, PAGE + 5));
  for (let at = FIRST; at + size <= end; at += size) {
    const field = report.subarray(at + offset, at + size);
    const isText = field.length > 4 && (field[0] & 0xf) === ASCII;
    identifiers.push(isText && textOf(field.subarray(4, 4 + field[3])) || null);
  }
  return identifiers;
}
