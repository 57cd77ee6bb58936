/**
 * Opens and guards the devices for fsck. It rejects devices that are obviously the wrong ones,
 * finds out whether the volume may be mounted, and detects a device that shrinks or disappears
 * during the run.
 */

import { bytesEqual } from "../../format/bytes.ts";
import { EINVAL, EIO, EROFS } from "../../format/errno.ts";
import type { SuperBlock } from "../../format/super.ts";
import { evidenceOfUse, runningMounts } from "../../fs/check/in_use.ts";
import { DeviceError, FsError } from "../../fs/io/errors.ts";
import { stateDir } from "../../fs/sys/host_dirs.ts";
import { findSignature, type Signature } from "../../fs/volume/signatures.ts";
import { SystemRandom } from "../../fs/sys/clock.ts";
import { type BlockDevice, openDevice } from "../../fs/sys/device.ts";
import { readRawSuper, readSuperBlock } from "../../fs/volume/open.ts";
import { HostRecords } from "../../fs/sys/host_record.ts";
import { readEnded } from "../../net/ended_mounts.ts";
import { MountedClientsReader } from "../../net/store/mounted_clients.ts";
import { WrappedDevice } from "../../fs/io/wrapped_device.ts";
import { runtimePath } from "../../fs/sys/paths.ts";

export interface DevicePaths {
  readonly meta: string;
  readonly data: string;
  readonly write: boolean;
  /** Whether to refuse a device that is mounted or in exclusive use on this host. */
  readonly exclusive: boolean;
}

/** Runs something with both devices open. Throws FsError. */
export async function withDevices<T>(
  { meta, data, write, exclusive }: DevicePaths,
  run: (meta: BlockDevice, data: BlockDevice) => T | Promise<T>,
): Promise<T> {
  if (isSame(meta, data)) {
    throw new FsError(EINVAL, `${meta} and ${data} are the same device: a volume has two`);
  }
  const metaDev = openDevice(meta, { write, exclusive });
  try {
    const dataDev = openDevice(data, { write, exclusive });
    try {
      const readOnly = write ? [metaDev, dataDev].find((dev) => dev.isReadOnly()) : undefined;
      if (readOnly !== undefined) {
        const why = "is read-only: it cannot be repaired, only checked with -n";
        throw new FsError(EROFS, `${readOnly.name}: ${why}`);
      }
      return await run(metaDev, dataDev);
    } finally {
      dataDev.close();
    }
  } finally {
    metaDev.close();
  }
}

/** Throws FsError if a device has become smaller since it was opened. */
function mustHaveItsSize(dev: BlockDevice): void {
  const now = dev.sizeNow();
  if (now >= dev.size) return;
  throw new FsError(
    EIO,
    `${dev.name}: became smaller while fsck worked on it: it had ${dev.size} bytes, ${now} are left`,
  );
}

/**
 * Verifies after a check that the devices have neither shrunk nor disappeared during it. If they
 * have, the check's findings come from failed reads, and say nothing about the volume. Create this
 * object before the check.
 */
export class Constancy {
  readonly #readable: readonly BlockDevice[];

  readonly #devices: readonly BlockDevice[];

  constructor(devices: readonly BlockDevice[]) {
    this.#devices = devices;
    this.#readable = devices.filter(hasReadableSuper);
  }

