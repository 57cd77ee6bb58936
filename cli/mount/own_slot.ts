/** Apart from guard.ts, which with all that it imports would delay the start of every worker. */

import type { MountOptions } from "../../fs/engine/options.ts";
import type { OwnSlot } from "../../net/quorum/blocks.ts";

/** The slot that `server_addr` stands for. */
export const ownSlot = ({ quorumSlotNr, serverAddr }: MountOptions): OwnSlot | null =>
  serverAddr === null ? null : { slot: quorumSlotNr, addr: serverAddr };
