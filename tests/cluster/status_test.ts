/** `scoutfs status` on real mounts: while one waits, when all is well, and when a host has died. */

import assert from "node:assert/strict";
import { victimAt } from "../../cli/fenced/rehearse.ts";
import type { Status } from "../../cli/status/verdict.ts";
import { hostsTest, leaderOf, leaveClean, type TestHost } from "../helpers/hosts.ts";
import { until } from "../helpers/volume.ts";

/** Asks until the last line is this one; gives all that was printed. */
async function says(host: TestHost, code: number, last: RegExp): Promise<string> {
  for (let tries = 1;; tries++) {
    const ran = await host.scoutfs("status", host.mnt);
    if (ran.code === code && last.test(ran.out.trimEnd().split("\n").at(-1)!)) return ran.out;
    assert.ok(tries < 200, `status ${ran.code}: ${ran.out}${ran.err}`);
  }
}

const json = async (host: TestHost): Promise<Status> =>
  JSON.parse((await host.scoutfs("status", "--json")).out);

/** `scoutfs fenced --test`. The mounts' own fence command reports success and does nothing. */
async function rehearse(hosts: readonly TestHost[], dir: string): Promise<void> {
  const victim = await leaderOf(hosts), [tester, other] = hosts.filter((host) => host !== victim);
  const refused = async (why: RegExp, ...args: string[]) => {
    const { code, err } = await tester.scoutfs("fenced", "--test", ...args);
    assert.match(err, why);
    assert.equal(code, 1);
  };
  const configure = (name: string, script: string) => {
    Deno.writeTextFileSync(`${dir}/${name}`, `#!/bin/sh\n${script}\n`, { mode: 0o755 });
    Deno.writeTextFileSync(`${dir}/${name}.conf`, `SCOUTFS_FENCED_RUN=${dir}/${name}`);
    return `${dir}/${name}.conf`;
  };
  await says(tester, 0, /^ok/);
  await Promise.all([
    refused(/^127.0.0.99: has not mounted this volume/, "127.0.0.99"),
    refused(/failed with status 3/, victim.addr, "-c", configure("failing", "exit 3")),
    refused(/reported as fenced, but after 1 s .* has not missed it/, victim.addr, "--wait", "1"),
  ]);
  const isOff = (...args: string[]) => tester.scoutfs("fenced", "--is-off", victim.addr, ...args);
  assert.match((await isOff()).err, /run it on a terminal, or add --yes/);
  assert.match(
    (await isOff("--yes")).err,
    /is not taken as off, since/,
  );
  const kill = `[ $SCOUTFS_FENCED_REQ_IP = ${victim.addr} ] && kill -9 ${victim.servers()[0]}`;
  const ran = await tester.scoutfs("fenced", "--test", victim.addr, "-c", configure("kill", kill));
  assert.match(ran.out, /the cluster has recovered without it\nok: fencing works/, ran.err);
  await victim.crash();
  const left = await json(tester);
  assert.throws(() => victimAt(other.addr, left), /1 would be left, and an election takes 2/);
  assert.throws(() => victimAt(tester.addr, left), /is this host/);
}

hostsTest(
  "status tells on every host how the cluster is, and fencing can be tested",
  { count: 4, members: 3 },
  async (hosts) => {
    const [a, b, c, client] = hosts, dir = `${a.dir}/..`;
    const none = await a.scoutfs("status");
    assert.deepEqual([none.code, none.out], [3, ""]);
    assert.match(none.err, /^no ScoutFS volume is mounted on this host\n/);

    Deno.writeTextFileSync(`${dir}/key`, "k".repeat(32), { mode: 0o600 });
    const fence = `#!/bin/sh\nuntil [ -e ${dir}/off ]; do sleep .1; done\n`;
    Deno.writeTextFileSync(`${dir}/fence`, fence, { mode: 0o755 });
    const options = `cluster_key=${dir}/key,fence_run=${dir}/fence`;
    const mount = (host: TestHost) => host.mount(`quorum_slot_nr=${host.nr},${options}`);
    const waiting = [mount(a), client.mount(options)];
    for (const host of [a, client]) {
      await says(host, 2, /^critical: there is no leader: 1 of 3 .* takes 2; this mount waits/);
    }
    await Promise.all([...waiting, mount(b)]);
    await says(client, 1, /^warning: the member at 127.0.0.3:\d+ is not mounted$/);
    await mount(c);
    const leader = await leaderOf(hosts), rid = (await leader.control("rid")).trim();
    for (const host of [c, client]) {
      const out = await says(host, 0, /^ok: all is well$/);
      assert.match(
        out,
        new RegExp(`^  leader +${leader.nr} +${leader.addr}:\\d+ +${rid} +mounted`, "m"),
      );
    }
    // The routes would choose 127.0.0.1, and the leader would have that address fenced.
    for (const { addr } of [b, c]) assert.ok(leader.logged(`connected from ${addr}:`), addr);
    const well = await json(leader);
    assert.deepEqual(
      [well.health, well.leader?.rid, well.members.length, well.clients.length, well.fencing],
      ["ok", rid, 3, 1, []],
    );

    await leader.crash();
    await says(leader, 2, /the process of this mount has ended/);
    await until(() => hosts.some((host) => host.logged(`fencing ${rid}`)), "the request");
    await says(client, 2, /^critical: the server of .* is starting.* is being fenced/);
    assert.deepEqual((await json(client)).fencing, [{
      rid,
      address: leader.addr,
      state: "fencing",
    }]);
    Deno.writeTextFileSync(`${dir}/off`, "");
    await says(client, 1, /^warning: the member at \S+ is not mounted$/);
    await mount(leader);
    // It connects from the first member's address, and a host with two mounts is not fenced on trial.
    await client.umount();
    await rehearse([a, b, c], dir);
    await leaveClean(hosts.toReversed());
  },
);
