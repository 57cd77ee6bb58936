/**
 * Changes the super blocks of an unmounted volume (disk-format §17.2–17.4), for the commands
 * `change-format-version`, `change-quorum-config` and `prepare-empty-data-device`. Everything is
 * checked before the first write, and each super block is written at once.
 */

import {
  DATA_DEV_START_BLKNO,
  FMT_VERS_MAX,
  FMT_VERS_MIN,
  MAGIC_QUORUM,
  MAGIC_SUPER,
  QUORUM_BLKNO,
  QUORUM_EVENT_BEGIN,
  QUORUM_EVENT_END,
  QUORUM_MAX_SLOTS,
  SM_SIZE,
  SUPER_BLKNO,
} from "../../format/constants.ts";
import { sealBlock } from "../../format/crc32c.ts";
import { EBUSY, EINVAL, EPERM } from "../../format/errno.ts";
import type { KeyRecord } from "../../format/key_record.ts";
import { QuorumBlock, type QuorumBlockEvent } from "../../format/quorum.ts";
import { SuperBlock } from "../../format/super.ts";
import type { Device } from "../io/device.ts";
import type { Random } from "../io/env.ts";
import { FsError } from "../io/errors.ts";
import { BlockCache } from "../trees/block_cache.ts";
import { forEachLogTree } from "../trees/forest.ts";
import { isIntact, readKeyRecord, writeKeyCopy, writeKeyRecord } from "./key_record.ts";
import type { QuorumSlotSetting } from "./mkfs.ts";
import { readSuperBlock } from "./open.ts";
import { Refusal } from "./refusal.ts";
import { wipeSignatures } from "./wipe.ts";

/**
 * The header seq of a super block that an offline command writes. This is not `SuperBlock.seq`, the
 * server's counter.
 */
const TOOL_SEQ = 1n;
const BLOCK_CACHE_BYTES = 8 << 20;

function writeSuper(dev: Device, sb: SuperBlock): void {
  const block = dev.allocBuffer(SM_SIZE);
  block.set(sb.bytes);
  SuperBlock.at(block).hdr.seq = TOOL_SEQ;
  sealBlock(block);
  dev.write(block, SUPER_BLKNO * SM_SIZE);
  dev.flush();
}

/** Throws EBUSY, with the reasons, if a mount may be using the volume or has crashed on it. */
export function requireUnused(meta: Device, sb: SuperBlock, purpose: string): void {
  const reasons: string[] = [];
  if (sb.mountedClients.ref.blkno !== 0) {
    reasons.push("meta superblock mounted clients btree is not empty.");
  }
  const block = meta.allocBuffer(SM_SIZE);
  for (const nr of sb.qconf.presentSlots()) {
    meta.read(block, (QUORUM_BLKNO + nr) * SM_SIZE);
    const quorum = QuorumBlock.at(block);
    if (quorum.hdr.magic !== MAGIC_QUORUM || !quorum.mayRun) continue;
    reasons.push(
      `mount in quorum slot ${nr} could still be running.`,
      `  begin event: ${eventText(quorum.events(QUORUM_EVENT_BEGIN))}`,
      `  end event: ${eventText(quorum.events(QUORUM_EVENT_END))}`,
    );
  }
  if (reasons.length === 0) return;
  reasons.push(
    `The filesystem must be fully recovered and cleanly unmounted to ${purpose}.`,
  );
  throw new Refusal(EBUSY, reasons);
}

const eventText = ({ writeNr, ts }: QuorumBlockEvent): string =>
  `write_nr ${writeNr} timestamp ${ts.secBig}.${String(ts.nsec).padStart(9, "0")}`;

/**
 * Sets the format version in both super blocks. Returns false, without further checks or writes, if
 * both devices already have that version.
 */