  /** Throws FsError if a device has shrunk, or if its super block has become unreadable. */
  mustHold(): void {
    for (const dev of this.#devices) mustHaveItsSize(dev);
    for (const dev of this.#readable) {
      if (hasReadableSuper(dev)) continue;
      throw new FsError(
        EIO,
        `${dev.name}: its super block could be read at first, and cannot be read any more`,
      );
    }
  }
}

function hasReadableSuper(dev: BlockDevice): boolean {
  try {
    readRawSuper(dev);
    return true;
  } catch (e) {
    if (e instanceof FsError) return false;
    throw e;
  }
}

function isSame(a: string, b: string): boolean {
  try {
    const [x, y] = [Deno.statSync(runtimePath(a)), Deno.statSync(runtimePath(b))];
    if (x.isBlockDevice && y.isBlockDevice) return x.rdev === y.rdev;
    return x.dev === y.dev && x.ino === y.ino;
  } catch {
    return false; // Opening the device will report the error.
  }
}

/**
 * Returns why these cannot be the metadata and data devices of one volume, or null if they may be.
 * The possible reasons are that the devices are swapped, that they belong to different volumes, or
 * that one holds something other than ScoutFS.
 */
export function reasonAgainstPair(meta: BlockDevice, data: BlockDevice): string | null {
  const [m, d] = [superOf(meta), superOf(data)];
  if (m?.isMetaDev === false && d?.isMetaDev === true) {
    return `${meta.name} is the data device, ${data.name} the metadata device: name them in this order: ` +
      `${data.name} ${meta.name}`;
  }
  if (m !== null && d !== null && m.hdr.fsid !== d.hdr.fsid && !bytesEqual(m.uuid, d.uuid)) {
    return `${meta.name} and ${data.name} belong to different volumes`;
  }
  for (const dev of [meta, data]) {
    const found = signatureOf(dev);
    if (found !== undefined && found.kind !== "scoutfs") {
      return `${dev.name}: has no super block of scoutfs, but seems to hold ${found.type}; ` +
        "if it is the right device, --force continues";
    }
  }
  return null;
}

/** Returns the device's signature, or undefined if it has none or cannot be read. */
export function signatureOf(dev: BlockDevice): Signature | undefined {
  try {
    return findSignature(dev);
  } catch (e) {
    if (e instanceof DeviceError) return undefined;
    throw e;
  }
}

/** Returns the super block, or null if it is unreadable or invalid. */
export function superOf(dev: BlockDevice): SuperBlock | null {
  try {
    return readSuperBlock(dev);
  } catch (e) {
    if (e instanceof FsError) return null;
    throw e;
  }
}

/** The evidence on whether a volume is mounted. */
export interface Use {
  /** One line for each reason why the volume may be mounted somewhere. Empty if it is unmounted. */
  readonly reasons: readonly string[];
  /**
   * True if there are `reasons`, but they are only left over from mounts that have ended. Each
   * mount that the volume lists is then either recorded as ended, or ran on this host and is dead.
   */
  readonly ended: boolean;
}

export function useOf(meta: BlockDevice): Use {
  const reasons = evidenceOfUse(meta);
  return { reasons, ended: reasons.length > 0 && provablyUnused(meta) };
}

function provablyUnused(meta: BlockDevice): boolean {
  try {
    const { fsid } = readSuperBlock(meta).hdr;
    const records = new HostRecords(stateDir(), fsid);
    const rids = [
      ...new MountedClientsReader(meta, fsid, new SystemRandom()).rids(),
      ...runningMounts(meta),
    ];
    const ended = readEnded(meta, fsid);
    return rids.every((rid) => ended.has(rid) || records.provablyDead(rid));
  } catch (e) {
    if (e instanceof FsError) return false;
    throw e;
  }
}

/**
 * A device that records whether anything was written to it. It also refuses writes once the device
 * has shrunk, because the repair would treat the missing part as lost.
 */
export class NotedWrites extends WrappedDevice {
  written = false;

  readonly #block: BlockDevice;

  constructor(block: BlockDevice, private readonly beforeWrite: () => void) {
    super(block);
    this.#block = block;
  }
  override write(buf: Uint8Array, off: number): void {
    this.#begin();
    this.dev.write(buf, off);
  }
  override writev(bufs: readonly Uint8Array[], off: number): void {
    this.#begin();
    this.dev.writev(bufs, off);
  }

  #begin(): void {
    mustHaveItsSize(this.#block);
    this.beforeWrite();
    this.written = true;
  }
}
