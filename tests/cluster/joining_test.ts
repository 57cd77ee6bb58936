/** Real mounts that join a cluster, and those that must not. */

import assert from "node:assert/strict";
import { hostsTest, leaderOf, leaveClean, TestHost } from "../helpers/hosts.ts";
import { freePort } from "../helpers/ports.ts";
import { run } from "../helpers/volume.ts";

async function refused(host: TestHost, options: string, why: RegExp): Promise<void> {
  const { code, err } = await host.tryMount(options);
  assert.equal(code, 1, err);
  const [reason, ...rest] = err.trimEnd().split("\n");
  assert.match(reason, why);
  assert.match(rest.join("\n"), /^scoutfs: mount failed: .*$/);
}

for (const atOnce of [true, false]) {
  const name = `mkfs -Q 2, and three hosts that mount ${atOnce ? "at once" : "one after another"}`;
  hostsTest(name, { count: 3, mkfs: ["-Q", "2"] }, async (hosts) => {
    const port = freePort();
    const mount = (host: TestHost) => host.mount(`server_addr=${host.addr}:${port}`);
    if (atOnce) await Promise.all(hosts.map(mount));
    else for (const host of hosts) await mount(host);
    const slots = () =>
      Promise.all(hosts.map((h) => h.sh("cat .scoutfs/mount_options/quorum_slot_nr")));
    const claimed = await slots();
    assert.deepEqual(claimed.toSorted(), ["0\n", "1\n", "2\n"]);
    // Any two make a quorum, and the third finds its slot again.
    const leader = await leaderOf(hosts);
    await leader.umount();
    await leader.ended();
    for (const host of hosts) if (host !== leader) await host.sh("echo x >> file; sync file");
    await mount(leader);
    assert.equal(await leader.sh("cat file"), "x\nx\n");
    assert.deepEqual(await slots(), claimed);
    assert.equal(hosts.filter((host) => host.leads).length, 1);
    await leaveClean(hosts);
  });
}

hostsTest("wrong slots and snapshots are refused in one line", { count: 2 }, async (hosts) => {
  const [a, b] = hosts;
  await a.mount();
  await a.sh("echo kept > file; sync file");
  await refused(b, "quorum_slot_nr=7", /slot 7, given as quorum_slot_nr, is not configured/);
  await refused(b, "quorum_slot_nr=0", /cannot bind to 127.0.0.1:\d+: Address already in use/);
  const copy = new TestHost(b.nr, b.dir, `${b.dir}/meta`, `${b.dir}/data`);
  assert.equal((await run("cp", ["../meta", "../data", "."], { cwd: b.dir })).code, 0);
  await refused(copy, "rw", /meta: the server at .* uses another copy of this volume/);
  await refused(copy, "quorum_slot_nr=1", /meta: .* uses another copy of this volume/);
  assert.match(await a.log(), /devices are a copy of this volume[^]*refused a member in slot 1/);
  // What docs/filesystem/cluster.md says to do.
  assert.equal((await copy.scoutfs("fsck", "-y", "--force", copy.meta, copy.data)).code, 1);
  const slot = `1,${copy.addr},${freePort()}`;
  const changed = await copy.scoutfs("change-quorum-config", "-F", "-Q", slot, copy.meta);
  assert.equal(changed.code, 0, changed.err);
  await copy.mount();
  assert.equal(await copy.sh("cat file; rm file"), "kept\n");
  await leaveClean([copy]);
  await b.mount();
  assert.equal(await b.sh("cat file"), "kept\n");
  await leaveClean(hosts);
  assert.doesNotMatch(await a.log(), /fencing/);
});
