/** A quorum block that a leader and the slot's next mount write at the same moment. */

import assert from "node:assert/strict";
import { QUORUM_EVENT_BEGIN, QUORUM_EVENT_TERM, SM_SIZE } from "../../../format/constants.ts";
import { quorumBlkno } from "../../../format/quorum.ts";
import { SmallBlocks } from "../../../net/quorum/blocks.ts";
import { FSID, SimCluster } from "../../helpers/sim_cluster.ts";

Deno.test("a mount keeps its slot when its fenced predecessor's end is written late", () => {
  const { meta, world } = new SimCluster(1, { slots: 3 });
  const clock = world.process(1);
  const [dead, leader, next, rival] = [1, 2, 3, 4].map(() => new SmallBlocks(meta, FSID));
  dead.record(1, QUORUM_EVENT_BEGIN, 1, 11n, clock);
  assert.ok(leader.recordFenced(1, 11n, clock));
  next.record(1, QUORUM_EVENT_BEGIN, 1, 22n, clock);
  meta.write(leader.copy(), quorumBlkno(1) * SM_SIZE);
  next.record(1, QUORUM_EVENT_TERM, 2, 22n, clock);
  assert.equal(leader.readSlot(1).events[QUORUM_EVENT_BEGIN].rid, 22n);
  rival.record(1, QUORUM_EVENT_BEGIN, 2, 33n, clock);
  assert.throws(() => next.record(1, QUORUM_EVENT_TERM, 3, 22n, clock), /used by another mount/);
});
