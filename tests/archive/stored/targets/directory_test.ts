/** The directory target and the spool. */

import assert from "node:assert/strict";
import { execFileSync, spawnSync } from "node:child_process";
import { existsSync, readdirSync } from "node:fs";
import { DirectoryTarget } from "../../../../archive/stored/targets/directory.ts";
import { DirectorySpool } from "../../../../archive/stored/targets/spool.ts";
import { sourceOf } from "../../../../archive/base/target.ts";
import { systemClock } from "../../../../archive/host/clock.ts";
import { testUnless, whyNoExt4, whyNoTmpfs } from "../../../helpers/needs.ts";
import { until } from "../../../helpers/volume.ts";
import { assertReads, keysOf, LARGE, SMALL, targetSuite } from "./suite.ts";

/** A temporary directory; `mount` mounts something on its `m`. */
function place(mount?: string) {
  const dir = Deno.makeTempDirSync({ prefix: "scoutfs-target-" });
  const sh = (script: string) =>
    execFileSync("sh", ["-ec", script], { cwd: dir, encoding: "utf8" });
  /** A target closes its files in the background, so its mount stays busy for a moment after a call. */
  const shWhenIdle = (script: string) =>
    until(() => {
      const { status, stderr } = spawnSync("sh", ["-ec", `LC_ALL=C ${script}`], { cwd: dir });
      if (status !== 0) assert.match(`${stderr}`, /is busy/);
      return status === 0;
    }, "the target to close its files");
  if (mount) sh(`mkdir m; ${mount} m`);
  const remove = () => {
    if (mount) sh("umount -l m");
    Deno.removeSync(dir, { recursive: true });
  };
  return { root: `${dir}/m/root`, sh, shWhenIdle, [Symbol.dispose]: remove };
}

const EXT4 = "truncate -s 128M image; mkfs.ext4 -q -b 4096 image; mount -o loop image";
const small = sourceOf(SMALL);

Deno.test("a directory", async (t) => {
  using at = place(), target = new DirectoryTarget("t", at.root);
  await assert.rejects(target.store("a/b", small), { kind: "unavailable" });
  await assert.rejects(target.sizeOf("a"), { kind: "unavailable" });
  await assert.rejects(keysOf(target), { kind: "unavailable" });
  assert.ok(!existsSync(at.root));
  await targetSuite(t, target);
  assert.equal(at.sh("find m -perm /077; ls m/root/.incoming"), "");
  at.sh("cd m/root/.incoming; touch new; touch -d '2 days ago' old");
  await new DirectoryTarget("t", at.root).store("next", small);
  assert.equal(at.sh("ls m/root/.incoming"), "new\n");
});

Deno.test("nothing is stored in the empty directory that has taken a target's place", async () => {
  using at = place(), target = new DirectoryTarget("t", at.root);
  await target.prepare();
  at.sh("mv m/root lost; mkdir m/root");
  await assert.rejects(target.store("catalog/a", small), /labels.*is it mounted/);
  assert.equal(await target.beginDraft(0), null);
  assert.deepEqual(readdirSync(at.root), []);
  await target.store("labels/1", small);
  // As in a copy of a target that has left out empty directories.
  at.sh("rmdir m/root/.incoming");
  await target.store("catalog/a", small);
});

testUnless(whyNoTmpfs(), "a directory without direct I/O", async (t) => {
  using at = place("mount -t ramfs none"), target = new DirectoryTarget("t", at.root);
  await targetSuite(t, target);
});

testUnless(whyNoTmpfs(), "a directory's refusal says what helps", async () => {
  using at = place("mount -t tmpfs -o size=8K none"), target = new DirectoryTarget("t", at.root);
  await assert.rejects(keysOf(target), /No such file.*; is it mounted\? Check directory/);
  at.sh("touch m/root");
  await assert.rejects(target.prepare(), /Not a directory; directory must name/);
  at.sh("rm m/root");
  await assert.rejects(target.prepare(), /No space left.*; make room/);
  await at.shWhenIdle("mount -o remount,ro m");
  await assert.rejects(target.prepare(), /Read-only.*; mount it for writing/);
});

Deno.test("a draft is rewritten and cut, gets its key only when committed, and replaces nothing", async () => {
  using at = place(), target = new DirectoryTarget("t", at.root);
  assert.equal(await target.beginDraft(0), null);
  assert.ok(!existsSync(at.root));
  await target.prepare();
  const [first, second, third] = await Promise.all([1, 2, 3].map(() => target.beginDraft(0)));
  for (const offset of [0, LARGE.length]) await first!.write(LARGE, offset);
  await first!.write(SMALL, 7);
  assert.deepEqual(await keysOf(target), []);
  await first!.commit("a/b", LARGE.length);
  await first!.discard();
  await second!.write(SMALL, 0);
  await assert.rejects(second!.commit("a/b", SMALL.length), { kind: "exists" });
  await third!.write(LARGE, 0);
  await third!.discard();
  const expected = new Uint8Array(LARGE);
  expected.set(SMALL, 7);
  await assertReads(target, "a/b", expected, { uncached: true });
  assert.equal(at.sh("find m -perm /077; ls m/root/.incoming"), "");
});

