/**
 * Finding the leader (cluster §7) by reading the device: a hint, taken anew for every attempt,
 * which may name a leader that is still starting or already dead.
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
}

/**
 * The recorded leader of the greatest term, or null. Reads the super block too: a volume of another
 * format version than `fmtVers`, or any unreadable block, fails the lookup (FsError).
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
      best = { slot, addr: slots[slot]!, term, rid };
    }
  }
  return best;
}

/** `findLeader` for a thread that serves others: it never waits for the device. */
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
