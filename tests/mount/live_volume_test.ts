/** The `Volume` of a real mount, by the reference's calls and by our batches: one suite for both. */

import assert from "node:assert/strict";
import { randomBytes } from "node:crypto";
import { isDeepStrictEqual } from "node:util";
import { CutReader, wholeCut } from "../../archive/transfer/read/cuts.ts";
import * as A from "../../format/acl.ts";
import * as E from "../../format/errno.ts";
import { IOC_READ_WRITER_MAPS } from "../../format/ioctl.ts";
import * as L from "../../format/linux.ts";
import { bytesOfText, textOfBytes } from "../../format/text.ts";
import { FsError } from "../../fs/io/errors.ts";
import { batchCalls } from "../../fs/live/batch_calls.ts";
import { collect } from "../../fs/live/finding.ts";
import { openMount } from "../../fs/live/mount.ts";
import { type MountedVolume, openMountedVolume } from "../../fs/live/mounted_volume.ts";
import { type InodeInfo, isMountLost, type WholeInode } from "../../fs/live/volume.ts";
import { pause } from "../../fs/sys/pause.ts";
import { OpenPath } from "../helpers/raw_ioctl.ts";
import { mountTest, run, type TestVolume } from "../helpers/volume.ts";

const ODD = "a \n\udcff\ufeff€";
const HIDDEN = "scoutfs.hide.note";
const NONE = 987_654_321;
const START = { seq: 0, ino: 0 };

const errnos = (results: unknown[]) => results.map((r) => r instanceof FsError ? r.errno : 0);
const top = (name: string) => ({ parent: 1, name });
const random = (bytes: number) => new Uint8Array(randomBytes(bytes));

async function describe(m: MountedVolume, ino: number): Promise<InodeInfo> {
  const [info] = await m.describe([ino]);
  if (info instanceof FsError) throw info;
  return info;
}

async function written(m: MountedVolume, name: string, data: Uint8Array): Promise<InodeInfo> {
  await Deno.writeFile(`${m.mount.path}/${name}`, data);
  return describe(m, await m.inodeOf(`${m.mount.path}/${name}`));
}

async function released(m: MountedVolume, name: string, data: Uint8Array): Promise<InodeInfo> {
  const { ino, dataVersion } = await written(m, name, data);
  assert.deepEqual(await m.change([{ ino, release: dataVersion }]), [null]);
  return describe(m, ino);
}

async function untilWaiting(m: MountedVolume, ino: number): Promise<void> {
  while (!(await m.waiters()).some((waiter) => waiter.ino === ino)) await pause(10);
}

const whole = (link: WholeInode["link"], more: Partial<WholeInode> = {}): WholeInode => ({
  link,
  mode: L.S_IFREG | 0o644,
  uid: 2 ** 32 - 2,
  gid: 7,
  atime: { sec: 2 ** 33, nsec: 1 },
  mtime: { sec: -5, nsec: 999_999_999 },
  ctime: { sec: 3, nsec: 3 },
  crtime: { sec: 4, nsec: 4 },
  project: 0n,
  retention: false,
  offline: undefined,
  xattrs: [],
  ...more,
});

/** It lets user 5 read, as `user::rw-,user:5:r--,group::---,mask::r--,other::---`. */
const ACL = textOfBytes(A.encodeAcl(
  [[A.ACL_USER_OBJ, 6], [A.ACL_USER, 4], [A.ACL_GROUP_OBJ, 0], [A.ACL_MASK, 4], [A.ACL_OTHER, 0]]
    .map(([tag, perm]) => ({ tag, perm, id: tag === A.ACL_USER ? 5 : 2 ** 32 - 1 })),
));

