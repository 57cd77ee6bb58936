/** Access times on real mounts: they reach other nodes and the device, and move nothing else. */

import assert from "node:assert/strict";
import { openMountedVolume } from "../../fs/live/mounted_volume.ts";
import type { InodeInfo } from "../../fs/live/volume.ts";
import { hostsTest, leaveClean, type TestHost } from "../helpers/hosts.ts";

async function describe({ mnt }: TestHost, name: string): Promise<InodeInfo> {
  await using volume = await openMountedVolume(mnt);
  return (await volume.describe([await volume.inodeOf(`${mnt}/${name}`)]))[0] as InodeInfo;
}

hostsTest("access times last", { count: 2, members: 1 }, async ([a, b]) => {
  await a.mount();
  await b.mount("relatime");
  await a.sh("echo text | tee read reset last other; touch -d @1000 read reset last; sync .");
  const before = await describe(a, "read");
  await b.sh("cat read reset");
  // Takes the lock, and with it the reader's cached inodes.
  await a.sh("touch -a -d @1000 reset");
  const { atime } = await describe(b, "read");
  assert.ok(atime.sec > 1000);
  await b.sh("stat read; sync .");
  assert.deepEqual(await describe(a, "read"), { ...before, atime });
  for (const host of [a, b]) {
    assert.equal(await host.sh("stat -c %X read reset"), `${atime.sec}\n1000\n`);
  }

  const last = await b.sh("cat last > /dev/null; stat -c %x last");
  const fresh = await b.sh("echo > new; touch -d @1000 new; cat new > /dev/null; stat -c %x new");
  await leaveClean([b, a]);
  await a.mount();
  assert.equal(await a.sh("stat -c %x last"), last);
  assert.equal(await a.sh("stat -c %x new"), fresh);
  assert.ok((await describe(a, "last")).atime.sec > 1000);
  await leaveClean([a]);
});