export function changeFormatVersion(meta: Device, data: Device, version: number): boolean {
  const metaSuper = readSuperBlock(meta), dataSuper = readSuperBlock(data);
  if (metaSuper.hdr.fsid !== dataSuper.hdr.fsid) {
    throw new FsError(EINVAL, `${data.name}: belongs to another filesystem than ${meta.name}`);
  }
  if (metaSuper.fmtVers === version && dataSuper.fmtVers === version) return false;
  requireRoles(metaSuper, dataSuper);
  requireUnused(meta, metaSuper, "change the format version");
  if (version < FMT_VERS_MIN || version > FMT_VERS_MAX) {
    const range = `${FMT_VERS_MIN}-${FMT_VERS_MAX}`;
    throw new FsError(EINVAL, `format version ${version} is outside supported range of ${range}`);
  }
  if (metaSuper.fmtVers > version || dataSuper.fmtVers > version) {
    throw new FsError(
      EPERM,
      `Downgrade of Meta Format Version: ${metaSuper.fmtVers} and Data Format Version: ` +
        `${dataSuper.fmtVers} to Format Version: ${version} is not allowed`,
    );
  }
  // After a crash between the two writes, the devices disagree. The volume then cannot be mounted
  // until the command is repeated.
  for (const [dev, sb] of [[meta, metaSuper], [data, dataSuper]] as const) {
    if (sb.fmtVers === version) continue;
    sb.fmtVers = version;
    writeSuper(dev, sb);
  }
  return true;
}

function requireRoles(metaSuper: SuperBlock, dataSuper: SuperBlock): void {
  const wrong = (nr: number, kind: string): FsError =>
    new FsError(EINVAL, `device argument #${nr} is not a ${kind} device (swap arguments?)`);
  if (!metaSuper.isMetaDev) throw wrong(1, "meta");
  if (dataSuper.isMetaDev) throw wrong(2, "data");
}

function readMetaSuper(meta: Device): SuperBlock {
  const sb = readSuperBlock(meta);
  if (!sb.isMetaDev) throw new FsError(EINVAL, `${meta.name}: is not a meta device`);
  return sb;
}

/**
 * Replaces all quorum slots, and returns the new super block. The caller must have checked the
 * slots with `slotConflict`.
 */
export function changeQuorumConfig(
  meta: Device,
  slots: readonly QuorumSlotSetting[],
): SuperBlock {
  const sb = readMetaSuper(meta);
  requireUnused(meta, sb, "change the quorum configuration");
  for (let nr = 0; nr < QUORUM_MAX_SLOTS; nr++) sb.qconf.slots(nr).zero();
  for (const { nr, addr, port } of slots) sb.qconf.slots(nr).addr.setIpv4(addr, port);
  sb.qconf.version++;
  writeSuper(meta, sb);
  return sb;
}

/** The state of a volume whose data device is about to be replaced with an empty one. */
export interface EmptyData {
  readonly superBlock: SuperBlock;
  /** The number of data blocks that files use. Their contents would be lost. */
  readonly usedBlocks: number;
}

/** Counts the data blocks that files use. Throws EBUSY if the volume is in use. */
export function checkEmptyData(meta: Device, random: Random): EmptyData {
  const sb = readMetaSuper(meta);
  requireUnused(meta, sb, "prepare an empty data device");
  let free = sb.dataAlloc.totalLen;
  const cache = new BlockCache(meta, sb.hdr.fsid, { limitBytes: BLOCK_CACHE_BYTES, random });
  // Former mounts may have left free blocks in their log trees.
  forEachLogTree({ cache }, sb.logsRoot, (lt) => {
    free += lt.dataAvail.totalLen + lt.dataFreed.totalLen;
  });
  return { superBlock: sb, usedBlocks: sb.totalDataBlocks - DATA_DEV_START_BLKNO - free };
}

/**
 * Makes `data` the empty data device of the volume on `meta`. Wipes the signatures of what the
 * device held, and writes its copy of the cluster key and then its super block. If the volume's
 * key is lost, as after `metarestore` to a new device, both devices get `newKey`.
 */
export function writeEmptyData(
  meta: Device,
  data: Device,
  metaSuper: SuperBlock,
  newKey: KeyRecord,
): void {
  const sb = SuperBlock.alloc();
  const { hdr } = metaSuper, key = readKeyRecord(meta, () => data, hdr.fsid);
  wipeSignatures(data, metaSuper.totalDataBlocks * SM_SIZE);
  if (isIntact(key)) writeKeyCopy(data, "data", hdr.fsid, key);
  else if (key !== null) writeKeyRecord(meta, data, hdr.fsid, newKey);
  sb.hdr.magic = MAGIC_SUPER;
  sb.hdr.fsid = hdr.fsid;
  sb.hdr.blkno = SUPER_BLKNO;
  sb.fmtVers = metaSuper.fmtVers;
  sb.uuid.set(metaSuper.uuid);
  sb.seq = metaSuper.seq;
  sb.totalMetaBlocks = metaSuper.totalMetaBlocks;
  sb.totalDataBlocks = metaSuper.totalDataBlocks;
  writeSuper(data, sb);
}
