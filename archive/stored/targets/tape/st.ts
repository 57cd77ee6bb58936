/**
 * Controls a tape drive through Linux's `st` driver. The driver opens the device, for one process
 * at a time, and rewinds the tape after a reset. Everything else is sent as SCSI commands (SSC-3),
 * so the drive's own replies say what has failed. We avoid write(2), because the driver would then
 * add a file mark when the device is closed, even if a reset has moved the tape or the process was
 * killed. Calls run in other threads, since a call can take minutes. Users other than root cannot
 * send SCSI commands, and get an `StReader`.
 *
 * Invariants:
 * - Only a non-rewinding tape device is opened, and closing it writes nothing.
 * - A drive that `open` has returned to root is reserved for this host, if it supports
 *   reservations.
 * - A command keeps its long timeout (scsi.ts), since a drive that is busy with its tape cannot be
 *   told from a dead one. But opening a drive has a short deadline, and so has every call after a
 *   command that got no answer. While such a call is overdue, the drive fails at once.
 */

import { EBUSY, EIO, ENOSPC, EPERM, EROFS, strerror } from "../../../../format/errno.ts";
import { callInThread } from "../../../../fs/sys/call_threads.ts";
import { O_RDONLY, O_RDWR } from "../../../../fs/sys/libc.ts";
import { callHere, type SystemCalls } from "../../../../fs/sys/system_calls.ts";
import { Liveness, SilenceError, type StartTimer } from "../../../base/liveness.ts";
import { deviceNumbers, identityOf, openDevice } from "./device.ts";
import {
  DeviceError,
  type DeviceIdentity,
  type Drive,
  EndOfData,
  type OpenDrive,
  TapeError,
} from "./hardware.ts";
import {
  blockProtectionFailure,
  encryptionRefusal,
  hasWormCartridge,
  PROTECTED_RECORD_BYTES,
  setModes,
  writeRefusal,
} from "./modes.ts";
import { ask, readAlerts, type ScsiDevice, send } from "./scsi.ts";
import { failureOf, isGood, KEY, type Sense } from "./sense.ts";
import { MT, operate, StReader } from "./st_reader.ts";

const TAPE_MAJOR = 9, NO_REWIND = 0x80, MODE_BITS = 0x60;

const OP = {
  ...{ TEST_UNIT_READY: 0x00, REWIND: 0x01, READ: 0x08, WRITE: 0x0a, WRITE_FILEMARKS: 0x10 },
  ...{ SPACE: 0x11, RESERVE: 0x16, RELEASE: 0x17, MODE_SENSE: 0x1a, LOAD_UNLOAD: 0x1b },
};
const RECORDS = 0, FILE_MARKS = 1, IMMEDIATE = 1;
const READ_POSITION_LONG = [0x34, 6, 0, 0, 0, 0, 0, 0, 0, 0], POSITION_BYTES = 32;
const AT_BEGINNING = 0x80, MARKS_UNKNOWN = 0x08;
const MODE_BYTES = 12, WRITE_PROTECTED = 0x80;
/**
 * The most tests of a drive's readiness while it answers with UNIT ATTENTION. A drive fails one
 * command in this way for each reset, load and change of its settings.
 */
const MOST_ATTENTIONS = 10;
/** The sense codes of a drive that is not ready yet, but will become ready by itself. */
const BECOMING_READY = [0x0400, 0x0401, 0x0404, 0x0407, 0x3e00];

/**
 * The deadline for opening a drive, and for every call after a command that got no answer. The
 * makers allow a minute for commands that do not move the tape, and a drive answers those even
 * while it loads or calibrates a cartridge.
 */
const ANSWER_MS = 180_000;

const commandOf = (
  op: number,
  flags = 0,
  count = 0,
): number[] => [op, flags, count >> 16 & 0xff, count >> 8 & 0xff, count & 0xff, 0];

const isEndOfData = ({ key, code }: Sense): boolean =>
  key === KEY.BLANK_CHECK || (key === KEY.NO_SENSE && code === 0x0005);

function nullUnlessRoot(e: unknown): null {
  if (!(e instanceof TapeError && e.errno === EPERM)) throw e;
  return null;
}

/**
 * The drives that this process has reserved. A scoutfs command exits without waiting for its idle
 * drives to close, so an exit handler ends these reservations. The handler sends its commands from
 * this thread, since other threads no longer answer by then.
 */
const reserved = new Set<OpenSt>();
globalThis.addEventListener("unload", () => {
  for (const { path, fd } of reserved) void release({ path, fd, call: callHere });
});

/**
 * Ends our reservation of the drive. A failure is ignored: either a reset has already ended the
 * reservation, or this host's next use of the drive will end it.
 */
async function release(drive: ScsiDevice): Promise<void> {
  await send(drive, "be released", commandOf(OP.RELEASE)).catch((e: unknown) => {
    if (!(e instanceof TapeError)) throw e;
  });
}

