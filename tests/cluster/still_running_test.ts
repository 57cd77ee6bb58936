/** Real mounts that a fence command reports as fenced, although their processes still run. */

import assert from "node:assert/strict";
import { hostsTest, leaveClean, TestHost } from "../helpers/hosts.ts";
import { serveDisk } from "../helpers/slow_disk.ts";
import { processOf, run, signal, until } from "../helpers/volume.ts";

hostsTest(
  "a mount that was fenced at its paths ends when they are back, and has overwritten nothing",
  { count: 2, members: 1 },
  async ([leader, plain]) => {
    await using cleanup = new AsyncDisposableStack();
    const dir = `${plain.dir}/..`, paths: Deno.ChildProcess[] = [], devices: string[] = [];
    for (const name of ["meta", "data"]) {
      await Deno.mkdir(`${plain.dir}/${name}.path`);
      const disk = await serveDisk(`${dir}/${name}`, 0, `${plain.dir}/${name}.path`, cleanup);
      paths.push(disk.server);
      devices.push(await disk.attach());
    }
    const client = new TestHost(plain.nr, plain.dir, devices[0], devices[1]);
    cleanup.defer(() => client.crash());
    await leader.mount("quorum_slot_nr=0,fence_run=/bin/true,evict_timeout_ms=30000");
    await client.mount("");
    await client.sh("head -c 4096 /dev/zero >f; sync f");

    for (const path of paths) signal(path, "SIGUSR1");
    const stale = client.sh("yes stale | head -c 4096 | dd of=f conv=notrunc,fsync").catch(
      () => {},
    );
    await until(() => client.logged("Input/output error"), "the write to fail");
    const processes = client.servers().map(processOf);
    for (const process of processes) signal(process, "SIGSTOP");
    await leader.sh("echo fresh | dd of=f conv=notrunc,fsync");
    for (const path of paths) signal(path, "SIGUSR2");
    for (const process of processes) signal(process, "SIGCONT");
    await client.ended();
    await stale;

    assert.match(await client.log(), /this mount was fenced/);
    assert.equal((await run("grep", ["-c", "stale", `${dir}/data`])).out, "0\n");
    assert.equal(await leader.sh("head -1 f"), "fresh\n");
    await leaveClean([leader]);
  },
);
