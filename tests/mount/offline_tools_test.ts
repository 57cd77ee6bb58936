/**
 * Changes of an unmounted volume (interfaces §12.1): refused while it is mounted or was left in a crash,
 * and what they made can be mounted.
 */

import assert from "node:assert/strict";
import { runCommands } from "../helpers/commands.ts";
import { freePort } from "../helpers/ports.ts";
import { mountTest, type TestVolume } from "../helpers/volume.ts";

const one = async (v: TestVolume, ...args: string[]) =>
  (await runCommands([args], { env: v.env, cwd: v.dir }))[0]!;

async function formatVersion(v: TestVolume): Promise<void> {
  const change = (...args: string[]) => one(v, "change-format-version", ...args);
  assert.match(
    (await change(v.meta, v.data)).err,
    /^change-format-version: must specify --offline\n/,
  );
  assert.match(
    (await change("-F", v.data, v.meta)).err,
    /^device argument #1 is not a meta device \(swap arguments\?\)\n/,
  );
  const done = await change("-F", v.meta, v.data);
  assert.equal(done.code, 0, done.err);
  assert.match(
    done.out,
    new RegExp(
      "^Successfully updated format version for scoutfs filesystem:\n" +
        `  meta device path:     ${v.meta}\n  data device path:     ${v.data}\n` +
        "  fsid:                 [0-9a-f]+\n  uuid:                 [-0-9a-f]{36}\n" +
        "  format version:       2\n$",
    ),
  );
  assert.deepEqual(await change("-F", v.meta, v.data), {
    code: 0,
    out: "both metadata and data device format version are already 2, nothing to do.\n",
    err: "",
  });
  const back = await change("-F", "-V", "1", v.meta, v.data);
  assert.equal(
    back.err,
    "Downgrade of Meta Format Version: 2 and Data Format Version: 2 to Format Version: 1 is not " +
      "allowed\nscoutfs: change-format-version failed: Operation not permitted (1)\n",
  );
}

/** After a crash, too: another host might still run the mount. */
async function refusedInUse(v: TestVolume): Promise<void> {
  const busy = await one(v, "change-quorum-config", "-F", "-Q", "0,127.0.0.1,5", v.meta);
  assert.equal(busy.code, 1);
  assert.match(busy.err, /Device or resource busy \(16\)\n$/);
  await v.crash();
  for (
    const args of [
      ["change-quorum-config", "-F", "-Q", "0,127.0.0.1,5", v.meta],
      ["prepare-empty-data-device", "-c", v.meta],
    ]
  ) {
    const crashed = await one(v, ...args);
    assert.match(crashed.err, /^meta superblock mounted clients btree is not empty.\n/);
    assert.match(crashed.err, /^mount in quorum slot 0 could still be running.$/m);
    assert.match(crashed.err, /^ {2}begin event: write_nr \d+ timestamp \d+\.\d{9}$/m);
    assert.match(crashed.err, /^The filesystem must be fully recovered and cleanly unmounted to /m);
  }
}

async function quorumConfig(v: TestVolume): Promise<void> {
  const slots = [`0,127.0.0.1,${v.port}`, `3,127.0.0.1,${freePort()}`];
  const done = await one(
    v,
    "change-quorum-config",
    "-F",
    ...slots.flatMap((s) => ["-Q", s]),
    v.meta,
  );
  assert.equal(done.code, 0, done.err);
  const [first, second] = slots.map((s) => s.replace(",", ": ").replace(/,(\d+)$/, ":$1"));
  assert.ok(
    done.out.endsWith(
      `  quorum config version:  2\n  quorum slots:           ${first}\n${
        " ".repeat(26)
      }${second}\n`,
    ),
    done.out,
  );
  const none = await one(v, "change-quorum-config", "-F", v.meta);
  assert.equal(none.code, 64);
  // A lone member elects itself sooner.
  assert.equal((await one(v, "change-quorum-config", "-F", "-Q", slots[0]!, v.meta)).code, 0);
}

async function emptyData(v: TestVolume): Promise<void> {
  const data = `${v.dir}/new.img`;
  await Deno.writeFile(data, new Uint8Array());
  await Deno.truncate(data, 100 << 20);
  const prepare = (...args: string[]) => one(v, "prepare-empty-data-device", ...args);
  const used = await prepare("-c", v.meta);
  assert.equal(used.code, 1);
  assert.match(
    used.out,
    /^Data block allocator metadata shows 32 \(128.00 KB\) data blocks used by /,
  );
  assert.match(
    used.out,
    /\nErrors were found that must be addressed before a new empty\ndata device/,
  );
  for (const said of [used.out, (await prepare(v.meta, data)).err]) {
    assert.match(said, /a new empty data device\ncan be used\.\n/);
  }
  await v.mount();
  await v.sh("rm file && sync .");
  await v.umountAndWait();
  assert.equal((await prepare("-c", v.meta)).out, "All checks passed.\n");
  assert.equal(
    (await prepare(v.meta, data)).err.split("\n")[0],
    `new data device ${data} of size 100.00MB has 25600 4KiB blocks, it needs at least 65536 ` +
      "(256.00 MB) blocks.",
  );
  await Deno.truncate(data, 256 << 20);
  const done = await prepare(v.meta, data);
  assert.equal(done.code, 0, done.err);
  assert.match(done.out, /^Successfully initialized empty data device for scoutfs filesystem:\n/);
  // The volume lives on with its new device.
  await Deno.rename(data, v.data);
  await v.mount();
  await v.sh("cat d/note && echo new > file && sync file");
  await v.umountAndWait();
  const checked = await v.scoutfs("fsck", "-n", v.meta, v.data);
  assert.equal(checked.code, 0, checked.out);
}

mountTest("changes of an unmounted volume", { mkfs: ["-V", "1"] }, async (v) => {
  await formatVersion(v);
  await v.mount();
  await v.sh("mkdir d && : > d/note && head -c 100K /dev/zero > file && sync file");
  await refusedInUse(v);
  await v.mount();
  await v.umountAndWait();
  await quorumConfig(v);
  await emptyData(v);
});
