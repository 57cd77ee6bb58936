/**
 * Detects drive modes (SSC-4) that another program may have left on, and switches off those that
 * are safe to change. These modes make a good cartridge look foreign, full or write-protected, and
 * they persist after that program and its cartridge are gone. Some further modes show only in the
 * error with which a drive refuses a command. sense.ts recognizes those.
 *
 * Invariant: a drive's encryption and write protection are never changed, since they may be
 * intended to protect data.
 */

import { DeviceError } from "./hardware.ts";
import { RECORD_BYTES } from "./layout.ts";
import { ask, type ScsiDevice, send } from "./scsi.ts";
import { failureOf, isGood, KEY } from "./sense.ts";

interface Mode {
  readonly name: string;
  readonly page: readonly [code: number, subpage: number];
  /** The mode is on if any of these bits of the page is set. */
  readonly bits: readonly (readonly [byte: number, mask: number])[];
}

const SWITCHED_OFF: readonly Mode[] = [
  // In this mode, the drive expects and returns a checksum after each record.
  { name: "logical block protection", page: [0x0a, 0xf0], bits: [[4, 0xff], [5, 0x3f], [6, 0xe0]] },
  // In this mode, the drive reports the end of the tape too early.
  { name: "programmable early warning", page: [0x10, 0x01], bits: [[6, 0xff], [7, 0xff]] },
];

/** In these modes, the drive reports every cartridge as write-protected. */
const WRITE_PROTECTIONS: readonly Mode[] = [
  { name: "software write protection", page: [0x0a, 0], bits: [[4, 0x08]] },
  { name: "software write protection", page: [0x10, 0], bits: [[10, 0x04]] },
];

const MODE_SELECT = 0x55, MODE_SENSE = 0x5a, PAGE_FORMAT = 0x10, NO_BLOCK_DESCRIPTORS = 0x08;
const HEADER_BYTES = 8, MOST_BYTES = 252, HAS_SUBPAGE = 0x40;

/**
 * Reads a mode page. Returns the header and the page in the form that MODE SELECT expects, or null
 * if the drive has no such page.
 */
async function readPage(drive: ScsiDevice, { page: [code, subpage] }: Mode) {
  const command = [MODE_SENSE, NO_BLOCK_DESCRIPTORS, code, subpage, 0, 0, 0, 0, MOST_BYTES, 0];
  const data = await ask(drive, "report its modes", command, MOST_BYTES);
  if (data === null) return null;
  const page = data.subarray(HEADER_BYTES + (data[6] << 8 | data[7])), found = page[0] & 0x7f;
  if (subpage === 0 ? found !== code : found !== (code | HAS_SUBPAGE) || page[1] !== subpage) {
    return null;
  }
  const length = subpage === 0 ? 2 + page[1] : 4 + (page[2] << 8 | page[3]);
  // Build a header for MODE SELECT. It is all zeros, except for the settings for buffering and
  // speed, which are copied so that they stay unchanged.
  return Uint8Array.of(0, 0, 0, data[3] & 0x7f, 0, 0, 0, 0, found, ...page.subarray(1, length));
}

async function pageIfOn(drive: ScsiDevice, mode: Mode): Promise<Uint8Array | null> {
  const data = await readPage(drive, mode);
  return data && mode.bits.some(([at, mask]) => data[HEADER_BYTES + at] & mask) ? data : null;
}

/** Switches a mode off, and returns whether it was on. */
async function switchOff(drive: ScsiDevice, mode: Mode): Promise<boolean> {
  const from = await pageIfOn(drive, mode), verb = `switch its ${mode.name} off`;
  if (from === null) return false;
  for (const [at, mask] of mode.bits) from[HEADER_BYTES + at] &= ~mask;
  const command = [MODE_SELECT, PAGE_FORMAT, 0, 0, 0, 0, 0, 0, from.length, 0];
  const sense = await send(drive, verb, command, { from });
  if (!isGood(sense) && sense.key !== KEY.ILLEGAL_REQUEST) throw failureOf(drive.path, verb, sense);
  if (await pageIfOn(drive, mode) === null) return true;
  throw new DeviceError("drive", `${drive.path} cannot ${verb}: switch the drive off and on`);
}

/** Switches the disruptive modes off. Returns log lines for the administrator. */
export async function setModes(drive: ScsiDevice): Promise<string[]> {
  const lines: string[] = [];
  for (const mode of SWITCHED_OFF) {
    if (await switchOff(drive, mode)) {
      lines.push(`${drive.path}: its ${mode.name} was switched off`);
    }
  }
  return lines;
}

/**
 * Returns the error to throw for each write if the drive itself is write-protected, and otherwise
 * null.
 */
export async function writeRefusal(drive: ScsiDevice): Promise<DeviceError | null> {
  for (const mode of WRITE_PROTECTIONS) {
    if (await pageIfOn(drive, mode) === null) continue;
    return new DeviceError("drive", `${drive.path} cannot write: its ${mode.name} is on`);
  }
  return null;
}

/** The drive is in this mode while it holds a cartridge that can be written only once. */
const WORM: Mode = { name: "WORM mode", page: [0x1d, 0], bits: [[2, 0x01]] };

export const hasWormCartridge = async (drive: ScsiDevice): Promise<boolean> =>
  await pageIfOn(drive, WORM) !== null;

const STATUS_BYTES = 24, ENCRYPTION_MODE_AT = 5;
const ENCRYPTION_STATUS = [0xa2, 0x20, 0, 0x20, 0, 0, 0, 0, 0, STATUS_BYTES, 0, 0];

/**
 * Returns the error to throw for each write if the drive encrypts, and otherwise null. We never set
 * a drive's key. A copy under another program's key would pass its check, and be lost with that key.
 */
export async function encryptionRefusal(drive: ScsiDevice): Promise<DeviceError | null> {
  const status = await ask(drive, "report its encryption", ENCRYPTION_STATUS, STATUS_BYTES);
  if (!status?.[ENCRYPTION_MODE_AT]) return null;
  const cure = "switch its encryption off, or set library_manages_keys = true";
  return new DeviceError(
    "drive",
    `${drive.path} cannot write: it encrypts with a foreign key: ${cure}`,
  );
}

/**
 * The length of one of our records when a drive with logical block protection appends its checksum.
 */
export const PROTECTED_RECORD_BYTES = RECORD_BYTES + 4;

/**
 * The error for logical block protection that was detected only from a record's length, because the
 * drive did not report the mode or could not be asked.
 */
export const blockProtectionFailure = (path: string): DeviceError =>
  new DeviceError(
    "drive",
    `${path} cannot read: its logical block protection is on: switch the drive off and on`,
  );
