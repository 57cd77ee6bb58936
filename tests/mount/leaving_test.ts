/** Unmounting a member of a cluster, on real mounts: what umount(8) waits for and what it does not. */

import assert from "node:assert/strict";
import { hostsTest, leaveClean } from "../helpers/hosts.ts";
import { processOf, run, signal, until } from "../helpers/volume.ts";

hostsTest(
  "a member's umount returns, and leaves the cluster when it can",
  { count: 2 },
  async (hosts) => {
    const [a, b] = hosts;
    assert.ok(a !== undefined && b !== undefined);
    await a.mount();
    await b.mount();
    await a.sh("echo kept > file");
    // The first may go: one of two is enough. The last plain client keeps the last member.
    await a.umount();
    await a.ended();
    await a.mount("ro"); // a client only
    await b.umount();
    assert.equal(b.servers().length, 1, "the client needs the server that is left");
    // Another thread writes the log.
    const line = "everything is committed; leaves the cluster in the background";
    await until(() => b.logged(line), "the log to say so");
    assert.equal(await a.sh("cat file"), "kept\n");

    // The same host may mount again at once; the process before it makes room.
    const [before = 0] = b.servers();
    await b.mount();
    assert.equal(await b.sh("cat file"), "kept\n");
    await until(() => !b.servers().includes(before), "the former mount to end");
    await a.umount();
    await b.umount();
    await Promise.all([a.ended(), b.ended()]);
    const checked = await a.scoutfs("fsck", "-n", a.meta, a.data);
    assert.equal(checked.code, 0, checked.out + checked.err);
  },
);

hostsTest(
  "umount -f throws away what is not committed and writes nothing more",
  { count: 1 },
  async (hosts) => {
    const [a] = hosts;
    assert.ok(a !== undefined);
    await a.mount();
    await a.sh("echo kept > kept && sync kept; for i in $(seq 50); do echo lost > lost$i; done");
    await a.umount("-f");
    await a.ended();
    assert.match(await a.log(), /unmounted by force: what was not committed is lost/);
    await a.mount();
    assert.equal(await a.sh("ls"), "kept\n");
    await a.umount();
  },
);

hostsTest("who keeps a mount alive in another namespace is named", { count: 1 }, async (hosts) => {
  const [a] = hosts;
  assert.ok(a !== undefined);
  await a.mount();
  const keeper = new Deno.Command("unshare", {
    args: ["-m", "--propagation", "private", "sleep", "600"],
    stdin: "null",
  }).spawn();
  try {
    const ours = Deno.readLinkSync("/proc/self/ns/mnt");
    await until(() => Deno.readLinkSync(`/proc/${keeper.pid}/ns/mnt`) !== ours, "a namespace");
    await a.umount();
    const named = `in the mount namespace of process ${keeper.pid} \\((sleep|unshare)\\)`;
    const [pid = 0] = a.servers();
    signal(processOf(pid), "SIGTERM");
    await until(() => a.logged("it goes on"), "the refusal");
    assert.match(await a.log(), new RegExp(`asked to unmount, but .*it goes on.*${named}`));
    const again = await a.tryMount();
    assert.equal(again.code, 1);
    assert.match(again.err, new RegExp(`in use: unmounted here.*${named}`));
    // What the message says to type.
    const left = await run("nsenter", ["-t", `${keeper.pid}`, "-m", "umount", a.mnt]);
    assert.equal(left.code, 0, left.err);
    await a.ended();
  } finally {
    signal(keeper, "SIGKILL");
    await keeper.status;
  }
});

hostsTest(
  "a volume whose other member was killed and fenced can be checked",
  { count: 2 },
  async (hosts) => {
    const [a, b] = hosts;
    assert.ok(a !== undefined && b !== undefined);
    const fence = `${a.dir}/fence`;
    await Deno.writeTextFile(fence, "#!/bin/sh\nexit 0 # the test has killed it\n", {
      mode: 0o755,
    });
    await a.mount(`quorum_slot_nr=0,fence_run=${fence}`);
    await b.mount();
    await b.sh("echo kept > file && sync file");
    await b.crash();
    await until(
      () => a.logged("reclaimed resources of fenced mount"),
      "the killed mount's reclaim",
    );
    assert.equal(await a.sh("cat file"), "kept\n");
    assert.equal(await a.control("quorum/is_leader"), "1");
    await a.umount();
    await a.ended();
    const checked = await a.scoutfs("fsck", "-n", a.meta, a.data);
    assert.equal(checked.code, 0, checked.out + checked.err);
  },
);

// On a small device the total of inodes follows the free space, which any commit changes.
const ROOMY = { count: 2, bytes: 2 ** 33 };
hostsTest(
  "df does not wait for a silent server, and umount waits for its commit",
  ROOMY,
  async (hosts) => {
    const [a, b] = hosts;
    await a.mount();
    await b.mount("rw");
    const df = () => b.sh("stat -f -c '%b %c %i %d' .");
    await b.sh("touch one two; sync .");
    const before = await df();
    await b.sh("echo kept > one; ls");
    const [pid] = a.servers(), server = processOf(pid);
    signal(server, "SIGSTOP");
    await until(() => /^State:.T/m.test(Deno.readTextFileSync(`/proc/${pid}/status`)), "its stop");
    assert.equal(await df(), before);
    let hasReturned = false;
    const unmounted = b.umount().then(() => hasReturned = true);
    try {
      await until(() => hasReturned || b.logged("so umount waits"), "the log to say so");
      assert.ok(!hasReturned);
    } finally {
      signal(server, "SIGCONT");
    }
    await unmounted;
    await b.ended();
    assert.equal(await a.sh("cat one"), "kept\n");
    await leaveClean(hosts);
  },
);

hostsTest("without a leader, umount waits only for changes, and -f ends that", {
  count: 3,
  members: 1,
}, async (hosts) => {
  const [leader, writer, idle] = hosts;
  await leader.mount("quorum_slot_nr=0");
  await idle.mount("rw");
  await writer.mount("commit=3600");
  await writer.sh("echo uncommitted >file");
  await leader.crash();
  const waiting = writer.umount();
  try {
    await until(() => writer.logged("so umount waits"), "the log to say so");
  } finally {
    const forced = await writer.scoutfs("umount", "-f", writer.mnt);
    assert.equal(forced.code, 0, forced.err);
  }
  await waiting;
  await writer.ended();
  // Without -c, umount(8) first asks for the attributes of the root, which needs a lock.
  await idle.umount("-c");
  await until(() => idle.logged("everything is committed"), "the log to say so");
  await idle.crash();
});

hostsTest("with sync and dirsync, names are durable at once", { count: 1 }, async ([a]) => {
  const changes = [
    ["dirsync", "mkdir d", "d\n"],
    ["sync", "mv d e", "e\n"],
    ["dirsync", "rmdir e", ""],
  ];
  let expected = "";
  for (const [option, change, names] of [...changes, ["rw", ":", ""]]) {
    await a.mount(`quorum_slot_nr=0,${option}`);
    assert.equal(await a.sh(`ls; ${change}`), expected);
    await a.crash();
    expected = names;
  }
});
