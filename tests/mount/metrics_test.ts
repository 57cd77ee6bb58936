/** Watching a mount: Prometheus metrics, `scoutfs stats` and `scoutfs top`. */

import assert from "node:assert/strict";
import { freePort } from "../helpers/ports.ts";
import { mountTest } from "../helpers/volume.ts";

mountTest("a mount tells Prometheus and its tools what it does", {}, async (v) => {
  const port = freePort();
  await v.mount(`metrics=127.0.0.1:${port}`);
  const values = async (): Promise<Map<string, number>> => {
    const answer = await fetch(`http://127.0.0.1:${port}/metrics`);
    assert.equal(answer.status, 200);
    const lines = (await answer.text()).split("\n").filter((l) => l !== "" && !l.startsWith("#"));
    return new Map(lines.map((line) => {
      const [, name, labels, value] = /^(\w+)\{(.*)\} (\S+)$/.exec(line) ?? [];
      assert.ok(name !== undefined, line);
      assert.match(labels!, /mountpoint="\/.*\/mnt"/);
      const [which = ""] = /(device|le)="[^"]*"/.exec(labels!) ?? [];
      return [name + which, Number(value)];
    }));
  };
  const before = await values();
  await v.sh("for i in $(seq 200); do echo $i > f$i; done; sync .; df . > /dev/null");
  const after = await values();
  const grew = (name: string): number => after.get(name)! - before.get(name)!;
  assert.ok(grew("scoutfs_requests_total") >= 600);
  assert.ok(grew("scoutfs_trans_commit_written_total") >= 1);
  assert.ok(grew("scoutfs_statfs_total") >= 1);
  assert.ok(grew("scoutfs_request_seconds_count") >= 9, "one in 64 is measured");
  assert.equal(
    after.get('scoutfs_request_seconds_bucketle="+Inf"'),
    after.get("scoutfs_request_seconds_count"),
  );
  assert.equal(after.get("scoutfs_server_leads"), 1);
  assert.equal(after.get("scoutfs_fence_requests"), 0);
  assert.equal(after.get('scoutfs_device_bytesdevice="data"'), 256 << 20);
  assert.ok(after.get('scoutfs_device_free_bytesdevice="data"')! < 256 << 20);
  assert.ok(
    after.get('scoutfs_device_free_bytesdevice="meta"')! < 100 << 20,
    "without the reserve",
  );
  assert.equal((await fetch(`http://127.0.0.1:${port}/`)).status, 404);

  const stats = await v.scoutfs("stats", "--json", v.mnt);
  const found = JSON.parse(stats.out) as Record<string, unknown>;
  assert.equal(found.mountpoint, v.mnt);
  assert.ok(Number(found.requests) >= after.get("scoutfs_requests_total")!);
  assert.match((await v.scoutfs("stats")).out, /runs the server\n {2}requests +\d+\n/);
  const top = await v.scoutfs("top", "-d", "1", "-n", "1");
  assert.match(top.out, new RegExp(`^ *REQ/S .*\\n *\\d+\\.\\d .* here +${v.mnt}\\n$`));
  const nowhere = await v.scoutfs("top", v.dir);
  assert.match(nowhere.err, /no ScoutFS volume is mounted there/);
  // The port is taken: the mount says so.
  await v.umountAndWait();
  const taken = Deno.listen({ hostname: "127.0.0.1", port });
  const r = await v.tryMount(`metrics=127.0.0.1:${port}`);
  taken.close();
  assert.equal(r.code, 1);
  assert.match(r.err, /^metrics=127\.0\.0\.1:\d+: cannot listen: Address already in use\n/);
  assert.equal(v.mounted, false);
});
