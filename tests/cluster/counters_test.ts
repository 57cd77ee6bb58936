/** Counters that the reference's scripts wait for, after a member has died with an orphan open. */

import assert from "node:assert/strict";
import { readFileSync } from "node:fs";
import { hostsTest, leaveClean } from "../helpers/hosts.ts";
import { until } from "../helpers/volume.ts";

hostsTest("reclaims, scans and deletions are counted", { count: 2 }, async ([a, b]) => {
  const counter = (name: string) => Number(readFileSync(`${a.mnt}/.scoutfs/counters/${name}`));
  // With one state directory the death of one is proven to the other.
  b.variables = { SCOUTFS_STATE_DIR: a.env.SCOUTFS_STATE_DIR };
  await a.mount("quorum_slot_nr=0,orphan_scan_delay_ms=100");
  await b.mount();
  using orphan = await Deno.create(`${b.mnt}/file`);
  await Deno.remove(`${b.mnt}/file`);
  await orphan.sync();
  const names = ["reclaimed_open_logs", "orphan_scan_attempts", "inode_deleted"];
  assert.deepEqual(names.map(counter), [0, 0, 0]);
  assert.ok(counter("log_merge_no_finalized") > 0);
  await b.crash();
  await until(() => counter("inode_deleted") > 0, "the orphan to be deleted");
  const [reclaims, attempts, deletions] = names.map(counter);
  assert.deepEqual([reclaims, deletions], [1, 1]);
  // Scans read what is committed, so each tries again until the deletion is.
  assert.ok(attempts >= 1);
  await leaveClean([a]);
});
