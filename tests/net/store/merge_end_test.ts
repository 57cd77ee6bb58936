/**
 * More log trees than one commit can remove, as mounts leave them that never merge: SCOUTFS_LOG_TREES
 * of them.
 */

import assert from "node:assert/strict";
import { SM_SIZE, SUPER_BLKNO } from "../../../format/constants.ts";
import { REMOVED_AT_ONCE } from "../../../net/store/merge_end.ts";
import { LocalCluster } from "../../helpers/local_cluster.ts";
import { committedItems, LocalFs } from "../../helpers/local_fs.ts";
import { isMerged } from "../../helpers/merged.ts";
import { ModelClient } from "../../helpers/model_client.ts";
import { checkOwnership } from "../../helpers/ownership.ts";

const TREES = Number(Deno.env.get("SCOUTFS_LOG_TREES") ?? 3 * REMOVED_AT_ONCE);

/** Each mount makes two files, and deletes one of the mount before it. */
async function leaveTrees({ meta, store, random }: LocalCluster): Promise<void> {
  let before: ModelClient | null = null;
  for (let n = 0; n < TREES; n++) {
    const client = new ModelClient(random.u64(), meta, store, random, store.fsid);
    await client.mount();
    await client.create();
    await client.create();
    if (before !== null) {
      client.files.push(before.files[0]!);
      client.remove(before.files[0]!);
    }
    await client.commit(true);
    await store.reclaim(client.rid);
    before = client;
  }
}

Deno.test("merging: many log trees go in several commits, and nothing deleted shows meanwhile", async () => {
  const cluster = await LocalCluster.make({ metaBytes: (256 << 20) + TREES * (128 << 10) });
  const { meta } = cluster;
  await leaveTrees(cluster);
  const keys = () => committedItems(cluster).map(({ key }) => `${key}`).join();
  const before = keys();
  // The count of inodes changes whenever log trees go.
  const seen = new Map<number, string>();
  meta.write = (buf, off) => {
    meta.writev([buf], off);
    const { inodeCount } = cluster.superBlock();
    if (off === SUPER_BLKNO * SM_SIZE && !seen.has(inodeCount)) seen.set(inodeCount, keys());
  };
  const m = await LocalFs.mount(cluster);
  for (let i = 0; i < 100 && !isMerged(meta); i++) await cluster.timers.advance(10_000);
  assert.ok(isMerged(meta));
  assert.ok(seen.size > TREES / REMOVED_AT_ONCE, `${seen.size} states`);
  for (const [inodes, found] of seen) {
    assert.ok(found === before, `other items at ${inodes} inodes`);
  }
  const { problems, superBlock } = checkOwnership(meta);
  assert.deepEqual(problems, []);
  assert.equal(superBlock.inodeCount, 2 + TREES);
  assert.deepEqual(m.log, []);
  await m.unmount();
});
