/**
 * Makes a repair reversible (`fsck --undo` and `--undo-apply`). During the repair, `UndoDevice`
 * saves each readable page in an undo file before the page is overwritten. `applyUndo` writes the
 * saved pages back.
 *
 * The file begins with a header page that holds a line of JSON. Records follow, each beginning with
 * a descriptor page. An OLD_BYTES record continues with the saved bytes. A NEW_SUPER record holds
 * the checksum of a super block that is about to be written. An END record marks a finished repair.
 *
 * Invariants:
 * - Each page of a device is saved at most once, with its contents before the first change.
 * - A record is durable before the write that it describes. After a crash, the complete records
 *   therefore restore the old volume, and a torn last record belongs to a write that never began.
 *
 * An undo can be interrupted and repeated, because it only writes the saved bytes. If the volume
 * has been changed since the repair, `applyUndo` detects that: its super block then has a checksum
 * that the file does not list.
 */

import { bytesEqual } from "../../format/bytes.ts";
import { crc32c } from "../../format/crc32c.ts";
import { SM_SIZE, SUPER_BLKNO } from "../../format/constants.ts";
import { EEXIST, EINVAL, EIO } from "../../format/errno.ts";
import type { Device } from "../io/device.ts";
import { assert, DeviceError, FsError } from "../io/errors.ts";
import { readSuperBlock } from "../volume/open.ts";
import { hex16 } from "../../format/raw.ts";
import { FixedArea } from "./supers/fixed_area.ts";
import { WrappedDevice } from "../io/wrapped_device.ts";

const PAGE = 4096;
const MAGIC = "scoutfs-undo-3";
const SUPER_OFF = SUPER_BLKNO * SM_SIZE;
/** Device names are cut to this many characters, so that they fit in the header even if escaped. */
const NAME = 250;
/** Kinds of records. */
const OLD_BYTES = 0x5c0d0001;
const NEW_SUPER = 0x5c0d0002;
const END = 0x5c0d0003;
/** The maximum number of bytes that one record saves. */
const MAX_RECORD = 1 << 20;
/**
 * An undo flushes the devices after writing this many bytes. After each flush, `FixedArea` checks
 * again that no other host has mounted the volume.
 */
const FLUSH_BYTES = 64 << 20;

/** Identifies the volume that an undo file belongs to. */
export interface UndoIdentity {
  /** The fsid as 16 hexadecimal digits, or "unknown" if the metadata super block is unusable. */
  readonly fsid: string;
  /**
   * The metadata device and the data device, in that order: each with its name, its size in bytes,
   * and the checksum (`superCrc`) of its super block before the repair.
   */
  readonly devices: readonly {
    readonly name: string;
    readonly size: number;
    readonly superCrc: number;
  }[];
}

/** Reads the identity of a volume that is about to be repaired. */
export function undoIdentity(meta: Device, data: Device): UndoIdentity {
  let fsid = "unknown";
  try {
    fsid = hex16(readSuperBlock(meta).hdr.fsid);
  } catch (e) {
    if (!(e instanceof FsError)) throw e;
  }
  const devices = [meta, data].map((dev) => ({
    name: dev.name,
    size: dev.size,
    superCrc: superCrc(dev),
  }));
  return { fsid, devices };
}

/** Opens undo files by name. The CLI supplies a version for names that are not valid UTF-8. */
export interface UndoFiles {
  /** Creates an empty file. Fails if the file exists. */
  create(path: string): void;
  /** Returns a path with which Deno's file functions can open the file. */
  reach(path: string): string;
}

const RUNTIME_FILES: UndoFiles = {
  create: (path) => Deno.openSync(path, { createNew: true, write: true, mode: 0o600 }).close(),
  reach: (path) => path,
};

/** Writes the undo file of one repair, with the old contents of both devices. */
export class UndoFile {
  readonly #file: Deno.FsFile;
  bytesSaved = 0;
  /** The number of pages that were unreadable before they were overwritten. Undo skips them. */
  pagesLost = 0;
  #failed = false;

