/** A metadata block is lost under real mounts: from the first EIO to the restore of what fsck dropped. */

import assert from "node:assert/strict";
import type { Status } from "../../cli/status/verdict.ts";
import { wipeLeaves } from "../helpers/damage/wipe_leaf.ts";
import { HostAgent } from "../helpers/host_agents.ts";
import { hostsTest, leaveClean, type TestHost } from "../helpers/hosts.ts";
import { freePort } from "../helpers/ports.ts";

const FILES = 400;

const statusOf = async (host: TestHost): Promise<Status> =>
  JSON.parse((await host.scoutfs("status", "--json")).out);

hostsTest("damage shows on every node until it is repaired, and loses no archived file", {
  count: 2,
  members: 1,
}, async (hosts) => {
  const [leader, client] = hosts, agent = new HostAgent(leader, 'settle = "0s"');
  const metrics = `127.0.0.1:${freePort()}`;
  const scrape = async () => (await fetch(`http://${metrics}/metrics`)).text();
  await leader.mount("quorum_slot_nr=0,noatime,trim_metadata");
  await leader.sh(`mkdir d; for i in $(seq ${FILES}); do echo $i >d/f$i; done`);
  await agent.must("init");
  await agent.must("run", "--once");
  const ino = Number(await leader.sh("stat -c %i d/f200; fstrim ."));
  await leaveClean([leader]);

  wipeLeaves(leader.meta, ino);
  await leader.mount(`quorum_slot_nr=0,noatime,metrics=${metrics}`);
  await client.mount("noatime");
  assert.match(await client.sh("cat d/f200 2>&1; true"), /Input\/output error/);
  for (const host of hosts) {
    const { code, out } = await host.scoutfs("status");
    assert.match(out, /^ {2}damage: .* metadata block \d+: crc/m);
    assert.match(out, /^ {2}affects: +\/d\/f200$/m);
    assert.match(out, /^critical: metadata is damaged.*: run `scoutfs fsck --online`/m);
    assert.equal(code, 2);
  }
  assert.match(await scrape(), /^scoutfs_damage{kind="metadata",.*} 1$/m);
  assert.match(
    await client.sh("stat -c %a .scoutfs/damage; /bin/echo 1 2>&1 >.scoutfs/damage; true"),
    /^600\n.*Invalid argument/,
  );

  // What no program has met, the timer's check finds. Only the leader's host does it.
  const { serial } = JSON.parse(await client.sh("cat .scoutfs/damage"));
  await client.sh(`echo '${JSON.stringify({ serial, findings: [], files: [] })}' >.scoutfs/damage`);
  const checks = await Promise.all(hosts.map((host) => host.scoutfs("fsck", "--online")));
  assert.deepEqual(checks.map(({ code }) => code), [4, 0], JSON.stringify(checks));
  assert.match(JSON.stringify((await statusOf(client)).damage), /\[block-.*"files":\["\/d\/f\d+",/);
  for (const host of [client, leader]) await host.umount().then(() => host.ended());

  assert.equal((await leader.scoutfs("fsck", "-y", leader.meta, leader.data)).code, 1);
  await leader.mount(`quorum_slot_nr=0,metrics=${metrics}`);
  assert.deepEqual((await statusOf(leader)).damage, { findings: [], files: [] });
  assert.match(
    await scrape(),
    /^scoutfs_damage{kind="metadata",.*} 0$[^]*^scoutfs_damage_unknown{.*} 0$/m,
  );
  // A file at an edge of the lost block can keep its name without its contents, and is then in the way.
  const { err } = await agent.try("restore", "--dropped", "--dry-run");
  for (const [, path] of err.matchAll(/^error: (\S+): exists/gm)) await leader.sh(`mv ${path} .`);
  const gone = FILES - Number(await leader.sh("ls d | wc -l")),
    verified = await agent.try("verify");
  assert.match(
    verified.err,
    new RegExp(`fsck has dropped ${gone} archived files: run .* --dropped`),
  );
  assert.match((await agent.try("reclaim")).err, /so nothing is removed/);
  assert.match(await agent.must("restore", "--dropped"), new RegExp(`restored ${gone} paths`));
  await agent.must("stage", "-r", "--wait", `${leader.mnt}/d`);
  assert.equal(await leader.sh("cat d/f200; ls d | wc -l"), `200\n${FILES}\n`);
  await agent.must("reclaim");
  await leaveClean([leader]);
});
