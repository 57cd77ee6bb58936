/** The daily check of fencing, on real mounts that rely on the daemon. */

import assert from "node:assert/strict";
import { hostsTest, leaveClean, PROGRAM } from "../helpers/hosts.ts";

hostsTest(
  "the check misses a daemon and its configuration, has its environment, and forgets no failure",
  { count: 2 },
  async (hosts) => {
    const [a, b] = hosts, config = `${a.dir}/fenced.conf`;
    const check = async (expected: number, said: RegExp, file = config) => {
      const { code, out, err } = await a.scoutfs("fenced", "--check", "-c", file);
      assert.match(out, said, err);
      assert.equal(code, expected);
    };
    const startDaemon = (more = {}) =>
      new Deno.Command(Deno.execPath(), {
        args: ["run", "-A", "--no-check", PROGRAM, "fenced", "-c", config],
        env: { ...a.env, ...more },
        stdout: "null",
      }).spawn();
    const status = async () => (await a.scoutfs("status")).out;
    Deno.writeTextFileSync(config, "SCOUTFS_FENCED_RUN=/bin/false");
    for (const host of hosts) await host.mount();

    await check(1, /fencing 127.0.0.2 would fail: the daemon scoutfs-fenced does not run/);
    assert.match(await status(), /would fail \(the daemon/);
    {
      await using _daemon = startDaemon();
      await check(0, /there is no .bin.false.check/);
      assert.doesNotMatch(await status(), /would fail/);
    }

    const command = `${a.dir}/fence`;
    Deno.writeTextFileSync(command, "", { mode: 0o755 });
    Deno.writeTextFileSync(`${command}.check`, '#!/bin/sh\n[ "$PROFILE" = daemon ]', {
      mode: 0o755,
    });
    Deno.writeTextFileSync(config, `SCOUTFS_FENCED_RUN=${command}`);
    {
      await using _daemon = startDaemon({ PROFILE: "daemon" });
      await check(0, /fencing 127.0.0.2 passes the check/);
    }

    await check(1, /would fail: .*cannot be read as configuration/, a.dir);
    await b.umount();
    await b.ended();
    await check(1, /127.0.0.2 is away, and has failed its last check/);
    assert.match(await status(), /would fail .*cannot be read as configuration/);
    await leaveClean(hosts);
  },
);
