/** Programs keep files open and mapped on one real mount, while the archive works on another. */

import assert from "node:assert/strict";
import { HostAgent } from "../helpers/host_agents.ts";
import { hostsTest, leaveClean } from "../helpers/hosts.ts";
import { until } from "../helpers/volume.ts";

/** Until its input ends, it has `log` open, `mapped` only mapped, and `read` open for reading. */
const HOLD = `
import ctypes, os, sys
log, read = open("d/log", "w"), open("d/read")
log.write("begun"); log.flush()
fd = os.open("d/mapped", os.O_RDWR); os.posix_fallocate(fd, 0, 1 << 20); os.fsync(fd)
ctypes.CDLL(None).mmap(None, ctypes.c_size_t(1 << 20), 3, 1, fd, ctypes.c_long(0)); os.close(fd)
print(flush=True); sys.stdin.read()`;

/** Only an administrator can map a file under retention, which then refuses the write-out. */
const STORE = `
import mmap, os
with mmap.mmap(os.open("result", os.O_RDWR), 0) as pages: pages[:] = b"x" * len(pages)`;

hostsTest("another node's writers keep their files online, and a lost store shows everywhere", {
  count: 2,
  members: 1,
}, async (hosts) => {
  const [leader, client] = hosts, agent = new HostAgent(leader, 'settle = "0s"');
  await leader.mount("quorum_slot_nr=0");
  await client.mount("noatime");
  await agent.must("init");
  await client.sh("mkdir d; echo a >d/mapped; echo b >d/read; chown 1234 d/mapped");
  const dir = `${leader.mnt}/d`;
  const offline = async () =>
    (await agent.must("status", "-r", dir)).match(/\w+(?=: offline)/g)?.sort();
  const options = { cwd: client.mnt, stdin: "piped", stdout: "piped" } as const;
  const program = new Deno.Command("python3", { ...options, args: ["-c", HOLD] }).spawn();
  try {
    for await (const _ of program.stdout) break;
    const { err } = await agent.try("release", "-r", "--wait", dir);
    assert.match(err, /d\/log stays online: it is open for writing \(see --force\)/);
    assert.deepEqual(await offline(), ["read"]);
    const { out } = await agent.try("status", "--space");
    assert.match(out, /open for writing: 1234 1.00 MiB, root 4.00 KiB/);
    assert.equal((await agent.try("release", `${dir}/log`)).code, 1);
    await agent.must("release", "--force", `${dir}/log`);
  } finally {
    await program.stdin.close();
    await program.status;
  }
  await agent.must("release", `${dir}/mapped`);
  assert.deepEqual(await offline(), ["log", "mapped", "read"]);

  await client.sh("echo kept >result");
  assert.equal((await client.scoutfs("set-attr-x", "-t", "1", `${client.mnt}/result`)).code, 0);
  await client.sh(`python3 -c '${STORE}'`);
  assert.equal(await leader.sh("cat result"), "kept\n");
  assert.match(await client.sh("cat .scoutfs/lost_writes"), /"ino":/);
  const { code, out } = await leader.scoutfs("status");
  assert.match(out, /lost writes: .*: \/result\nwarning: data that programs wrote is lost/);
  assert.equal(code, 1);
  assert.match((await agent.try("status")).out, /^lost writes .*\/result$[^]*wrote is lost/m);
  assert.match(await client.log(), /a write to \/result \(inode \d+\) failed .* is lost: EPERM/);
  await leader.sh("echo clear >.scoutfs/lost_writes");
  assert.match((await client.scoutfs("status")).out, /\nwarning: the volume has an archive[^;]*$/);
  // The client needs no configuration while another node's agent serves the volume.
  agent.start();
  try {
    await until(() => agent.term > 0, "the agent to become the keeper");
    assert.equal((await client.scoutfs("status")).code, 0);
  } finally {
    await agent.end();
  }
  await leaveClean(hosts);
});