  /** Creates `path`, which must not exist: an undo file is never overwritten. */
  constructor(readonly path: string, identity: UndoIdentity, files = RUNTIME_FILES) {
    try {
      files.create(path);
      this.#file = Deno.openSync(files.reach(path), { write: true });
    } catch (e) {
      if (e instanceof Deno.errors.AlreadyExists || e instanceof FsError && e.errno === EEXIST) {
        throw new FsError(EEXIST, `${path}: the undo file exists already`);
      }
      if (e instanceof FsError) throw e;
      throw new FsError(EINVAL, `${path}: ${e instanceof Error ? e.message : e}`);
    }
    const devices = identity.devices.map((dev) => ({ ...dev, name: dev.name.slice(-NAME) }));
    this.#write(page(JSON.stringify({ magic: MAGIC, ...identity, devices }) + "\n"));
    this.#file.syncSync();
  }

  /**
   * Appends `old`, the bytes at offset `off` of device `index`, to the undo file, and syncs the
   * file.
   */
  save(index: number, old: Uint8Array, off: number): void {
    this.#write(recordHead(OLD_BYTES, index, old.length, off, crc32c(old)));
    this.#write(old);
    this.#file.syncDataSync();
    this.bytesSaved += old.length;
  }

  /** Records that a super block with this checksum is about to be written to device `index`. */
  noteSuper(index: number, crc: number): void {
    this.#write(recordHead(NEW_SUPER, index, 0, SUPER_OFF, crc));
    this.#file.syncDataSync();
  }

  /** Marks the repair as finished, unless an earlier write to the undo file has failed. */
  end(): void {
    if (this.#failed) return;
    this.#write(recordHead(END, 0, 0, 0, 0));
    this.#file.syncDataSync();
  }

  close(): void {
    this.#file.close();
  }

  #write(bytes: Uint8Array): void {
    try {
      for (let at = 0; at < bytes.length;) at += this.#file.writeSync(bytes.subarray(at));
    } catch (e) {
      this.#failed = true;
      throw new FsError(EINVAL, `${this.path}: ${e instanceof Error ? e.message : e}`);
    }
  }
}

function recordHead(
  kind: number,
  index: number,
  length: number,
  off: number,
  crc: number,
): Uint8Array {
  const head = new Uint8Array(PAGE), v = new DataView(head.buffer);
  v.setUint32(4, kind, true);
  v.setUint32(8, index, true);
  v.setUint32(12, length, true);
  v.setBigUint64(16, BigInt(off), true);
  v.setUint32(24, crc, true);
  v.setUint32(0, crc32c(head, 4, 24), true);
  return head;
}

/** Wraps a device, and saves each page in the undo file before the page is first overwritten. */
export class UndoDevice extends WrappedDevice {
  readonly #saved = new Set<number>();

  readonly #file: () => UndoFile;
  readonly #index: number;

  /**
   * `file` is first called at the first write, so it can create the file then. `index` is 0 for the
   * metadata device, and 1 for the data device.
   */
  constructor(dev: Device, file: () => UndoFile, index: number) {
    super(dev);
    this.#file = file;
    this.#index = index;
  }
  override write(buf: Uint8Array, off: number): void {
    this.#save(off, buf.length);
    if (off <= SUPER_OFF && off + buf.length >= SUPER_OFF + SM_SIZE) {
      this.#file().noteSuper(this.#index, crc32c(buf, SUPER_OFF - off, SM_SIZE));
    }
    this.dev.write(buf, off);
  }
  override writev(bufs: readonly Uint8Array[], off: number): void {
    let len = 0;
    for (const b of bufs) len += b.length;
    assert(off >= SUPER_OFF + SM_SIZE, "a super block is written by itself");
    this.#save(off, len);
    this.dev.writev(bufs, off);
  }

  #save(off: number, len: number): void {
    const end = off + len;
    for (let at = off; at < end;) {
      if (this.#saved.has(at / PAGE)) {
        at += PAGE;
        continue;
      }
      let stop = at;
      while (stop < end && stop - at < MAX_RECORD && !this.#saved.has(stop / PAGE)) stop += PAGE;
      this.#saveRun(at, stop);
      for (; at < stop; at += PAGE) this.#saved.add(at / PAGE);
    }
  }

