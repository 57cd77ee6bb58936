/**
 * The list of mounts that have ended without a server's answer to their farewell (cluster §32.8). It
 * lies in small blocks of the metadata device, so that it needs no server to be written, and every
 * later server finds it. A server reclaims a listed mount without fencing its host.
 *
 * Invariants:
 * - A mount is listed only by itself after its last write, or by its own host with proof of its death
 *   (fs/sys/host_record.ts), or on the administrator's word that its host is off (cli/fenced/is_off.ts).
 * - Hosts share the blocks without a lock. That can lose an entry and never makes one up; a mount
 *   whose entry was lost is fenced.
 *
 *      0 le32   crc
 *      4 le32   MAGIC
 *      8 le64   fsid
 *     16 le64[] rids, the newest first, up to a zero
 */

import { SM_SIZE } from "../format/constants.ts";
import { blockCrcOk, sealBlock } from "../format/crc32c.ts";
import { viewOf } from "../format/raw.ts";
import type { Device } from "../fs/io/device.ts";
import { type DeviceQueue, readFrom } from "../fs/io/device_queue.ts";
import { DeviceError, FsError } from "../fs/io/errors.ts";
import { type Log, withoutRepeats } from "./log.ts";

/** Before the super block, behind those in which hosts ask for slots (quorum/claims.ts). */
const FIRST_BLKNO = 8, BLOCKS = 7;
const MAGIC = 0x444e4353; // "SCND"
const RIDS_AT = 16, MAX_RIDS = (SM_SIZE - RIDS_AT) / 8;
/** Another host that read a block before our write has written it after so long. */
const SETTLE_MS = 100;
const TRIES = 10;

function decode(block: Uint8Array, fsid: bigint): bigint[] {
  const v = viewOf(block), rids: bigint[] = [];
  if (v.getUint32(4, true) !== MAGIC || !blockCrcOk(block)) return rids;
  if (v.getBigUint64(8, true) !== fsid) return rids;
  for (let at = RIDS_AT; at < SM_SIZE && v.getBigUint64(at, true) !== 0n; at += 8) {
    rids.push(v.getBigUint64(at, true));
  }
  return rids;
}

function encode(block: Uint8Array, fsid: bigint, rids: readonly bigint[]): void {
  const v = viewOf(block.fill(0));
  v.setUint32(4, MAGIC, true);
  v.setBigUint64(8, fsid, true);
  rids.slice(0, MAX_RIDS).forEach((rid, i) => v.setBigUint64(RIDS_AT + 8 * i, rid, true));
  sealBlock(block);
}

function decodeAll(blocks: Uint8Array, fsid: bigint): Set<bigint> {
  const block = (nr: number) => blocks.subarray(nr * SM_SIZE, (nr + 1) * SM_SIZE);
  return new Set(Array.from({ length: BLOCKS }, (_, nr) => decode(block(nr), fsid)).flat());
}

/** Throws DeviceError. */
export function readEnded(device: Device, fsid: bigint): Set<bigint> {
  const blocks = device.allocBuffer(BLOCKS * SM_SIZE);
  device.read(blocks, FIRST_BLKNO * SM_SIZE);
  return decodeAll(blocks, fsid);
}

/** Lists mounts that can certainly never write again. Throws FsError. */
export async function recordEnded(
  device: Device,
  fsid: bigint,
  rids: readonly bigint[],
  sleep: (ms: number) => Promise<void>,
): Promise<void> {
  const block = device.allocBuffer(SM_SIZE);
  for (let tries = 0; tries < TRIES; tries++) {
    const listed = readEnded(device, fsid), missing = rids.filter((rid) => !listed.has(rid));
    if (missing.length === 0) return;
    for (const rid of missing) {
      // By its high bits: the low ones are the same for all mounts with `fence=scsi`.
      const off = (FIRST_BLKNO + Number(rid >> 32n) % BLOCKS) * SM_SIZE;
      device.read(block, off);
      encode(block, fsid, [rid, ...decode(block, fsid)]);
      device.write(block, off);
    }
    device.flush();
    await sleep(SETTLE_MS);
  }
  throw new DeviceError(device.name, "other hosts keep overwriting the list of ended mounts");
}

/** The list as it was read last, for a thread that must not wait for the device. */
export class EndedMounts {
  readonly #queue: DeviceQueue;
  readonly #fsid: bigint;
  readonly #log: Log;
  readonly #blocks: Uint8Array;
  #rids = new Set<bigint>();
  #reading: Promise<void> | null = null;

  constructor(queue: DeviceQueue, fsid: bigint, log: Log) {
    this.#queue = queue;
    this.#fsid = fsid;
    this.#log = withoutRepeats(log);
    this.#blocks = queue.dev.allocBuffer(BLOCKS * SM_SIZE);
  }

  has(rid: bigint): boolean {
    return this.#rids.has(rid);
  }

  /** A list that cannot be read adds nothing. */
  refresh(): Promise<void> {
    return this.#reading ??= this.#read().finally(() => this.#reading = null);
  }

  async #read(): Promise<void> {
    try {
      await readFrom(this.#queue, this.#blocks, FIRST_BLKNO * SM_SIZE);
      this.#rids = decodeAll(this.#blocks, this.#fsid);
    } catch (e) {
      if (!(e instanceof FsError)) throw e;
      this.#log(`the list of ended mounts cannot be read: ${e.message}`);
    }
  }
}