const CASES: Record<string, (m: MountedVolume, v: TestVolume) => Promise<void>> = {
  async "all types of inodes, with odd names"(m) {
    const parent = await m.create(top("types"), { mode: L.S_IFDIR | 0o755 });
    const times = { atime: { sec: 2 ** 33, nsec: 1 }, mtime: { sec: -5, nsec: 999_999_999 } };
    const owner = { uid: 2 ** 32 - 2, gid: 7 }, entries = [];
    for (
      const type of [L.S_IFREG, L.S_IFDIR, L.S_IFLNK, L.S_IFCHR, L.S_IFBLK, L.S_IFIFO, L.S_IFSOCK]
    ) {
      const link = { parent, name: ODD + type }, isLink = type === L.S_IFLNK;
      const rdev = type === L.S_IFCHR || type === L.S_IFBLK ? 0xfedcba98 : 0;
      const ino = await m.create(link, { mode: type | 0o600, rdev, target: ODD });
      assert.deepEqual(await m.change([{ ino, set: [[`trusted.${ODD}`, `\0${ODD}`]] }]), [null]);
      const more = { project: 2n ** 64n - 1n, crtime: times.mtime, ctime: times.mtime };
      await m.setFields(ino, { owner, mode: 0o6751, times, ...more });
      const info = await describe(m, ino);
      assert.deepEqual(info, {
        ...info,
        ...owner,
        ...times,
        ...(type === L.S_IFREG || type === L.S_IFDIR) && more,
        rdev,
        mode: type | (isLink ? 0o777 : 0o6751),
        size: isLink ? 10 : 0,
        links: [link],
        target: isLink ? ODD : null,
        xattrs: new Map([[`trusted.${ODD}`, `\0${ODD}`]]),
      });
      if (type !== L.S_IFREG) {
        assert.deepEqual(errnos(await m.change([{ ino, release: 0n }])), [E.EINVAL]);
      }
      entries.push({ name: link.name, ino, isDirectory: type === L.S_IFDIR });
    }
    const { atime } = await describe(m, parent);
    assert.deepEqual(await collect(m.list(parent)), entries);
    assert.deepEqual((await describe(m, parent)).atime, atime);
    await assert.rejects(m.open(entries[5].ino), { errno: E.EINVAL });
    for (const { name } of entries) await m.remove({ parent, name });
    const gone = [0, NONE, ...entries.map(({ ino }) => ino)];
    assert.deepEqual(errnos(await m.describe(gone)), gone.map(() => E.ENOENT));
    assert.deepEqual((await describe(m, 1)).links, []);
  },

  async "a small file is staged in a batch, for its reader and by its version alone"(m, v) {
    const data = random(5000), { ino, dataVersion } = await released(m, "batched", data);
    const reading = Deno.readFile(`${v.mnt}/batched`);
    await untilWaiting(m, ino);
    const stages = [
      { dataVersion: dataVersion + 1n, data: random(5000) },
      { dataVersion, data: random(5001) },
      { dataVersion, data },
    ];
    const results = await m.change(stages.map((stage) => ({ ino, stage })));
    assert.deepEqual(errnos(results), [E.ESTALE, E.EINVAL, 0]);
    assert.deepEqual(await reading, data);
  },

  async "no name is replaced, and none leads elsewhere"(m, v) {
    const file = { mode: L.S_IFREG | 0o600 }, ino = await m.create(top("one"), file);
    const link = await m.create(top("out"), { mode: L.S_IFLNK, target: v.dir });
    for (const name of ["", ".", "..", "out/x", "x\0y", "out"]) {
      const error = { errno: name === "out" ? E.EEXIST : E.EINVAL };
      await assert.rejects(m.create(top(name), file), error);
      await assert.rejects(m.link(ino, top(name)), error);
      await assert.rejects(m.rename(top("one"), top(name)), error);
    }
    await assert.rejects(m.create({ parent: link, name: "x" }, file), { errno: E.ENOTDIR });
    await m.rename(top("one"), top("two"));
    assert.deepEqual([await m.lookup(top("one")), await m.lookup(top("two"))], [null, ino]);
    assert.equal(await m.inodeOf(`${v.mnt}/out`), link);
    await assert.rejects(m.inodeOf(`${v.mnt}/out/`), /is not in the volume at/);
  },

  async "a raw listing takes any position, and only the root's descriptor"(m, v) {
    const parent = await m.create(top("raw"), { mode: L.S_IFDIR | 0o755 }), most = 2n ** 64n - 1n;
    await m.create({ parent, name: "f" }, { mode: L.S_IFREG | 0o600 });
    const list = (path: string, ...words: bigint[]) => {
      using open = new OpenPath(path);
      return open.ioctl(
        0xfe80e889,
        new Uint8Array(BigUint64Array.from(words).buffer.transfer(16_000)),
      );
    };
    assert.deepEqual([0n, most].map((from) => list(v.mnt, BigInt(parent), from, most)), [1, 0]);
    assert.throws(() => list(v.mnt, most), { errno: E.ENOENT });
    assert.throws(() => list(`${v.mnt}/raw`, 1n), { errno: E.EINVAL });
  },

  async "a long listing has each entry once, and none that is made meanwhile"(m) {
    const parent = await m.create(top("long"), { mode: L.S_IFDIR | 0o755 });
    const names = Array.from({ length: 300 }, (_, i) => `${i}`.padEnd(255, "n")), listed = [];
    const create = (name: string) => m.create({ parent, name }, { mode: L.S_IFREG | 0o600 });
    for (const name of names) await create(name);
    for await (const entries of m.list(parent)) {
      await create(`late${listed.push(...entries.map(({ name }) => name))}`);
    }
    assert.deepEqual(listed, names);
    await assert.rejects(collect(m.list(await create("file"))), { errno: E.ENOTDIR });
    await assert.rejects(collect(m.list(NONE)), { errno: E.ENOENT });
  },

  async "directories beyond PATH_MAX, and under another mount"(m, v) {
    const dir = { mode: L.S_IFDIR | 0o755 }, name = "d".repeat(255);
    let parent = 1;
    for (let i = 0; i < 19; i++) parent = await m.create({ parent, name }, dir);
    assert.equal((await describe(m, parent)).links[0].name, name);
    const covered = await m.create(top("covered"), dir);
    await v.sh(`mount --bind ${v.dir} covered`);
    assert.equal(await m.lookup(top("covered")), covered);
    assert.deepEqual(await collect(m.list(covered)), []);
    await v.sh("umount covered");
  },

  async "huge sets of attributes and names"(m, v) {
    const { ino } = await written(m, "huge", random(1));
    const set = Array.from(
      { length: 400 },
      (_, i) => [`${HIDDEN}${i}`.padEnd(255, "n"), `${i}`.padEnd(i < 50 ? 65535 : i, "v")] as const,
    );
    const changes = [...set.map((one) => ({ ino, set: [one] })), { ino, set: set.slice(0, 50) }];
    assert.deepEqual(new Set(await m.change(changes)), new Set([null]));
    for (let i = 1; i < 300; i++) Deno.linkSync(`${v.mnt}/huge`, `${v.mnt}/${"l".repeat(250)}${i}`);
    for (const info of await m.describe([ino, ino]) as InodeInfo[]) {
      assert.deepEqual(info.xattrs, new Map(set));
      assert.equal(info.links.length, 300);
      assert.equal(new Set(info.links.map(({ name }) => name)).size, 300);
    }
  },

  async "changes go in order up to a failure, and reach the indexes"(m) {
    const { ino, ctime, metaSeq, dataSeq } = await written(m, "tagged", random(5));
    const tag = "scoutfs.hide.srch.totl.t.1.2.3", place = "scoutfs.hide.indx.t.9.77";
    await m.setFields(ino, { retention: true });
    await m.sync();
    const results = await m.change([
      { ino, set: [[tag, "5"], [place, ""], [HIDDEN, "x"]], remove: [HIDDEN, `${HIDDEN}.none`] },
      { ino, set: [[tag, "no number"], [HIDDEN, "x"]] },
      { ino, set: [["user.retained", ""]] },
      { ino, set: [["scoutfs.hide.hide.x", ""]] },
      { ino, release: 99n, remove: [tag] },
      { ino: NONE, remove: [tag] },
    ]);
    assert.deepEqual(errnos(results), [0, E.EINVAL, E.EPERM, E.EINVAL, E.ESTALE, E.ENOENT]);
    const now = await describe(m, ino);
    assert.deepEqual(now.xattrs, new Map([[tag, "5"], [place, ""]]));
    assert.equal(isDeepStrictEqual(now.ctime, ctime), !m.referenceCalls);
    assert.ok(now.metaSeq > metaSeq && now.dataSeq === dataSeq && now.retention);
    assert.deepEqual(await collect(m.walkXattrIndex(9, START, 77)), [{ seq: 77, ino }]);
    assert.deepEqual(await collect(m.walkXattrIndex(9, START, 76)), []);
    assert.deepEqual(await collect(m.search(tag)), [ino]);
    assert.deepEqual(await collect(m.mount.totals()), [{
      name: [1n, 2n, 3n],
      total: 5n,
      count: 1n,
    }]);
    const first = { seq: now.metaSeq, ino };
    assert.deepEqual((await collect(m.walk("meta_seq", first, await m.committedSeq())))[0], first);
  },

  async "whole files of one version"(m, v) {
    const contents = [0, 1, 4096, 70_001, 1 << 20, 1 << 20, (1 << 20) + 1, 9].map(random);
    const files = await Promise.all(contents.map((data, i) => written(m, `whole${i}`, data)));
    assert.deepEqual(await m.readWhole(files), contents);
    await m.sync();
    assert.deepEqual(await m.readWhole(files), contents);
    assert.deepEqual((await describe(m, files[1].ino)).atime, files[1].atime);
    await v.sh("echo | dd of=whole2 conv=notrunc; truncate -s 20000 whole1");
    const sparse = await describe(m, files[1].ino), offline = await released(m, "off", random(9));
    const results = await m.readWhole([files[2], offline, { ...sparse, ino: NONE }, sparse]);
    assert.deepEqual(errnos(results), [E.ESTALE, E.ENODATA, E.ENOENT, 0]);
    assert.deepEqual(results[3], Deno.readFileSync(`${v.mnt}/whole1`));
    await using file = await m.open(sparse.ino);
    assert.deepEqual(await Array.fromAsync(file.dataRanges()), [{ offset: 0, length: 4096 }]);
  },

  async "a store to a mapping makes release and reading stale"(m, v) {
    const files = [await written(m, "m0", random(4096)), await written(m, "m1", random(4096))];
    const script = `import mmap, os, sys
maps = [mmap.mmap(os.open(name, os.O_RDWR), 0) for name in ("m0", "m1")]
for map in maps: map[:3] = b"new"
print(flush=True); sys.stdin.read()`;
    const how = {
      args: ["-c", script],
      cwd: v.mnt,
      stdin: "piped",
      stdout: "piped",
    } as Deno.CommandOptions;
    await using storing = new Deno.Command("python3", how).spawn();
    for await (const _ of storing.stdout) break;
    const release = { ino: files[0].ino, release: files[0].dataVersion };
    assert.deepEqual(errnos(await m.change([release])), [E.ESTALE]);
    assert.deepEqual(errnos(await m.readWhole([files[1]])), [E.ESTALE]);
    await storing.stdin.close();
    assert.equal(await v.sh("head -c 3 m0"), "new");
  },

  async "release drops cached pages; the reader of a removed file is served"(m, v) {
    const data = random(5000), { ino, dataVersion } = await written(m, "removed", data);
    using reader = await Deno.open(`${v.mnt}/removed`);
    await reader.read(new Uint8Array(1));
    assert.deepEqual(await m.change([{ ino, release: dataVersion }]), [null]);
    await m.remove(top("removed"));
    assert.deepEqual((await describe(m, ino)).links, []);
    const got = new Uint8Array(4999), reading = reader.read(got);
    await untilWaiting(m, ino);
    await using file = await m.open(ino);
    await assert.rejects(file.stage(dataVersion + 1n, 0, data), { errno: E.ESTALE });
    await file.stage(dataVersion, 0, data);
    await reading;
    assert.deepEqual(got, data.subarray(1));
    assert.deepEqual(errnos(await m.describe([ino])), [E.ENOENT]);
  },

  async "no waiter blocks the agent, not even its own"(m, v) {
    const { ino } = await released(m, "awaited", random(9));
    const writing = v.trySh("echo more >> awaited");
    await untilWaiting(m, ino);
    assert.deepEqual(
      await m.change([{ ino, set: [[HIDDEN, ""]] }, { ino, set: [["user.a", ""]] }]),
      [null, null],
    );
    await m.sync();
    await m.failWaiters(ino, E.EIO);
    assert.notEqual((await writing).code, 0);
    await m.failWaiters(NONE, E.EIO);
    await using file = await m.open(ino);
    const reads = Array.from({ length: 5 }, () => file.read(new Uint8Array(20), 0));
    await file.stage(await file.version(), 0, random(9));
    assert.deepEqual(await Promise.all(reads), [9, 9, 9, 9, 9]);
  },

  async "the archive's reader does not recall a file that is released under it"(m) {
    const size = 9 << 20, { ino, dataVersion } = await written(m, "overtaken", random(size));
    await using file = await m.open(ino);
    await file.release(dataVersion, { offset: size - 4096, length: 4096 });
    const reading = Array.fromAsync(new CutReader().read(file, dataVersion, wholeCut(size)));
    let outcome: unknown;
    reading.then(() => outcome = "read", (e) => outcome = e.errno);
    while (outcome === undefined) {
      if ((await m.waiters()).some((waiter) => waiter.ino === ino)) await m.failWaiters(ino, E.EIO);
      await pause(10);
    }
    assert.equal(outcome, E.ENODATA);
  },

  async "a restored file is punched, and staged from a scratch file"(m, v) {
    const ino = await m.create(top("restored"), { mode: L.S_IFREG | 0o600 });
    const all = { offset: 0, length: 16384 }, rest = { offset: 4096, length: 12288 };
    await m.setFields(ino, { offline: { size: 13_000, dataVersion: 7n } });
    await using file = await m.open(ino);
    await using scratch = await m.scratchFile(1);
    await file.punch(7n, { offset: 0, length: 4096 });
    assert.deepEqual(await file.offlineRanges(all), [rest]);
    await assert.rejects(file.stageFrom(7n, rest, scratch, 4096), /data is missing/);
    const data = random(all.length);
    await scratch.write(data, 0);
    await assert.rejects(file.stageFrom(7n, all, scratch, 0), { errno: E.EINVAL });
    await assert.rejects(file.stageFrom(8n, rest, scratch, 4096), { errno: E.ESTALE });
    await file.stageFrom(7n, rest, scratch, 4096);
    assert.deepEqual(
      Deno.readFileSync(`${v.mnt}/restored`),
      data.fill(0, 0, 4096).slice(0, 13_000),
    );
    assert.equal(await file.version(), 7n);
  },

  async "a mount of 0.3 releases a range and frees the blocks behind the end"(m, v) {
    await using root = await openMount(v.mnt);
    const ioctl = root.ioctl.bind(root);
    root.ioctl = (command, ...rest) =>
      command === IOC_READ_WRITER_MAPS
        ? Promise.reject(new FsError(E.ENOTTY, "0.3 lacks it"))
        : ioctl(command, ...rest);
    await using singles = await openMountedVolume(v.mnt, { referenceCalls: true });
    const older = (await batchCalls(root, singles))!;
    const files = [await written(m, "head", random(8192)), await written(m, "stale", random(8192))];
    await v.sh("fallocate -n -l 12288 head; echo more >>stale");
    const failures = await older.change(files.map(({ ino, dataVersion }) => ({
      ino,
      release: dataVersion,
      range: { offset: 4096, length: 4096 },
      freeBehindEnd: true,
      set: [[HIDDEN, ""]],
    })));
    assert.deepEqual(errnos(failures), [0, E.ESTALE]);
    const [head, stale] = await older.measure(files.map(({ ino }) => ino));
    assert(!(head instanceof FsError || stale instanceof FsError));
    assert.deepEqual(head.allocation, { written: 4096, unwritten: 0, behindEnd: 0 });
    assert.deepEqual([head.xattrs.has(HIDDEN), stale.xattrs.has(HIDDEN)], [true, false]);
  },

  async "a release spares a file that has got an attribute with the given prefix"(m) {
    const { ino, dataVersion } = await written(m, "spared", random(8192));
    const prefix = `${HIDDEN}.`, [first, second] = [`${prefix}1`, `${prefix}12`];
    await m.change([{ ino, set: [[HIDDEN, ""], [first, ""], [second, ""]] }]);
    const release = async (known: string[], more = {}) => {
      const unlessAdded = { prefix, known };
      const failures = await m.change([{ ino, release: dataVersion, unlessAdded, ...more }]);
      const { onlineBlocks, xattrs } = await describe(m, ino);
      return [...errnos(failures), onlineBlocks, xattrs.has(HIDDEN)];
    };
    const range = { offset: 4096, length: 4096 }, remove = [HIDDEN];
    assert.deepEqual(await release([], { remove }), [E.EEXIST, 2, true]);
    assert.deepEqual(await release([first], { range }), [E.EEXIST, 2, true]);
    assert.deepEqual(await release([first, second], { range }), [0, 1, true]);
    await m.change([{ ino, remove: [first] }]);
    assert.deepEqual(await release([first, second], { remove }), [0, 0, false]);
  },

  async "allocated blocks are measured, and those behind the end freed"(m, v) {
    const blocksOf = async (ino: number) => {
      const [found] = await m.measure([ino]);
      if (found instanceof FsError) return found.errno;
      const { written, unwritten, behindEnd } = found.allocation;
      return [written, unwritten, behindEnd].map((bytes) => bytes / 4096);
    };
    // More extents than one record counts, and one that lies across the end.
    await v.sh(`touch spotted; fallocate -n -l ${1200 * 4096} spotted; python3 -c 'import os
fd = os.open("spotted", os.O_WRONLY)
for i in range(1, 1100, 2): os.pwrite(fd, b"x", i * 4096)'; truncate -s +8192 spotted`);
    const before = await describe(m, await m.inodeOf(`${v.mnt}/spotted`)), { ino } = before;
    assert.deepEqual([await blocksOf(ino), await blocksOf(1)], [[550, 552, 98], [0, 0, 0]]);
    const freeing = errnos(await m.change([ino, 1].map((ino) => ({ ino, freeBehindEnd: true }))));
    assert.equal(m.canFreeBehindEnd, !m.referenceCalls);
    if (m.referenceCalls) return assert.deepEqual(freeing, [E.EOPNOTSUPP, E.EOPNOTSUPP]);
    assert.deepEqual([freeing, await blocksOf(ino)], [[0, E.EINVAL], [550, 552, 0]]);
    assert.deepEqual({ ...await describe(m, ino), metaSeq: 0 }, { ...before, metaSeq: 0 });

    const offline = await released(m, "reserved", random(8192));
    await v.sh("fallocate -n -l 12288 reserved");
    assert.deepEqual(await blocksOf(offline.ino), [0, 2, 1]);
    using _open = await Deno.open(`${v.mnt}/spotted`);
    await Deno.remove(`${v.mnt}/spotted`);
    assert.deepEqual(
      [errnos(await m.describe([ino])), await blocksOf(ino)],
      [[E.ENOENT], [550, 552, 0]],
    );
    assert.equal(await blocksOf(NONE), E.ENOENT);
    await m.sync();
    const changed = await collect(m.walk("committed_meta_seq", START, Number.MAX_SAFE_INTEGER));
    assert.ok([1, ino].every((one) => changed.some(({ ino }) => ino === one)));
  },

  async "names are looked up together"(m) {
    const ino = await m.create(top(`found${ODD}`), { mode: L.S_IFREG | 0o600 });
    assert.deepEqual(await m.lookupAll([top(`found${ODD}`), top("absent")]), [ino, null]);
    const bad = [top(".."), top("a/b"), { parent: ino, name: "x" }, { parent: NONE, name: "x" }];
    assert.deepEqual(errnos(await m.lookupAll(bad)), [E.EINVAL, E.EINVAL, E.ENOTDIR, E.ENOENT]);
  },

  async "whole inodes are made in one step, and inherit nothing"(m, v) {
    if (m.referenceCalls) return assert.deepEqual(await m.make([whole(top("whole"))]), [null]);
    const parent = await m.create(top("whole"), { mode: L.S_IFDIR | 0o755 });
    await m.change([{ ino: parent, set: [["system.posix_acl_default", ACL]] }]);
    await m.setFields(parent, { owner: { uid: 9, gid: 9 }, mode: 0o2755, project: 9n });
    assert.equal(await v.sh("stat -c '%h %s' whole"), "2 0\n");
    const tag = "scoutfs.hide.srch.totl.made.77.88.0", long = ODD.repeat(300);
    const inodes = [
      whole({ parent, name: "d" }, { mode: L.S_IFDIR | 0o711 }),
      whole({ parent, name: "l" }, { mode: L.S_IFLNK | 0o777, target: long }),
      whole({ parent, name: "c" }, { mode: L.S_IFCHR | 0o600, rdev: 0xfedcba98 }),
      whole(
        { parent, name: "f" },
        {
          mode: L.S_IFREG | 0o6640,
          project: 2n ** 64n - 1n,
          retention: true,
          offline: { size: 5000, dataVersion: 2n ** 63n },
          xattrs: [
            [tag, "12"],
            ["scoutfs.hide.indx.made.19.3", ""],
            [HIDDEN, ODD, long],
            ["system.posix_acl_access", ACL],
          ],
        },
      ),
    ];
    const inos = await m.make(inodes) as number[];
    for (const [i, { link, offline, xattrs, ...fields }] of inodes.entries()) {
      const info = await describe(m, inos[i]);
      assert.deepEqual(info, {
        ...info,
        ...fields,
        ...offline && { ...offline, offlineBlocks: 2 },
        links: [link],
        xattrs: new Map(
          xattrs.map(([name, value, rest]) => [name, rest ? value + info.dataSeq + rest : value]),
        ),
      });
    }
    assert.equal(await v.sh("stat -c '%h %s' whole; ls -U whole"), "3 4\nd\nl\nc\nf\n");
    await m.sync();
    assert.deepEqual(await collect(m.search(tag)), [inos[3]]);
    assert.deepEqual(await collect(m.totalsUnder(77n)), [88n]);
    assert.deepEqual(await collect(m.walkXattrIndex(19, { seq: 3, ino: inos[3] }, 3)), [{
      seq: 3,
      ino: inos[3],
    }]);
  },

  async "a run of files is made with its data, and a bad one fails alone"(m, v) {
    const parent = await m.create(top("run"), { mode: L.S_IFDIR | 0o755 });
    const inodes = [1, 4096, 9000, 9000, 1 << 20, (1 << 20) - 1, (1 << 20) + 1].map((size) =>
      whole({ parent, name: `${size}` }, { online: { data: random(size), dataVersion: 7n } })
    );
    const made = await m.make(inodes);
    if (m.referenceCalls) return assert.deepEqual(made, inodes.map(() => null));
    assert.deepEqual([errnos(made), made[6]], [[0, 0, 0, E.EEXIST, 0, 0, 0], null]);
    for (const i of [0, 1, 2, 4, 5]) {
      const { data } = inodes[i].online!, info = await describe(m, made[i] as number);
      assert.deepEqual(await Deno.readFile(`${v.mnt}/run/${data.length}`), data);
      assert.deepEqual(
        [info.dataVersion, info.offlineBlocks, info.mtime],
        [7n, 0, inodes[i].mtime],
      );
    }
  },

  async "a marked directory is finished once, and the kernel sees it"(m, v) {
    const ino = await m.create(top("marked"), { mode: L.S_IFDIR | 0o700 });
    await m.change([{ ino, set: [[HIDDEN, ""], ["system.posix_acl_access", ACL]] }]);
    const { uid, gid, atime, mtime, ctime, crtime } = whole(top(""));
    const fields = { mode: L.S_IFDIR | 0o2751, uid, gid, project: 6n, atime, mtime, ctime, crtime };
    assert.equal(await v.sh("stat -c %a marked"), "640\n");
    assert.equal(await m.finishDirectory(ino, HIDDEN, fields), !m.referenceCalls);
    if (m.referenceCalls) return;
    assert.equal(await v.sh("stat -c '%a %g' marked"), "2751 7\n");
    await m.finishDirectory(ino, HIDDEN, { ...fields, uid: 1 });
    const info = await describe(m, ino);
    const acl = textOfBytes(A.encodeAcl(A.withMode(A.parseAcl(bytesOfText(ACL))!, 0o751)));
    assert.deepEqual(info, {
      ...info,
      ...fields,
      xattrs: new Map([["system.posix_acl_access", acl]]),
    });
    const file = await m.create(top("no directory"), { mode: L.S_IFREG | 0o600 });
    await assert.rejects(m.finishDirectory(file, HIDDEN, fields), { errno: E.ENOTDIR });
    await assert.rejects(m.finishDirectory(ino, HIDDEN, { ...fields, mode: L.S_IFREG }), {
      errno: E.EINVAL,
    });
  },

  async "a whole inode that is refused leaves nothing"(m) {
    if (m.referenceCalls) return;
    const link = top("refused"), fifo = L.S_IFIFO | 0o600;
    const refused: [Partial<WholeInode>, number][] = [
      [{ link: top("whole") }, E.EEXIST],
      ...["", ".", "..", "a/b", "a\0"].map((
        name,
      ): [Partial<WholeInode>, number] => [{ link: top(name) }, E.EINVAL]),
      [{ link: top("x".repeat(256)) }, E.ENAMETOOLONG],
      [{ link: { parent: NONE, name: "x" } }, E.ENOENT],
      [{ mode: 0o644 }, E.EINVAL],
      [{ mode: L.S_IFLNK }, E.EINVAL],
      [{ mode: L.S_IFLNK, target: "x".repeat(4096) }, E.ENAMETOOLONG],
      [{ uid: 2 ** 32 - 1 }, E.EINVAL],
      [{ rdev: 1 }, E.EINVAL],
      [{ offline: { size: 1, dataVersion: 0n } }, E.EINVAL],
      [{ mode: fifo, offline: { size: 1, dataVersion: 1n } }, E.EINVAL],
      [{ mode: fifo, retention: true }, E.EINVAL],
      [{ mode: fifo, xattrs: [["user.a", ""]] }, E.EPERM],
      [{ xattrs: [["user.a", ""], ["user.a", ""]] }, E.EINVAL],
      [{ xattrs: [["other.a", ""]] }, E.EOPNOTSUPP],
      [{ xattrs: [["scoutfs.totl.a.1.2.3", "many"]] }, E.EINVAL],
      [{ xattrs: [["system.posix_acl_access", "no"]] }, E.EINVAL],
      [{ xattrs: [["system.posix_acl_default", ACL]] }, E.EINVAL],
    ];
    const results = await m.make(refused.map(([more]) => whole(link, more)));
    assert.deepEqual(errnos(results), refused.map(([, errno]) => errno));
    const large = whole(link, { xattrs: [["user.a", "x".repeat(40_000)]] });
    assert.deepEqual([await m.make([large]), await m.lookup(link)], [[null], null]);
  },

  async "a read-only bind mount changes nothing"(m, v) {
    const { ino, dataVersion } = await written(m, "kept", random(9));
    await v.sh("mkdir ../ro; mount --bind -o ro . ../ro");
    await using ro = await openMountedVolume(`${v.dir}/ro`, m);
    await v.sh("umount -l ../ro");
    const results = await ro.change([{ ino, release: dataVersion }, { ino, set: [[HIDDEN, ""]] }]);
    assert.deepEqual(errnos(results), [E.EROFS, E.EROFS]);
    if (!m.referenceCalls) assert.deepEqual(errnos(await ro.make([whole(top("ro"))])), [E.EROFS]);
  },

  async "a reader ends the wait for news, and a killed caller does not stay in it"(m, v) {
    const seen = await m.awaitNews({ waiters: 0, changes: 0 }, { ms: 0, ofChanges: false });
    if (m.referenceCalls) return assert.equal(seen, null);
    const { ino } = await released(m, "news", random(9)), reading = run("cat", [`${v.mnt}/news`]);
    const { waiters } = (await m.awaitNews(seen!, { ms: 1e9, ofChanges: false }))!;
    assert.notEqual(waiters, seen!.waiters);
    let isReading = true;
    for (reading.finally(() => isReading = false); isReading; await pause(10)) {
      await m.failWaiters(ino, E.EIO);
    }
    const script = `import fcntl, os, signal, struct
ask = lambda arg: fcntl.ioctl(os.open("${v.mnt}", 0), 0xc010e888, arg)
counts = ask(bytes(16))[:8]
signal.setitimer(signal.ITIMER_REAL, 0.1)
while True: counts = ask(counts + struct.pack("<II", 10**9, 0))[:8]`;
    assert.equal((await run("python3", ["-c", script])).code, 128 + 14, "ended by SIGALRM");
  },

  async "a killed mount stays dead"(m, v) {
    const info = await written(m, "last", random(9)), { ino } = info;
    await using file = await m.open(ino);
    await m.sync();
    await v.crash();
    const calls = [
      m.describe([ino]),
      m.readWhole([info]),
      m.change([{ ino }]),
      m.open(ino),
      m.sync(),
      m.waiters(),
      m.dataSpace(),
      m.lookup(top("last")),
      m.inodeOf(v.mnt),
      file.version(),
      file.read(random(9), 0),
    ];
    await Promise.all(calls.map((call) => assert.rejects(call, isMountLost)));
    // The kernel keeps the data device while anything of the dead mount is open.
    await file[Symbol.asyncDispose]();
    await m[Symbol.asyncDispose]();
    await assert.rejects(m.sync(), { errno: E.EBADF });
    const checked = await v.scoutfs("fsck", "-n", v.meta, v.data);
    assert.equal(checked.code, 0, checked.out + checked.err);
  },
};