Deno.test("drafts that a dead process or an outage has left go at once, and no others", async () => {
  using at = place(), target = new DirectoryTarget("t", at.root);
  await target.prepare();
  const incoming = `${at.root}/.incoming`, live = (await target.beginDraft(0))!;
  const [own] = readdirSync(incoming), [space] = own.split("."), dead = at.sh("printf $$");
  const lost = (await target.beginDraft(0))!;
  at.sh("mv m away");
  await lost.discard();
  const kept = [own, `${space}.${Deno.ppid}.alive`, `0123456789abcdef.${dead}.elsewhere`];
  at.sh(`mv away m; cd ${incoming}; touch ${space}.${dead}.crashed ${kept.join(" ")}`);
  assert.equal(readdirSync(incoming).length, 5);
  await (await target.beginDraft(0))!.discard();
  assert.deepEqual(readdirSync(incoming).sort(), kept.sort());
  await live.commit("a", 0);
});

Deno.test("on a server whose clock is days behind, only what is old by that clock is swept", async () => {
  using at = place(), target = new DirectoryTarget("t", at.root);
  await target.prepare();
  const incoming = `${at.root}/.incoming`, live = (await target.beginDraft(0))!;
  const kept = [...readdirSync(incoming), "of-another-host"];
  at.sh(`cd ${incoming}; touch -d '5 days ago' old; touch -d '3 days ago' ${kept.join(" ")} .`);
  await (await target.beginDraft(0))!.discard();
  assert.deepEqual(readdirSync(incoming).sort(), kept.sort());
  await live.commit("a", 0);
});

testUnless(whyNoTmpfs(), "a draft that has lost a write is not committed", async () => {
  using at = place("mount -t tmpfs -o size=1M none"), target = new DirectoryTarget("t", at.root);
  await target.prepare();
  assert.equal(await target.beginDraft(2 << 20), null);
  const draft = (await target.beginDraft(1 << 19))!;
  await draft.write(LARGE, 0);
  at.sh("mount -o remount,size=100M m");
  await draft.write(SMALL, LARGE.length);
  await assert.rejects(draft.commit("a", LARGE.length), /No space left.*; make room/);
  assert.equal(at.sh("find m -type f"), "");
});

testUnless(
  whyNoExt4(),
  "a committed draft is on the medium, and has not filled the cache",
  async () => {
    using at = place(EXT4), target = new DirectoryTarget("t", at.root);
    await target.prepare();
    const draft = (await target.beginDraft(0))!, size = LARGE.length + SMALL.length;
    await draft.write(LARGE, 0);
    await draft.write(SMALL, LARGE.length);
    await draft.commit("a", size);
    assert.ok(Number(at.sh("fincore -nbo RES m/root/a")) < size / 2);
    // The image as it is now is what a power cut would leave.
    at.sh("cp image cut; mkdir after; mount -o loop cut after; cp after/root/a .; umount after");
    at.sh("cmp a m/root/a");
  },
);

testUnless(whyNoExt4(), "a filesystem that hangs under a draft holds up one write", async () => {
  using at = place(EXT4), target = new DirectoryTarget("t", at.root, { deadlineMs: 3000 });
  await target.prepare();
  const draft = (await target.beginDraft(0))!;
  at.sh("fsfreeze -f m");
  try {
    for (const offset of [0, 1]) await draft.write(LARGE, offset);
    await assert.rejects(draft.commit("a", LARGE.length), /cannot write .* no reply/);
  } finally {
    at.sh("fsfreeze -u m");
  }
  while (await target.sizeOf("a").catch((e) => e.kind) !== "missing") {
    await new Promise((resolve) => setTimeout(resolve, 10));
  }
});

testUnless(whyNoExt4(), "an uncached read sees the medium", async () => {
  using at = place(EXT4), target = new DirectoryTarget("t", at.root);
  const bytes = (text: string) => new TextEncoder().encode(text);
  await target.prepare();
  await target.store("a", sourceOf(bytes("good contents")));
  at.sh(`offset=$(grep -abo 'good contents' image | cut -d: -f1)
    printf evil | dd of=image bs=1 seek=$offset conv=notrunc status=none`);
  await assertReads(target, "a", bytes("evil contents"), { uncached: true });
});

testUnless(whyNoExt4(), "a filesystem that hangs in a transfer is reported", async () => {
  using at = place(EXT4), target = new DirectoryTarget("t", at.root, { deadlineMs: 3000 });
  await new DirectoryTarget("t", at.root).prepare();
  const read = () => Promise.resolve(void at.sh("fsfreeze -f m"));
  try {
    await assert.rejects(target.store("a", { size: 1, read }), /cannot write .* no reply/);
    const unread = () => assert.fail("it is written to again");
    await assert.rejects(target.store("b", { size: 1, read: unread }), /no reply/);
    await assert.rejects(target.sizeOf("a"), { kind: "missing" });
  } finally {
    at.sh("fsfreeze -u m || true");
  }
  while (await target.store("b", small).then(() => false, () => true)) {
    await new Promise((resolve) => setTimeout(resolve, 10));
  }
});

