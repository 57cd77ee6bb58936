/**
 * Finds out whether a cluster is run by members that cannot know the volume's own key: those of the
 * kernel module, and of version 0.4 or earlier. Only later members promise disk heartbeats (cluster
 * §32.12). A mount with that key must stay away from such a cluster, because a hello makes the
 * module's server stop (cluster H1), and members that cannot hear each other elect two leaders.
 */

import { QUORUM_EVENT_BEGIN, QUORUM_EVENT_ELECT } from "../../format/constants.ts";
import type { Device } from "../../fs/io/device.ts";
import type { Ipv4Addr } from "../../fs/io/env.ts";
import { readEnded } from "../ended_mounts.ts";
import { mayLead, mayRun, presentSlots, slotsOf, SmallBlocks } from "./blocks.ts";

/**
 * Returns the address of the leader if it is such a member. Without a leader, returns that of any
 * such member that may be running. Skips the slots that `isOwn` selects. Throws FsError.
 */
export function keylessMember(
  meta: Device,
  fsid: bigint,
  isOwn: (slot: number, addr: Ipv4Addr) => boolean = () => false,
): Ipv4Addr | null {
  const blocks = new SmallBlocks(meta, fsid), slots = slotsOf(blocks.readSuper().qconf);
  const running = blocks
    .readIntactSlots(presentSlots(slots).filter((slot) => !isOwn(slot, slots[slot]!)))
    .filter(mayRun);
  if (running.every((record) => record.hasDiskHeartbeat)) return null;
  const ended = readEnded(meta, fsid);
  const members = running.filter(({ events }) => !ended.has(events[QUORUM_EVENT_BEGIN].rid));
  const [leader] = members.filter(mayLead)
    .sort((a, b) => b.events[QUORUM_EVENT_ELECT].term - a.events[QUORUM_EVENT_ELECT].term);
  const found = (leader === undefined ? members : [leader]).find((r) => !r.hasDiskHeartbeat);
  return found === undefined ? null : slots[found.slot];
}
