/**
 * Finds the current leader by reading the quorum blocks (cluster §7). A client does this before
 * each attempt to connect. The result is only a hint: the leader may still be starting, or be dead.
 */

import { QUORUM_BLKNO, QUORUM_EVENT_ELECT, SUPER_BLKNO } from "../../format/constants.ts";
import { EINVAL } from "../../format/errno.ts";
import type { Ipv4Addr } from "../../fs/io/env.ts";
import { FsError } from "../../fs/io/errors.ts";
import { mayLead, type OwnSlot, presentSlots, slotsOf, SmallBlocks } from "./blocks.ts";
import { allEnded, type DeviceQueue } from "../../fs/io/device_queue.ts";
import { BlockCopies } from "./queued_blocks.ts";

export interface Leader {
  readonly slot: number;
  readonly addr: Ipv4Addr;
  readonly term: number;
  readonly rid: bigint;
  /** Whether the mount that now listens at `addr` promises disk heartbeats (cluster §32.12). */
  readonly hasDiskHeartbeat: boolean;
}

/**
 * Returns the recorded leader with the greatest term, or null. Throws FsError if a block cannot be
 * read, or if the super block's format version is not `fmtVers`.
 */
export function findLeader(
  blocks: SmallBlocks,
  fmtVers: number,
  own: OwnSlot | null = null,
): Leader | null {
  const sb = blocks.readSuper();
  if (sb.fmtVers !== fmtVers) {
    throw new FsError(EINVAL, `format version changed from ${fmtVers} to ${sb.fmtVers}`);
  }
  const slots = slotsOf(sb.qconf, own);
  let best: Leader | null = null;
  for (const slot of presentSlots(slots)) {
    const record = blocks.readSlot(slot);
    const { term, rid } = record.events[QUORUM_EVENT_ELECT];
    if (mayLead(record) && (best === null || term > best.term)) {
      best = { slot, addr: slots[slot]!, term, rid, hasDiskHeartbeat: record.hasDiskHeartbeat };
    }
  }
  return best;
}

/** An asynchronous `findLeader`, for a thread that must not block on the device. */
export class LeaderFinder {
  readonly #copies: BlockCopies;
  readonly #blocks: SmallBlocks;
  #search: Promise<Leader | null> | null = null;

  constructor(queue: DeviceQueue, fsid: bigint) {
    this.#copies = new BlockCopies(queue);
    this.#blocks = new SmallBlocks(this.#copies, fsid);
  }

  find(fmtVers: number, own: OwnSlot | null = null): Promise<Leader | null> {
    return this.#search ??= this.#find(fmtVers, own).finally(() => this.#search = null);
  }

  async #find(fmtVers: number, own: OwnSlot | null): Promise<Leader | null> {
    await this.#copies.fetch(SUPER_BLKNO);
    const slots = presentSlots(slotsOf(this.#blocks.readSuper().qconf, own));
    await allEnded(slots.map((slot) => this.#copies.fetch(QUORUM_BLKNO + slot)));
    return findLeader(this.#blocks, fmtVers, own);
  }
}
