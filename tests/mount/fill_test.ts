/**
 * Devices filled by ordinary programs until these say "No space left on device", and emptied again:
 * everything that was free before is free after it, as df tells.
 *
 * Twice the data device by default; SCOUTFS_FILL_ROUNDS=10 fills both devices, so many times.
 */

import assert from "node:assert/strict";
import { mountTest, type TestVolume } from "../helpers/volume.ts";

const HELPERS = new URL("../cluster", import.meta.url).pathname;
const LONG = Deno.env.get("SCOUTFS_FILL_ROUNDS");
const ROUNDS = Number(LONG ?? 2);
/** Log merging gives metadata space back some time after the last change, in seconds. */
const MERGED_WITHIN = 120;
/** Metadata that an empty volume may keep more than a new one, in blocks: a log tree, and lists. */
const KEPT_BLOCKS = 24;

interface Free {
  readonly type: string;
  readonly free: number;
}

async function free(v: TestVolume): Promise<{ meta: number; data: number }> {
  const r = await v.scoutfs("df", "--json", "-p", v.mnt);
  assert.equal(r.code, 0, r.err);
  const [meta, data] = JSON.parse(r.out) as Free[];
  return { meta: meta!.free, data: data!.free };
}

/** What `script` says when it fails for want of space. */
async function fill(v: TestVolume, script: string): Promise<void> {
  const { code, err } = await v.trySh(script);
  assert.ok(code !== 0 && /No space left on device/.test(err), `${script}: ${code} ${err}`);
}

mountTest("filled by ordinary programs and emptied, a volume has all its space", {
  dataBytes: 96 << 20,
}, async (v) => {
  await v.mount();
  const before = await free(v);
  for (let round = 0; round < ROUNDS; round++) {
    await v.sh("mkdir d && cp -r /etc d/etc 2>/dev/null || true");
    await fill(v, "cat /dev/zero > d/large");
    // "Available" is what can be had, so none is left.
    assert.equal(Number((await v.sh("sync . && df --output=avail .")).split("\n")[1]), 0);
    await fill(v, "echo more | cat > d/more");
    if (LONG !== undefined) {
      // Only this status makes xargs give up.
      await fill(v, `seq -f d/%0200g 999999 | xargs -n 200 sh -c 'touch "$@" || exit 255' sh`);
    }
    await v.sh("rm -r d");
    assert.equal((await free(v)).data, before.data, `data blocks after round ${round}`);
    if (LONG === undefined) continue;
    const wanted = before.meta - KEPT_BLOCKS;
    let { meta } = await free(v);
    for (let s = 0; meta < wanted && s < MERGED_WITHIN; s++) {
      await new Promise((resolve) => setTimeout(resolve, 1000));
      ({ meta } = await free(v));
    }
    const result = `round ${round}: ${meta} of ${before.meta} metadata blocks are free`;
    assert.ok(meta >= wanted, result);
    console.log(result);
  }
  await v.umountAndWait();
  const checked = await v.scoutfs("fsck", "-n", v.meta, v.data);
  assert.equal(checked.code, 0, checked.out);
});

mountTest("an asynchronous write that only partly fits fails with ENOSPC", {
  dataBytes: 96 << 20,
}, async (v) => {
  await v.mount();
  await fill(v, "cat /dev/zero >large");
  await v.sh("truncate -s -512K large; sync large");
  await fill(
    v,
    `PYTHONPATH='${HELPERS}' python3 -B -c '
import mmap, os
from recall_calls import Aio
fd, aio = os.open("f", os.O_RDWR | os.O_CREAT | os.O_DIRECT), Aio(1)
aio.submit(fd, mmap.mmap(-1, 1 << 20), 0, write=True)
aio.finish(1)'`,
  );
  await v.umountAndWait();
});
