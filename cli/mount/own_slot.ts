/** Apart from guard.ts, which with all that it imports would delay the start of every worker. */

import type { SuperBlock } from "../../format/super.ts";
import type { MountOptions } from "../../fs/engine/options.ts";
import { type OwnSlot, slotsOf } from "../../net/quorum/blocks.ts";

/** The slot that `server_addr` stands for. */
export const ownSlot = ({ quorumSlotNr, serverAddr }: MountOptions): OwnSlot | null =>
  serverAddr === null ? null : { slot: quorumSlotNr, addr: serverAddr };

/**
 * From which a member connects; null for a client. A leader fences the address that a connection comes
 * from, and the tables of fence commands have that of the slot.
 */
export const memberAddress = ({ qconf }: SuperBlock, options: MountOptions): number | null =>
  slotsOf(qconf, ownSlot(options))[options.quorumSlotNr]?.addr ?? null;
