/**
 * `.scoutfs` in the root of a mount: inodes by number, mount options and options of the volume that can be
 * changed while mounted, counters (interfaces §4, §10).
 */

import assert from "node:assert/strict";
import { mountTest, type TestVolume } from "../helpers/volume.ts";

/** Writes without a shell, whose own words for errors hide the errno. */
function put(path: string, text: string): string | undefined {
  const file = Deno.openSync(path, { write: true, truncate: true });
  try {
    file.writeSync(new TextEncoder().encode(text));
    return undefined;
  } catch (e) {
    return (e as { code?: string }).code;
  } finally {
    file.close();
  }
}

async function byNumber(v: TestVolume): Promise<void> {
  await v.sh("mkdir -p d/e && echo text > d/e/f && ln d/e/f g");
  const numbers = await v.sh("stat -c %i d/e/f d/e");
  const [file, dir] = numbers.trim().split("\n");
  assert.equal(await v.sh(`cat .scoutfs/ino/${file}`), "text\n");
  await v.sh(`echo more >> .scoutfs/ino/${file}`);
  assert.equal(await v.sh("cat g"), "text\nmore\n");
  assert.equal(
    await v.sh(`readlink .scoutfs/ino/${dir} && ls .scoutfs/ino/${dir}/`),
    "../../d/e\nf\n",
  );
  assert.equal(await v.sh("ls .scoutfs/ino/1/"), "d\ng\n");
  // What nobody links to any more, or never did, is not there; no listing shows any of it.
  const gone = `.scoutfs/ino/${file}`;
  assert.match((await v.trySh(`rm d/e/f g && cat ${gone}`)).err, /No such file or directory/);
  assert.match((await v.trySh("cat .scoutfs/ino/0x400")).err, /No such file or directory/);
  assert.equal(await v.sh("ls -A .; ls -A .scoutfs/ino"), "d\n");
  for (const change of ["mkdir .scoutfs/x", `ln d/e .scoutfs/x`, `rmdir .scoutfs/ino`]) {
    assert.notEqual((await v.trySh(change)).code, 0, change);
  }
  const deep =
    `n=$(printf %0250d 0); for i in $(seq 20); do mkdir $n; cd -P $n; done; stat -c %i .`;
  assert.match(
    (await v.trySh(`readlink -v .scoutfs/ino/$(bash -c '${deep}')`)).err,
    /name too long/,
  );
  const asNobody = await v.trySh(
    `echo x > h; chmod 644 h; su nobody -s /bin/sh -c "cat .scoutfs/ino/$(stat -c %i h)"`,
  );
  assert.match(asNobody.err, /Permission denied/);
}

async function options(v: TestVolume): Promise<void> {
  const [name] = [...Deno.readDirSync(`${v.dir}/run/fs/scoutfs`)].map((e) => e.name);
  const control = `${v.dir}/run/fs/scoutfs/${name}`;
  const read = (path: string) => Deno.readTextFileSync(`${control}/${path}`);
  const prealloc = `${control}/mount_options/data_prealloc_blocks`;
  assert.equal(read("mount_options/data_prealloc_blocks"), "2048");
  assert.equal(read("mount_options/quorum_slot_nr"), "0\n");
  for (const [text, error] of [["0", "EINVAL"], ["abc", "EINVAL"], ["-5", "EINVAL"], ["0x10\n"]]) {
    assert.equal(put(prealloc, text!), error, text);
  }
  assert.equal(read("mount_options/data_prealloc_blocks"), "16");
  const scans = () => Number(read("counters/orphan_scan"));
  assert.equal(put(`${control}/mount_options/orphan_scan_delay_ms`, "100"), undefined);
  const before = scans();
  for (let i = 0; i < 600 && scans() === before; i++) await new Promise((r) => setTimeout(r, 50));
  assert.ok(scans() > before, "the next scan came sooner than after ten seconds");

  const zones = `${control}/volume_options/data_alloc_zone_blocks`;
  assert.equal(read("volume_options/data_alloc_zone_blocks"), "");
  assert.equal(put(zones, "5000"), "EINVAL");
  assert.equal(put(zones, "x"), "EINVAL");
  assert.equal(put(zones, `${2n ** 64n + 1048576n}`), "EINVAL");
  assert.equal(put(zones, "1048576\n"), undefined);
  assert.equal(read("volume_options/data_alloc_zone_blocks"), "1048576");
  assert.equal(put(zones, "\n"), undefined);
  assert.equal(read("volume_options/data_alloc_zone_blocks"), "");
  assert.equal(put(`${control}/srch/compact_delay_ms`, "999"), "EINVAL");
  assert.equal(put(`${control}/srch/compact_delay_ms`, "1000"), undefined);
  assert.equal(read("srch/compact_delay_ms"), "1000");
  assert.throws(() => Deno.openSync(`${control}/counters/statfs`, { write: true }));

  await v.sh("sync h");
  const counters = await v.scoutfs("counters", control);
  assert.equal(counters.code, 0, counters.err);
  assert.match(counters.out, /^orphan_scan +[1-9]\d*$/m);
  assert.match(counters.out, /^trans_commit_written +[1-9]\d*$/m);
  const json = JSON.parse((await v.scoutfs("counters", "--json", control)).out);
  assert.ok(json.server_commit_worker > 0 && json.quorum_elected === 1);
}

mountTest(
  "inodes by number; options and counters of a running mount",
  { dataBytes: 4 * 2 ** 30 },
  async (v) => {
    await v.mount();
    await byNumber(v);
    await options(v);
    await v.umountAndWait();
    assert.deepEqual([...Deno.readDirSync(`${v.dir}/run/fs/scoutfs`)], []);
  },
);
