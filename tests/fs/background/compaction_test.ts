/**
 * Sixteen search logs become four sorted files and these one.
 * After a crash at any point the volume has the same entries, and the next mount goes on to the end.
 */

import assert from "node:assert/strict";
import {
  SRCH_COMPACT_DELETE,
  SRCH_COMPACT_LOG,
  SRCH_COMPACT_SORTED,
  TYPE_SRCH_BLOCKS,
  TYPE_SRCH_BUSY,
} from "../../../format/constants.ts";
import { Key } from "../../../format/key.ts";
import { SrchCompact, SrchFile } from "../../../format/srch.ts";
import type { MemDevice } from "../../../fs/io/memory_device.ts";
import { BlockCache } from "../../../fs/trees/block_cache.ts";
import { forEachItem, type TreeItem } from "../../../fs/trees/btree.ts";
import { forCrashPoints } from "../../crash/points.ts";
import { collectSearch } from "../../helpers/check_namespace.ts";
import { LocalCluster } from "../../helpers/local_cluster.ts";
import { LocalFs } from "../../helpers/local_fs.ts";
import { ModelClient } from "../../helpers/model_client.ts";
import { checkOwnership } from "../../helpers/ownership.ts";
import { SeededRandom } from "../../helpers/sim_reactor.ts";
import { Timeline } from "../../helpers/timeline.ts";
import { sampleOr } from "../../helpers/long.ts";

const LOGS = 16;
/** Entries that each log adds, and those of the log before it that it takes back. */
const ADDED = 2000, REMOVED = 300;
const ENTRIES = LOGS * ADDED - (LOGS - 1) * REMOVED;

async function volumeWithLogs(): Promise<Timeline> {
  const { meta, data, store, random } = await LocalCluster.make();
  for (let log = 0; log < LOGS; log++) {
    const client = new ModelClient(random.u64(), meta, store, random, store.fsid);
    await client.mount();
    for (let n = Math.max(0, log * ADDED - REMOVED); n < (log + 1) * ADDED; n++) client.srch(n);
    await client.commit();
    await store.reclaim(client.rid);
  }
  return Timeline.from(meta, data);
}

/** What a search finds, and the items of srch_root, of a volume that has lost no block. */
function survey(meta: MemDevice): { entries: Set<string>; items: TreeItem[] } {
  const { problems, superBlock } = checkOwnership(meta);
  assert.deepEqual(problems, []);
  const cache = new BlockCache(meta, superBlock.hdr.fsid, { random: new SeededRandom(1) });
  const items: TreeItem[] = [];
  forEachItem({ cache }, superBlock.srchRoot, Key.ZEROS, (item) => {
    items.push({ ...item, val: item.val.slice() });
  });
  return { entries: collectSearch(cache, superBlock), items };
}

async function compactToEnd(meta: MemDevice, data: MemDevice, wanted: Set<string>): Promise<void> {
  const cluster = await LocalCluster.open(meta, data);
  const m = await LocalFs.mount(cluster);
  await cluster.timers.advance(19_000);
  await m.unmount();
  assert.deepEqual(m.log, []);
  const { entries, items } = survey(meta);
  assert.deepEqual(items.map(({ key }) => key.type), [TYPE_SRCH_BLOCKS]);
  assert.equal(SrchFile.at(items[0]!.val).entries, ENTRIES, "pairs are dropped");
  assert.equal(entries.symmetricDifference(wanted).size, 0);
}

Deno.test("compaction: logs become one sorted file, with crashes in its steps", async () => {
  const volume = await volumeWithLogs();
  const wanted = survey(volume.meta).entries;
  await compactToEnd(volume.meta, volume.data, wanted);
  const interrupted = new Set<number>();
  await forCrashPoints(volume, { few: sampleOr(12, 30) }, async ({ meta, data }) => {
    const { entries, items } = survey(meta);
    assert.equal(entries.symmetricDifference(wanted).size, 0);
    for (const { key, val } of items) {
      if (key.type === TYPE_SRCH_BUSY) interrupted.add(SrchCompact.at(val).flags);
    }
    await compactToEnd(meta, data, wanted);
  });
  const steps = [SRCH_COMPACT_LOG, SRCH_COMPACT_SORTED, SRCH_COMPACT_DELETE];
  assert.deepEqual(interrupted, new Set(steps));
});