for (const [referenceCalls, kernel] of [[true, ""], [false, ""], [false, "4.18"]] as const) {
  const way = referenceCalls ? "the reference's calls" : "batches";
  mountTest(`a mounted volume by ${way}${kernel && `, as Linux ${kernel}`}`, {}, async (v) => {
    await v.mount("", kernel ? { SCOUTFS_AS_KERNEL: kernel } : {});
    await using m = await openMountedVolume(v.mnt, { referenceCalls });
    assert.deepEqual([m.referenceCalls, m.formatVersion], [referenceCalls, 2]);
    for (const [name, body] of Object.entries(CASES)) {
      await body(m, v).catch((cause) => Promise.reject(new Error(name, { cause })));
    }
  });
}

mountTest("batches equal the single calls, in few requests; format version 1", {
  mkfs: ["-V", "1"],
}, async (v) => {
  await v.mount();
  await v.sh("mkdir d; seq 1500 | split -l 1 -a 3 - d/");
  await v.umountAndWait();
  await v.mount();
  await using m = await openMountedVolume(v.mnt);
  await using plain = await openMountedVolume(v.mnt, { referenceCalls: true });
  assert.equal(m.formatVersion, 1);
  const requests = () => Number(Deno.readTextFileSync(`${v.mnt}/.scoutfs/state/requests`));
  const inos = (await collect(m.mount.walk("data_seq"))).map(({ ino }) => ino), before = requests();
  await m.change(inos.map((ino) => ({ ino, set: [[HIDDEN, `${ino}`]] })));
  const infos = await m.describe(inos) as InodeInfo[];
  const contents = await m.readWhole(infos) as Uint8Array[];
  assert.ok(requests() - before < 40);
  assert.deepEqual(
    contents.map((data) => Number(new TextDecoder().decode(data))),
    Array.from({ length: 1500 }, (_, i) => i + 1),
  );
  assert.deepEqual(await plain.describe(inos.slice(1020, 1030)), infos.slice(1020, 1030));

  for (const path of [v.dir, `${v.mnt}/d`]) {
    await assert.rejects(openMountedVolume(path), {
      message: `'${path}' is not the root of a ScoutFS mount`,
    });
  }
  const module = import.meta.resolve("../../fs/live/mounted_volume.ts");
  const script = `await (await import("${module}")).openMountedVolume("${v.mnt}")`;
  const refused = await run("setpriv", [
    "--bounding-set=-sys_admin",
    Deno.execPath(),
    "eval",
    script,
  ]);
  assert.match(refused.err, /only root can do this/);
});