  #saveRun(at: number, stop: number): void {
    const old = this.dev.allocBuffer(stop - at);
    try {
      this.dev.read(old, at);
    } catch (e) {
      if (!(e instanceof DeviceError)) throw e;
      // An unreadable page cannot be saved, so retry page by page to save its neighbours.
      if (stop - at === PAGE) this.#file().pagesLost++;
      else for (let page = at; page < stop; page += PAGE) this.#saveRun(page, page + PAGE);
      return;
    }
    this.#file().save(this.#index, old, at);
  }
}

export interface UndoResult {
  /** The number of bytes that were restored. */
  readonly restored: number;
  /**
   * True if the file has no END record, because the repair was interrupted or the file is
   * truncated.
   */
  readonly unfinished: boolean;
}

/**
 * Restores both devices from an undo file, and reads the restored bytes back to verify them.
 * `fixed` holds the super block and quorum blocks as they were when the volume was found unmounted.
 *
 * Throws FsError before writing anything if the file is damaged or belongs to other devices, or,
 * unless `force` is set, if the volume has changed since the repair. Throws ChangedError if
 * something else writes to the volume during the undo.
 */
export function applyUndo(
  path: string,
  meta: Device,
  data: Device,
  force: boolean,
  fixed = new FixedArea(meta),
  files = RUNTIME_FILES,
): UndoResult {
  const devices = [fixed.guardMeta(meta), fixed.guardData(data)] as const;
  const refuse = (why: string) => new FsError(EINVAL, `${path}: ${why}`);
  const file = new UndoReader(path, files);
  try {
    const supers = checkIdentity(path, file.header(), devices).map((crc) => new Set([crc]));
    // Validate the whole file before writing anything.
    let restored = 0, unfinished = true;
    file.forEach(({ kind, index, off, crc, bytes }) => {
      unfinished = kind !== END;
      if (kind === NEW_SUPER) supers[index]?.add(crc);
      if (kind !== OLD_BYTES) return;
      const dev = devices[index];
      if (dev === undefined || off + bytes.length > dev.size) {
        throw refuse("a record is for a place outside the devices");
      }
    });
    for (const [i, dev] of devices.entries()) {
      if (force || supers[i]?.has(superCrc(dev)) === true) continue;
      throw refuse(
        `${dev.name} has been changed since that repair: it was mounted or repaired, or belongs to another ` +
          "volume; --force restores it anyway",
      );
    }
    const flush = () => devices.forEach((dev) => dev.flush());
    let unflushed = 0;
    file.forEach(({ kind, index, off, bytes }) => {
      if (kind !== OLD_BYTES) return;
      // Flush regularly, because `FixedArea` checks after each flush that no other host has mounted
      // the volume. That matters here, since an undo overwrites blocks that are in use.
      if (unflushed >= FLUSH_BYTES) {
        flush();
        unflushed = 0;
      }
      const dev = devices[index] as Device;
      const buf = dev.allocBuffer(bytes.length);
      buf.set(bytes);
      dev.write(buf, off);
      restored += bytes.length;
      unflushed += bytes.length;
    });
    flush();
    file.forEach(({ kind, index, off, bytes }) => {
      if (kind !== OLD_BYTES) return;
      const dev = devices[index] as Device;
      const buf = dev.allocBuffer(bytes.length);
      dev.read(buf, off);
      if (!bytesEqual(buf, bytes)) {
        throw new FsError(EIO, `${dev.name}: the data written at byte ${off} did not arrive`);
      }
    });
    return { restored, unfinished };
  } finally {
    file.close();
  }
}

/**
 * Returns the checksum of the block in which a device's super block belongs, even if that block is
 * not a valid super block. Returns 0 if the block cannot be read.
 */
export function superCrc(dev: Device): number {
  if (dev.size < SUPER_OFF + SM_SIZE) return 0;
  const block = dev.allocBuffer(SM_SIZE);
  try {
    dev.read(block, SUPER_OFF);
  } catch (e) {
    if (e instanceof FsError) return 0; // Treat an unreadable block as absent.
    throw e;
  }
  return crc32c(block);
}

/**
 * Checks that an undo file's header matches these devices. Returns the checksums that their super
 * blocks had before the repair.
 */
