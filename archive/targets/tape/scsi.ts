/**
 * The SCSI commands for which Linux's `st` driver and mtx(1) have no call, sent by the SG_IO ioctl,
 * and the parsing of their answers (SPC-4, SSC-3, SMC-3).
 */

import { strerror } from "../../../format/errno.ts";
import { addressOf } from "../../../fs/sys/libc.ts";
import type { SystemCalls } from "../../../fs/sys/system_calls.ts";
import { TapeError } from "./hardware.ts";

/** From scsi/sg.h: struct sg_io_hdr. */
const SG_IO = 0x2285, SG_DXFER_NONE = -1, SG_DXFER_FROM_DEV = -3;
const SG = {
  ...{ id: 0, direction: 4, commandLength: 8, senseLength: 9, length: 12, data: 16 },
  ...{ command: 24, sense: 32, timeout: 40, status: 64, hostStatus: 68, size: 88 },
};
const TIMEOUT_MS = 900_000;

/** Sense keys. */
export const BLANK_CHECK = 8;
const ILLEGAL_REQUEST = 5;

export interface ScsiDevice {
  readonly path: string;
  readonly fd: number;
  readonly call: SystemCalls;
}

export interface ScsiAnswer {
  readonly isGood: boolean;
  readonly senseKey: number;
  /** Zeros stand where the device sent nothing. */
  readonly data: Uint8Array;
}

/** Sends a command that returns up to `length` bytes. `verb` is for the message of a failure. */
export async function send(
  { path, fd, call }: ScsiDevice,
  verb: string,
  bytes: readonly number[],
  length = 0,
): Promise<ScsiAnswer> {
  const command = Uint8Array.from(bytes), data = new Uint8Array(length);
  const sense = new Uint8Array(32), request = new Uint8Array(SG.size);
  const view = new DataView(request.buffer);
  request[SG.id] = "S".charCodeAt(0);
  request[SG.commandLength] = command.length;
  request[SG.senseLength] = sense.length;
  view.setInt32(SG.direction, length > 0 ? SG_DXFER_FROM_DEV : SG_DXFER_NONE, true);
  view.setUint32(SG.length, length, true);
  view.setBigUint64(SG.data, addressOf(data), true);
  view.setBigUint64(SG.command, addressOf(command), true);
  view.setBigUint64(SG.sense, addressOf(sense), true);
  view.setUint32(SG.timeout, TIMEOUT_MS, true);
  const result = await call("ioctl", [fd, SG_IO, request, data, command, sense]);
  if (result < 0) throw new TapeError(`${path} cannot ${verb}: ${strerror(-result)}`, -result);
  const isFixedFormat = (sense[0] & 0x7f) < 0x72;
  return {
    isGood: request[SG.status] === 0 && view.getUint16(SG.hostStatus, true) === 0,
    senseKey: sense[isFixedFormat ? 2 : 1] & 0xf,
    data,
  };
}

/** As `send`, but it returns the data, or null if the device does not know the command. */
async function ask(device: ScsiDevice, verb: string, bytes: number[], length: number) {
  const { isGood, senseKey, data } = await send(device, verb, bytes, length);
  if (isGood) return data;
  if (senseKey === ILLEGAL_REQUEST) return null;
  throw new TapeError(`${device.path} cannot ${verb}: sense key ${senseKey}`);
}

const uint16 = (bytes: Uint8Array, at: number): number => bytes[at] << 8 | bytes[at + 1];
const uint24 = (bytes: Uint8Array, at: number): number => bytes[at] << 16 | uint16(bytes, at + 1);

/** Devices pad their texts with spaces or zeros. */
const textOf = (bytes: Uint8Array): string =>
  String.fromCharCode(...bytes).replace(/[^!-~]+/g, " ").trim();

/** Returns the serial number in the page 0x80 of vital product data. */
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

/** Room for some hundred drives. */
const ELEMENTS_BYTES = 0xff00;
const DRIVE_ELEMENTS = 4, WITH_BARCODES = 0x10, WITH_IDENTIFIERS = 1;

/** Returns what `Changer.driveIdentifiers` does. */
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
