/** Orders of requests that a real mount seldom sees, given to the `KernelCache` directly. */

import assert from "node:assert/strict";
import { Inode } from "../../../format/items.ts";
import { O_RDWR, S_IFREG } from "../../../format/linux.ts";
import { LOCK_READ } from "../../../format/wire.ts";
import { newestKernel } from "../../../fs/fuse/init.ts";
import { KernelCache, type KernelCacheParts } from "../../../fs/fuse/kernel_cache.ts";

const INO = 7;

Deno.test("two opens for writing that end together both wait until the older pages are dropped", async () => {
  let drops = 0;
  const notifier = { dropPages: () => Promise.resolve(void drops++) }, writeOuts = { filled() {} };
  const cache = new KernelCache(
    { notifier, kernel: newestKernel(), writeOuts } as unknown as KernelCacheParts,
  );
  const inode = Inode.at(new Uint8Array(Inode.SIZE));
  inode.mode = S_IFREG;
  cache.filledByRead(INO, { from: 0, to: 4096 }, LOCK_READ);
  cache.opened(INO, inode, O_RDWR);
  cache.opened(INO, inode, O_RDWR);
  const waits = [cache.beforeOpen(INO, O_RDWR), cache.beforeOpen(INO, O_RDWR)];
  assert.ok(!waits.includes(null));
  await Promise.all(waits);
  assert.equal(drops, 1);
});

Deno.test("after a drop, a flush asks the kernel only if a page was filled again", async () => {
  let drops = 0;
  const notifier = { dropPages: () => Promise.resolve(void drops++) }, writeOuts = { filled() {} };
  const cache = new KernelCache(
    { notifier, kernel: newestKernel(), writeOuts } as unknown as KernelCacheParts,
  );
  cache.filledByRead(INO, { from: 0, to: 4096 }, LOCK_READ);
  const answer = cache.fillWaits(INO, 4096, 4096);
  await cache.drop(INO);
  assert.equal(cache.flush(INO), null);
  answer();
  drops = 0;
  await cache.flush(INO);
  assert.equal(drops, 1);
});