testUnless(whyNoTmpfs(), "the spool's files and databases are in it, without names", async () => {
  using at = place("mount -t tmpfs -o size=24M none");
  const spool = new DirectorySpool(at.root, "0", systemClock(new AbortController().signal));
  const free = spool.freeBytes();
  using database = spool.database(), file = spool.create();
  database.exec("CREATE TABLE t AS SELECT randomblob(16000000)");
  assert.ok(spool.freeBytes() < free - 8e6);
  await file.write(SMALL, 3);
  const read = new Uint8Array(SMALL.length);
  await file.read(read, 3);
  assert.ok(SMALL.equals(read));
  assert.deepEqual(readdirSync(at.root), []);
  await assert.rejects(file.write(LARGE, 0), { name: "SpoolError", message: /No space left/ });
});

Deno.test("a lock of the spool has one holder for each volume", async () => {
  using at = place();
  const clock = systemClock(AbortSignal.abort(new Error("would wait")));
  const lock = (fsid: string) => new DirectorySpool(at.root, fsid, clock).lock("copy");
  {
    using _a = await lock("a"), _b = await lock("b");
    await assert.rejects(lock("a"), /would wait/);
  }
  using _again = await lock("a");
});

Deno.test("a wait for a lock names the suspended process that holds it", async () => {
  using at = place();
  const script = `exec 3>'${at.root}/a.copy.lock'; python3 -c "
import fcntl, os, signal
fcntl.flock(3, fcntl.LOCK_EX); print(os.getpid(), flush=True); os.kill(os.getpid(), signal.SIGSTOP)"`;
  Deno.mkdirSync(at.root, { recursive: true });
  const holder = new Deno.Command("sh", { args: ["-c", script], stdout: "piped" }).spawn();
  const reader = holder.stdout.getReader();
  const pid = parseInt(new TextDecoder().decode((await reader.read()).value)), lines: string[] = [];
  const clock = {
    now: Date.now,
    monotonic: Date.now,
    sleep: () => new Promise<void>((done) => setTimeout(done)),
  };
  const log = (line: string) => (lines.push(line), Deno.kill(pid, "SIGCONT"));
  using _lock = await new DirectorySpool(at.root, "a", clock, at.root, log).lock("copy");
  await Promise.all([reader.cancel(), holder.status]);
  assert.match(lines.join(), new RegExp(`^warning: .* suspended process ${pid} holds$`));
});

testUnless(
  whyNoTmpfs(),
  "looking up a pack reads its folder only after that has changed",
  async () => {
    using at = place("mount -t tmpfs tmpfs"), target = new DirectoryTarget("t", at.root);
    using stack = new DisposableStack();
    const stem = "packs/ab/ab00000007", own = `${stem}000000.tar`, edition = `${stem}00beef.1.tar`;
    at.sh(
      "mkdir -p m/root/packs/ab; cd m/root/packs/ab; seq -f ab%08g000000.tar 500 | xargs touch; touch -d @1 .",
    );
    const { readDir } = Deno, find = (prefix: string) => Array.fromAsync(target.list(prefix));
    let readings = 0, now = 0;
    Deno.readDir = (path) => (readings++, readDir(path));
    performance.now = () => now;
    stack.defer(() => {
      Deno.readDir = readDir;
      Reflect.deleteProperty(performance, "now");
    });
    assert.deepEqual([await find(own), await find(edition), readings], [[own], [], 0]);
    // A further change within the filesystem's tick might not show in the folder's times.
    assert.deepEqual([await find(stem), await find(stem), readings], [[own], [own], 2]);
    now += 3000;
    for (let i = 100; i < 200; i++) assert.equal((await find(`packs/ab/ab00000${i}`)).length, 1);
    assert.equal(readings, 3);
    at.sh(`cd m/root; mv ${own} ${edition}`);
    assert.deepEqual([await find(stem), await find("packs/cd/cd00000000")], [[edition], []]);
    at.sh("rm -r m/root");
    for (const prefix of [stem, own]) await assert.rejects(find(prefix), { kind: "unavailable" });
  },
);

testUnless(whyNoExt4(), "a pack whose inode is damaged is still listed by its name", async () => {
  using at = place(EXT4), target = new DirectoryTarget("t", at.root);
  const key = "packs/ab/ab00000007000000.tar";
  await target.prepare();
  await target.store(key, small);
  await at.shWhenIdle("umount m");
  at.sh(`debugfs -wR 'clri /root/${key}' image 2>&1; mount -o loop image m`);
  assert.throws(() => Deno.lstatSync(`${at.root}/${key}`), /Structure needs cleaning|Bad message/);
  assert.deepEqual(await Array.fromAsync(target.list(key)), [key]);
});