function checkIdentity(
  path: string,
  head: Uint8Array | null,
  devices: readonly Device[],
): number[] {
  const refuse = (why: string) => new FsError(EINVAL, `${path}: ${why}`);
  let parsed: unknown;
  try {
    const text = new TextDecoder().decode(head ?? new Uint8Array(0));
    parsed = JSON.parse(text.slice(0, text.indexOf("\n")));
  } catch {
    throw refuse("this is not an undo file");
  }
  if (typeof parsed !== "object" || parsed === null || !("magic" in parsed)) {
    throw refuse("this is not an undo file");
  }
  const { magic, devices: saved } = parsed as Record<string, unknown>;
  if (magic !== MAGIC || !Array.isArray(saved)) throw refuse("this is not an undo file");
  return devices.map((dev, i) => {
    const { size, superCrc } = Object(saved[i]) as Record<string, unknown>;
    if (typeof superCrc !== "number") throw refuse("this is not an undo file");
    if (size !== dev.size) {
      throw refuse(`${dev.name} is not one of the devices that it was made for`);
    }
    return superCrc;
  });
}

interface UndoRecord {
  readonly kind: number;
  readonly index: number;
  readonly off: number;
  readonly crc: number;
  readonly bytes: Uint8Array;
}

/** Reads the records of an undo file. */
class UndoReader {
  readonly #file: Deno.FsFile;

  readonly #path: string;

  constructor(path: string, files: UndoFiles) {
    this.#path = path;
    this.#file = this.#guard(() => {
      const reached = files.reach(path);
      // Refuse anything but a regular file. Opening a pipe would block until somebody writes to it.
      if (!Deno.statSync(reached).isFile) throw new Error("this is not an undo file");
      return Deno.openSync(reached, { read: true });
    });
  }

  close(): void {
    this.#file.close();
  }

  /** The first page; null if the file is shorter. */
  header(): Uint8Array | null {
    const page = new Uint8Array(PAGE);
    return this.#readFully(page) < PAGE ? null : page;
  }

  /**
   * Visits the complete records. The file ends at the first invalid record, which was being written
   * when the repair was interrupted. If a valid record follows an invalid one, the file is damaged,
   * and this throws FsError.
   */
  forEach(visit: (r: UndoRecord) => void): void {
    this.#file.seekSync(PAGE, Deno.SeekMode.Start);
    const head = new Uint8Array(PAGE);
    while (this.#readFully(head) === PAGE) {
      const record = decodeHead(head);
      if (record === null) {
        this.#mustEnd();
        return;
      }
      const bytes = new Uint8Array(record.length);
      if (this.#readFully(bytes) < bytes.length) return;
      if (record.kind === OLD_BYTES && crc32c(bytes) !== record.crc) {
        this.#mustEnd();
        return;
      }
      visit({ ...record, bytes });
    }
  }

  #mustEnd(): void {
    const page = new Uint8Array(PAGE);
    while (this.#readFully(page) === PAGE) {
      if (decodeHead(page) !== null) {
        throw new FsError(EINVAL, `${this.#path}: the file is damaged, nothing was restored`);
      }
    }
  }

  #readFully(bytes: Uint8Array): number {
    return this.#guard(() => {
      let at = 0;
      while (at < bytes.length) {
        const n = this.#file.readSync(bytes.subarray(at));
        if (n === null) break;
        at += n;
      }
      return at;
    });
  }

  #guard<T>(run: () => T): T {
    try {
      return run();
    } catch (e) {
      throw new FsError(EINVAL, `${this.#path}: ${e instanceof Error ? e.message : e}`);
    }
  }
}

function decodeHead(
  head: Uint8Array<ArrayBuffer>,
): { kind: number; index: number; length: number; off: number; crc: number } | null {
  const v = new DataView(head.buffer, head.byteOffset);
  const kind = v.getUint32(4, true);
  if (v.getUint32(0, true) !== crc32c(head, 4, 24)) return null;
  if (kind !== OLD_BYTES && kind !== NEW_SUPER && kind !== END) return null;
  return {
    kind,
    index: v.getUint32(8, true),
    length: v.getUint32(12, true),
    off: Number(v.getBigUint64(16, true)),
    crc: v.getUint32(24, true),
  };
}

function page(text: string): Uint8Array {
  const bytes = new Uint8Array(PAGE);
  bytes.set(new TextEncoder().encode(text).subarray(0, PAGE));
  return bytes;
}