const RAW = `import ctypes, errno, fcntl, os, struct, sys
def call(command, data, count=1, room=1 << 17, flags=0, path="."):
    given, out = ctypes.create_string_buffer(data), ctypes.create_string_buffer(room)
    arg = struct.pack("<QQIIII", *map(ctypes.addressof, (given, out)), len(data), room, count, flags)
    try: return fcntl.ioctl(os.open(path, 0), command, bytearray(arg))
    except OSError as e: return errno.errorcode[e.errno]
def removal(name): return struct.pack("<QIQIII", 1, 0, 0, 0, 1, len(name)) + name
good = {0x4020e881: struct.pack("<QIQQ", 1, 1, 0, 0), 0x4020e882: struct.pack("<QQI", 1, 0, 0),
        0x4020e883: removal(b"scoutfs.hide.a"), 0x4020e884: struct.pack("<QI", 1, 1) + b"n",
        0x4020e885: struct.pack("<QIcII", 1, 1, b"n", 0, 0o100600) + bytes(92),
        0x4020e886: struct.pack("<QI14sI", 1, 14, b"scoutfs.hide.a", 0o40700) + bytes(64),
        0x4020e887: struct.pack("<Q", 1 << 48)}
print(*(call(*one) for one in good.items()))
if sys.argv[1:]:
    for c, data in good.items():
        print(*{call(c, data[:-1]), call(c, data + b"x"), call(c, data * 1025, 1025), call(c, data, room=3),
                call(c, data, room=1 << 22), call(c, data, flags=1), call(c, data, path="d"),
                call(c, b"\\xff" * len(data)), call(c, removal(b"user.a"))})
    os.setuid(1000)
    print(*(call(*one) for one in good.items()))
`;

mountTest(
  "raw batches: bad input, ordinary users and read-only mounts are refused",
  {},
  async (v) => {
    await v.mount();
    await Deno.writeTextFile(`${v.dir}/raw.py`, RAW);
    assert.equal(
      await v.sh("mkdir d; python3 ../raw.py all"),
      `1 1 1 1 1 1 1\n${"EINVAL\n".repeat(7)}EPERM EPERM EPERM EPERM EPERM EPERM EPERM\n`,
    );
    assert.equal(
      await v.sh("setpriv --bounding-set=-sys_admin python3 ../raw.py"),
      "EPERM EPERM EPERM EPERM EPERM EPERM EPERM\n",
    );
    assert.equal(
      await v.sh(`mount -i -o remount,ro ${v.mnt}; python3 ../raw.py`),
      "1 1 EROFS 1 EROFS EROFS 1\n",
    );
  },
);
