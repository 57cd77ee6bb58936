/** The reference's quick start on three hosts, and the option `commit` on a real mount. */

import assert from "node:assert/strict";
import { hostsTest, leaveClean } from "../helpers/hosts.ts";
import { until } from "../helpers/volume.ts";

hostsTest("after sync a walk on any host lists the change", { count: 3 }, async (hosts) => {
  // No commit comes by itself.
  await Promise.all(hosts.map((host) => host.mount(`quorum_slot_nr=${host.nr},commit=3600`)));
  for (const [i, name] of ["one", "two", "one"].entries()) {
    const ino = await hosts[i].sh(`touch ${name}; sync -f .; stat -c %i ${name}`);
    for (const host of [hosts[(i + 1) % 3], hosts[i]]) {
      const { out } = await host.scoutfs("walk-inodes", "meta_seq", "0", "-1", host.mnt);
      assert.equal(out.trim().split(/\s+/).at(-1), ino.trim(), `${name} on host ${host.nr}`);
    }
  }

  const [host] = hosts, config = ["-c", `${host.dir}/archive.toml`];
  const places = ["--directory", `${host.dir}/copies`, "--spool", `${host.dir}/spool`];
  await host.scoutfs("archive", "init", "--mount", host.mnt, ...places, ...config);
  await hosts[1].sh("echo uncommitted >>two");
  const pass = await host.scoutfs("archive", "run", "--once", ...config);
  assert.equal(pass.code, 0, pass.err);
  assert.doesNotMatch(pass.out + pass.err, /does not commit/);

  const counter = `${host.mnt}/.scoutfs/counters/trans_commit_written`;
  // Beyond the time after which an empty transaction would end.
  await host.sh("touch three; sleep 11");
  const before = Deno.readTextFileSync(counter);
  host.variables = { SCOUTFS_AS_HELPER: "1" };
  const remounted = await host.scoutfs("mount", "-o", "remount,commit=1", host.data, host.mnt);
  assert.equal(remounted.code, 0, remounted.err);
  await until(() => Deno.readTextFileSync(counter) !== before, "a commit");
  await leaveClean(hosts);
});