export class StDrive implements Drive {
  readonly #liveness: Liveness;

  /** `mayEncrypt` allows writing while the drive encrypts, because the site keeps those keys. */
  constructor(
    readonly path: string,
    private readonly mayEncrypt = false,
    private readonly call: SystemCalls = callInThread,
    startTimer?: StartTimer,
  ) {
    this.#liveness = new Liveness({ isInKernel: true, startTimer });
  }

  /** Makes a call that a working drive answers promptly. */
  readonly #promptly: SystemCalls = (name, args) => {
    // Close the descriptor even if the drive is silent, but do not wait for that.
    const closed = name === "close" ? this.call(name, args) : null;
    return this.#liveness.call(() => closed ?? this.call(name, args), {
      deadlineMs: ANSWER_MS,
      discard: (fd) => name === "openat" && fd >= 0 && void this.call("close", [fd]),
    }).catch((e: unknown) => {
      if (!(e instanceof SilenceError)) throw e;
      if (closed !== null) return 0;
      throw new DeviceError("drive", `${this.path} does not answer: ${e.message}`);
    });
  };

  lockName(): string {
    const [major, minor] = deviceNumbers(this.path);
    if (major === TAPE_MAJOR && (minor & NO_REWIND) !== 0) return `st-${minor & ~MODE_BITS}`;
    const what = major === TAPE_MAJOR ? "rewinds when it is closed" : "is not a tape drive";
    const examples = "/dev/nst0 or /dev/tape/by-id/scsi-…-nst";
    throw new TapeError(`${this.path} ${what}: name a device such as ${examples}`);
  }

  identity(): DeviceIdentity {
    return identityOf(this.path);
  }

  async isLoading(): Promise<boolean> {
    const drive = await this.#open();
    const readiness = await drive.readiness().catch(nullUnlessRoot).finally(() => drive.close());
    // `readiness` is null for a user other than root, who cannot ask why a drive is not ready.
    // Report that the drive is not loading. Only a new cartridge needs the long wait for
    // calibration, and a user who cannot write has no use for a new cartridge.
    return readiness !== null && readiness !== "empty";
  }

  async open(): Promise<OpenDrive | null> {
    const drive = await this.#open();
    let isReady: boolean | null = false;
    try {
      isReady = await drive.begin(this.mayEncrypt).catch(nullUnlessRoot);
      if (isReady !== null) return isReady ? drive : null;
      const reader = new StReader(drive, () => drive.close());
      isReady = await reader.begin();
      return isReady ? reader : null;
    } finally {
      if (!isReady) await drive.close();
    }
  }

  async #open(): Promise<OpenSt> {
    const { path, call } = this;
    try {
      this.lockName();
    } catch (e) {
      throw e instanceof TapeError ? new DeviceError("drive", e.message) : e;
    }
    let fd = await openDevice(this.#promptly, path, O_RDWR);
    if (fd === -EROFS) fd = await openDevice(this.#promptly, path, O_RDONLY);
    if (fd >= 0) return new OpenSt(path, fd, call, this.#promptly);
    if (fd === -EBUSY) {
      throw new DeviceError("drive", `${path} is in use by another program`, EBUSY);
    }
    if (fd !== -EIO) throw new DeviceError("drive", `cannot open ${path}: ${strerror(-fd)}`);
    // The driver's own readiness test has failed, and the driver does not pass on the reason.
    const causes = "it or its cartridge has failed, or another host has reserved it";
    throw new DeviceError("medium", `cannot open ${path}: ${causes}`);
  }
}

class OpenSt implements OpenDrive {
  isProtected = false;
  isReserved = false;
  modeNotes: string[] = [];
  #writeRefusal: DeviceError | null = null;
  /**
   * True if the drive has warned that the tape is about to end. Only file marks are then written,
   * until the tape is repositioned.
   */
  #isPastWarning = false;

  /** `promptly` replaces `call` once a command has got no answer. */
  constructor(
    readonly path: string,
    public fd: number,
    public call: SystemCalls,
    private readonly promptly: SystemCalls,
  ) {}

  readonly onUnanswered = () => void (this.call = this.promptly);

  async readiness(): Promise<"ready" | "loading" | "empty"> {
    const verb = "get ready", test = () => send(this, verb, commandOf(OP.TEST_UNIT_READY));
    for (let tries = 1;; tries++) {
      const sense = await test().catch(async (e: unknown) => {
        if (!(e instanceof DeviceError && e.scope === "moment")) throw e;
        // After a reset, the driver passes no command on until it is asked to rewind. The rewind
        // fails in an empty drive, but still clears the driver's reset state.
        await operate(this, MT.REW, 1);
        return await test();
      });
      if (isGood(sense)) return "ready";
      if (sense.key === KEY.NOT_READY) {
        return BECOMING_READY.includes(sense.code) ? "loading" : "empty";
      }
      if (sense.key !== KEY.UNIT_ATTENTION || tries === MOST_ATTENTIONS) {
        throw failureOf(this.path, verb, sense);
      }
    }
  }

  /** Reserves the drive and checks its modes. Returns false if no cartridge is ready. */
  async begin(mayEncrypt: boolean): Promise<boolean> {
    if (await this.readiness() !== "ready") return false;
    // Use the command RESERVE, which a reset of the drive ends. A PERSISTENT RESERVE would keep
    // other hosts out even after this host had crashed.
    this.isReserved = await ask(this, "be reserved", commandOf(OP.RESERVE)) !== null;
    if (this.isReserved && this.call === callInThread) reserved.add(this);
    const modeSense = commandOf(OP.MODE_SENSE, 0, MODE_BYTES);
    const mode = await ask(this, "report its mode", modeSense, MODE_BYTES);
    if (mode !== null && (mode[2] & WRITE_PROTECTED) !== 0) {
      this.#writeRefusal = await writeRefusal(this);
      this.isProtected = this.#writeRefusal === null;
    }
    if (!mayEncrypt) this.#writeRefusal ??= await encryptionRefusal(this);
    this.modeNotes = await setModes(this);
    return true;
  }

  isWorm = () => hasWormCartridge(this);
  rewind = () => this.#move("rewind", commandOf(OP.REWIND));
  eject = () => this.#move("eject", commandOf(OP.LOAD_UNLOAD));
  spaceFiles = (count: number) => this.#move("find a file", commandOf(OP.SPACE, FILE_MARKS, count));
  spaceRecords = (count: number) => this.#move("seek", commandOf(OP.SPACE, RECORDS, count));

  async #move(verb: string, command: number[]): Promise<void> {
    this.#isPastWarning = false;
    const sense = await send(this, verb, command, { isSlow: true });
    if (isEndOfData(sense)) throw new EndOfData(`${this.path} cannot ${verb}: the data ends`);
    // The drive may have stopped early, at a file mark or at the beginning of the tape.
    const isShort = sense.isAtMark || (sense.isAtEnd && sense.residue !== 0);
    if (!isGood(sense) || isShort) throw failureOf(this.path, verb, sense);
  }

  async fileNumber(): Promise<number | null> {
    const data = await ask(this, "report its position", READ_POSITION_LONG, POSITION_BYTES);
    if (data === null || (data[0] & MARKS_UNKNOWN) !== 0) return null;
    const view = new DataView(data.buffer), isAtBeginning = (data[0] & AT_BEGINNING) !== 0;
    // If the drive reports block 0 although the tape is not at its beginning, treat the position as
    // unknown. Some emulators report zeros wherever the tape is.
    return view.getBigUint64(8) === 0n && !isAtBeginning ? null : Number(view.getBigUint64(16));
  }

  async read(into: Uint8Array): Promise<number | "mark" | "end"> {
    const sense = await send(this, "read", commandOf(OP.READ, 0, into.length), { into });
    if (isEndOfData(sense)) return "end";
    if (!isGood(sense)) throw failureOf(this.path, "read", sense);
    if (sense.isAtMark) return "mark";
    if (!sense.hasOtherLength) return into.length;
    if (into.length - sense.residue === PROTECTED_RECORD_BYTES) {
      throw blockProtectionFailure(this.path);
    }
    return sense.residue > 0 ? into.length - sense.residue : Infinity;
  }

  async write(record: Uint8Array): Promise<void> {
    if (this.#isPastWarning) throw this.#full();
    await this.#write(commandOf(OP.WRITE, 0, record.length), record);
  }

  writeMark = () => this.#write(commandOf(OP.WRITE_FILEMARKS, IMMEDIATE, 1));
  /** In SCSI, writing zero file marks without the flag IMMEDIATE flushes the drive's buffer. */
  flush = () => this.#write(commandOf(OP.WRITE_FILEMARKS));
  alerts = () => readAlerts(this);

  /**
   * Sends a write command, and detects a full tape. A volume overflow throws ENOSPC at once. An
   * early warning on a successful write makes the next record fail with ENOSPC. Any other error is
   * thrown as it is, even if its end-of-tape flag is set.
   */
  async #write(command: number[], from?: Uint8Array): Promise<void> {
    if (this.#writeRefusal !== null) throw this.#writeRefusal;
    const sense = await send(this, "write", command, from && { from });
    if (sense.key === KEY.VOLUME_OVERFLOW) throw this.#full();
    if (!isGood(sense)) throw failureOf(this.path, "write", sense);
    this.#isPastWarning ||= sense.isAtEnd;
  }

  #full(): TapeError {
    return new TapeError(`${this.path} cannot write: ${strerror(ENOSPC)}`, ENOSPC);
  }

  async close(): Promise<void> {
    const { fd } = this;
    if (fd < 0) return;
    try {
      if (this.isReserved) await release(this);
    } finally {
      reserved.delete(this);
      this.fd = -1;
      await this.call("close", [fd]);
    }
  }
}
