/** Real mounts that are shut down one by one, or killed together: no host is fenced. */

import assert from "node:assert/strict";
import { setTimeout as pause } from "node:timers/promises";
import { exists } from "../../fs/sys/paths.ts";
import { hostsTest, leaderOf, leaveClean, type TestHost } from "../helpers/hosts.ts";
import { processOf, run, signal, until } from "../helpers/volume.ts";

hostsTest("one by one, then a power cut: no loss and no fencing", { count: 3 }, async (hosts) => {
  const dir = `${hosts[0].dir}/..`;
  Deno.writeTextFileSync(`${dir}/fence`, `#!/bin/sh\n: >${dir}/fenced\n`, { mode: 0o755 });
  const mount = (...some: TestHost[]) =>
    Promise.all(
      some.map((h) => h.mount(`quorum_slot_nr=${h.nr},fence_run=${dir}/fence,commit=600`)),
    );
  await mount(...hosts);
  const leader = await leaderOf(hosts), [first, last] = hosts.filter((host) => host !== leader);
  await last.sh("mkdir d; sync d");
  await first.umount();
  await first.ended();
  await leader.umount();
  await until(() => leader.logged("leaves the cluster in the background"), "its last commit");
  await last.sh("echo closed > d/file");
  // So many pages take a while to arrive after the kernel has called them written.
  await last.sh("yes old | head -c 16M > d/mapped");
  const store = "m = mmap.mmap(os.open('d/mapped', os.O_RDWR), 0); " +
    "m[:] = b'new\\n' * (len(m) // 4); print(flush=True)";
  const mapper = new Deno.Command("python3", {
    args: ["-c", `import mmap, os, sys; ${store}; sys.stdin.read()`],
    cwd: last.mnt,
    stdin: "piped",
    stdout: "piped",
  }).spawn();
  for await (const _ of mapper.stdout) break;
  // The simulator has the 15 s that it would stay after SIGTERM.
  signal(processOf(leader.servers()[0]), "SIGINT");
  await leader.ended();
  await until(() => last.logged("takes no change until a majority"), "the log to say why");
  const refused = await run("sh", ["-c", "echo more >> d/file"], { cwd: last.mnt });
  assert.notEqual(refused.code, 0);
  assert.equal(await last.sh("cat d/file"), "closed\n");
  await mapper.stdin.close();
  await mapper.status;
  const left = await last.scoutfs("umount", last.mnt);
  assert.equal(left.code, 0, left.err);
  await last.ended();
  const checked = await first.scoutfs("fsck", "-n", first.meta, first.data);
  assert.equal(checked.code, 0, checked.out + checked.err);

  await mount(first, leader);
  assert.equal(await first.sh("uniq d/mapped"), "new\n");
  assert.equal(await first.sh("cat d/file; echo synced > d/file; sync d/file"), "closed\n");

  for (const host of [first, leader]) signal(processOf(host.servers()[0]), "SIGSTOP");
  await Promise.all([first.crash(), leader.crash()]);
  await mount(...hosts);
  assert.equal(await last.sh("cat d/file"), "synced\n");
  assert.equal(exists(`${dir}/fenced`), false, await first.log());

  // One member survives, and the second host comes back well before the third.
  const led = await leaderOf(hosts), [survivor, early] = hosts.filter((host) => host !== led);
  for (const host of [led, early]) signal(processOf(host.servers()[0]), "SIGSTOP");
  await Promise.all([led.crash(), early.crash()]);
  await pause(2000);
  await Promise.all([mount(early), pause(14_000).then(() => mount(led))]);
  assert.equal(exists(`${dir}/fenced`), false, await survivor.log());
  await leaveClean(hosts);
});
