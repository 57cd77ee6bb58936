/** Exports of model archives into real directories and tar files. Owners and devices need root. */

import assert from "node:assert/strict";
import * as A from "../../../../format/acl.ts";
import { S_IFBLK, S_IFLNK } from "../../../../format/linux.ts";
import { textOfBytes } from "../../../../format/text.ts";
import { Destination } from "../../../../archive/transfer/export/destination.ts";
import { headerOf } from "../../../../archive/stored/pack/tar.ts";
import { currentStamp } from "../../../../archive/stored/state/stamp.ts";
import { BLOCK } from "../../model/disk.ts";
import { KILLED } from "../../model/site.ts";
import { Scene } from "../restore/scene.ts";
import { loadsOf } from "../../stored/targets/tape/scenes.ts";
import { MIB, TapeSite } from "../../stored/targets/tape/site.ts";
import { listingOf, Place } from "./place.ts";

const FORMS = ["directory", "tar"] as const;
const test = (name: string, fn: (place: Place) => Promise<void> | void) =>
  Deno.test(`export: ${name}`, { ignore: Deno.uid() !== 0 }, async () => {
    using place = new Place();
    await fn(place);
  });

/** For the mode 0750: user 77 may read, and the owning group nothing. */
const ACL = textOfBytes(A.encodeAcl([
  { tag: A.ACL_USER_OBJ, perm: 7, id: -1 },
  { tag: A.ACL_USER, perm: 5, id: 77 },
  { tag: A.ACL_GROUP_OBJ, perm: 0, id: -1 },
  { tag: A.ACL_MASK, perm: 5, id: -1 },
  { tag: A.ACL_OTHER, perm: 0, id: -1 },
]));

/** The sample, with ACLs, long names, and a sparse file in pieces that shares some with its past. */
async function sample(names = ["a"]): Promise<Scene> {
  const s = await Scene.begin(names), { disk } = s;
  s.plantSample();
  s.policy = { ...s.policy, chunkBytes: 2 * BLOCK };
  for (const path of ["-", "acl/file", "acl/plain", `${"long/".repeat(40)}${"n".repeat(255)}`]) {
    s.put(path, path);
  }
  for (const path of ["acl", "acl/file"]) {
    s.edit(path).mode = s.edit(path).mode & ~0o777 | 0o750;
    s.edit(path).xattrs.set("system.posix_acl_access", ACL);
  }
  s.edit("acl").xattrs.set("system.posix_acl_default", ACL);
  Object.assign(s.edit("acl/plain"), { uid: 4_000_000_000, gid: 3_000_000 });
  disk.create(disk.at("odd/disk"), { mode: S_IFBLK | 0o600, rdev: 0x123_103_45 });
  const holes = s.put("holes", "");
  for (const at of [3, 20, 40, 90]) disk.write(holes, at * BLOCK, s.bytes(7 * BLOCK));
  disk.truncate(holes, 300 * BLOCK + 5);
  await s.run();
  disk.write(holes, 22 * BLOCK, s.bytes(9));
  await s.run();
  assert.ok(currentStamp(disk.get(holes))!.pieces.some(({ within, map }) => within && map));
  return s;
}

async function exported(place: Place, env: ReturnType<Scene["env"]>, form: typeof FORMS[number]) {
  place.sh("rm -rf out");
  const problems = await place.export(env, form);
  if (form === "tar") place.unpack();
  place.sh("cd out; sha256sum --quiet -c ../sums");
  return problems;
}

const spoilData = (s: Scene, path: string, { target = "a", piece = 0, at = 0 } = {}) => {
  const found = currentStamp(s.disk.get(s.edit(path).ino))!.pieces[piece];
  s.places[target].spoil(
    s.keys("packs/", target).find((k) => k.includes(found.pack))!,
    found.at + at,
  );
};

test("a directory has all that the volume had, whatever ACL its parent passes on", async (place) => {
  const s = await sample();
  place.sh("setfacl -dm u:99:rwx .");
  assert.deepEqual(await exported(place, s.env(), "directory"), []);
  assert.deepEqual(place.listing(), listingOf(s.disk));
  assert.equal(place.sh("wc -l <sums"), place.sh("find out -type f -printf '\\n' | wc -l"));
  assert.ok(Deno.statSync(`${place.dir}/out/holes`).blocks! * 512 < 40 * BLOCK);
  assert.match(place.said.join("\n"), /projects, retention and `scoutfs.` attributes are left out/);
});

test("GNU tar and bsdtar make the same of the stream", async (place) => {
  const s = await sample();
  s.edit("home/link").mtime = { sec: -5, nsec: 0 }; // bsdtar misreads fractions before 1970.
  await s.run();
  const { "odd/socket": _, ...wanted } = listingOf(s.disk);
  assert.deepEqual(await exported(place, s.env(), "tar"), []);
  assert.deepEqual(place.listing(), wanted);
  assert.ok(Deno.statSync(`${place.dir}/out/holes`).blocks! * 512 < 40 * BLOCK);
  place.unpack("bsdtar");
  // It leaves alone the directory that it unpacks into.
  assert.deepEqual({ ...place.listing(), "": [] }, { ...wanted, "": [] });
});

test("a member of more than 8 GiB has its size", (place) => {
  const size = 2 ** 33 + 512, mtime = { sec: 0, nsec: 0 };
  const header = headerOf({ path: "f", mode: 0o600, uid: 0, gid: 0, mtime, size });
  Deno.writeFileSync(`${place.dir}/t`, header);
  assert.match(place.sh(`truncate -s +${size + 1024} t; tar tvf t`), new RegExp(` ${size} `));
});

test("a part, as it was at a time", async (place) => {
  const s = await Scene.begin();
  for (const path of ["a/b/one", "a/two", "c"]) s.put(path, "old");
  s.edit("a").uid = 5;
  const at = await s.run(), before = listingOf(s.disk);
  s.remove("a/b/one");
  s.put("a/b/new", "new");
  await s.run();
  assert.deepEqual(await place.export(s.env(), "directory", { paths: ["a/b", "x"], at }), [
    "failed x",
  ]);
  const { "": _, ...found } = place.listing();
  assert.deepEqual(found, { a: before.a, "a/b": before["a/b"], "a/b/one": before["a/b/one"] });
});

test("each pack takes one request, and the others' are not read", async (place) => {
  const s = await Scene.begin(["a", "b"]);
  s.policy = { ...s.policy, packBytes: 16 * BLOCK };
  for (let i = 0; i < 60; i++) s.disk.put(`d${i % 7}/${i}`, s.bytes(i === 30 ? 50 * BLOCK : 3000));
  await s.run();
  for (const form of FORMS) {
    const reads: string[] = [];
    const step = (what: string) => void (/read packs/.test(what) && reads.push(what));
    assert.deepEqual(await exported(place, s.env({ step }), form), []);
    assert.deepEqual(new Set(reads), new Set(s.keys("packs/").map((key) => `a: read ${key}`)));
    // A stream must end the large file before it takes those in front of its last piece.
    assert.equal(reads.length, s.keys("packs/").length + (form === "tar" ? 1 : 0));
  }
});

test("the small files of several runs share one request and few searches", async (place) => {
  const s = await Scene.begin();
  s.policy = { ...s.policy, packBytes: 4 * MIB };
  for (let i = 0; i < 300; i++) s.disk.put(`d${i % 7}/${i}`, s.bytes(10));
  await s.run();
  for (const form of FORMS) {
    let requests = 0, searches = 0;
    const env = s.env({ step: (what) => void (requests += Number(/read packs/.test(what))) });
    // Only the search for a copy hashes a stream.
    const begin: typeof env.hashers.begin = (how) => (searches++, env.hashers.begin(how));
    assert.deepEqual(
      await exported(place, { ...env, hashers: { ...env.hashers, begin } }, form),
      [],
    );
    assert.deepEqual(place.listing(), listingOf(s.disk));
    assert.ok(requests === 1 && searches < 100, `${form}: ${requests} ${searches}`);
  }
});

test("each cartridge is loaded once and read forward", async (place) => {
  await using site = await TapeSite.begin({ capacity: 6 * MIB });
  site.set({ chunkBytes: 16 * BLOCK, packBytes: MIB });
  const large = site.file("large", 2 * MIB);
  for (let round = 0; round < 4; round++) {
    for (let i = 0; i < 10; i++) site.file(`d${i}/${round}`, 150_000);
    await site.once();
  }
  const check = async (form: typeof FORMS[number]) => {
    await site.endAll();
    assert.deepEqual(await exported(place, site.env(), form), []);
    assert.deepEqual(place.listing(), listingOf(site.disk));
    assert.deepEqual([loadsOf(site), site.library.sum("backwards")], [[1, 1, 1], 0]);
  };
  await check("tar");
  // Its pieces now alternate between the cartridges.
  for (const chunk of [3, 9, 20]) site.disk.write(large.ino, chunk * 16 * BLOCK, site.bytes(9));
  await site.once();
  await check("directory");
});

test("copies that are bad in different places give whole files", async (place) => {
  const s = await sample(["a", "b"]);
  spoilData(s, "acl/file");
  spoilData(s, "acl/plain", { target: "b" });
  spoilData(s, "pieces", { piece: 0 });
  spoilData(s, "pieces", { piece: 0, target: "b", at: 2 * BLOCK });
  const { "odd/socket": _, ...wanted } = listingOf(s.disk);
  for (const form of FORMS) {
    assert.deepEqual(await exported(place, s.env(), form), []);
    const { "odd/socket": _, ...found } = place.listing();
    assert.deepEqual(found, wanted);
    assert.match(place.said.join("\n"), /target a: .*wrong checksum: trying another copy/);
  }
});

test("a file without a good copy is named and left out", async (place) => {
  const s = await sample();
  spoilData(s, "home/link");
  spoilData(s, "pieces");
  const lost = ["home/link", "home/user/notes", "pieces"];
  for (const form of FORMS) {
    assert.deepEqual(await exported(place, s.env(), form), lost.map((path) => `failed ${path}`));
    const found = place.listing();
    assert.deepEqual(
      Object.keys(listingOf(s.disk)).filter((p) => !found[p] && p !== "odd/socket").sort(),
      lost,
    );
    assert.ok(!(".scoutfs-export" in found));
  }
});

test("a bad file at any place in a run fails alone, unless another copy has it", async (place) => {
  const names = ["0", "1", "2", "3"];
  for (const bad of names) {
    const s = await Scene.begin(["a", "b"]);
    for (const name of names) s.disk.put(name, s.bytes(100 + 10 * +name));
    await s.run();
    const wanted = listingOf(s.disk);
    spoilData(s, bad);
    assert.deepEqual(await exported(place, s.env(), "directory"), []);
    assert.deepEqual(place.files(), names);
    assert.match(place.said.join(), /wrong checksum: trying another copy/);
    spoilData(s, bad, { target: "b" });
    assert.deepEqual(await exported(place, s.env(), "directory"), [`failed ${bad}`]);
    delete wanted[bad];
    assert.deepEqual(place.listing(), wanted);
  }
});

test("a stream breaks off where a later piece of a file is bad", async (place) => {
  const s = await sample();
  spoilData(s, "pieces", { piece: 1 });
  await assert.rejects(place.export(s.env(), "tar"), /pieces: .*wrong checksum.*breaks off/);
  assert.throws(() => place.unpack(), /Unexpected EOF/);
});

test("cold packs are thawed only when asked, all at once, and a second run ends the work", async (place) => {
  for (const form of FORMS) {
    const s = await Scene.begin();
    s.policy = { ...s.policy, packBytes: 8 * BLOCK };
    s.put("d/small", "small");
    s.disk.put("d/large", s.bytes(30 * BLOCK));
    const { a } = s.places;
    a.isCold = true;
    await s.run();
    place.sh("rm -rf out");
    assert.equal((await place.export(s.env(), form)).length, 1);
    assert.match(place.said.at(-1)!, /with --thaw.*the first of 2 paths/);
    assert.equal(a.thawed.size, 0);
    await place.export(s.env(), form, { thaw: true });
    assert.match(place.said.at(-1)!, /being thawed/);
    assert.deepEqual([...a.thawed.keys()].sort(), a.packs().sort());
    for (const key of a.packs()) a.thawed.set(key, true);
    assert.deepEqual(await place.export(s.env(), form), []);
    if (form === "tar") place.unpack();
    assert.deepEqual(place.listing(), listingOf(s.disk));
  }
});

test("an interrupted export has no partial file, and is completed by the next", async (place) => {
  const s = await sample(), wanted = listingOf(s.disk);
  for (const nr of [1, 3, s.keys("packs/").length]) {
    let left = nr;
    const env = s.env({
      step: (what) => void (/read packs/.test(what) && --left === 0 && env.kill()),
    });
    place.sh("rm -rf out");
    await assert.rejects(place.export(env, "directory"), KILLED);
    for (const [path, fields] of Object.entries(place.listing())) {
      if (fields[5] === true) assert.equal((fields[0] as number) & 0o77, 0, path);
      else assert.deepEqual(fields, wanted[path]);
    }
    // What a killed process leaves.
    place.sh("mkdir out/.scoutfs-export; echo stale >out/.scoutfs-export/1; rm -f out/home/link");
    assert.deepEqual(await place.export(s.env(), "directory"), []);
    assert.deepEqual(place.listing(), wanted);
    place.sh("cd out; sha256sum --quiet -c ../sums");
  }
  const step = (what: string) => assert.doesNotMatch(what, /read packs/);
  assert.deepEqual(await place.export(s.env({ step }), "directory"), []);
});

test("nothing is replaced, and no link leads outside", async (place) => {
  const s = await Scene.begin();
  for (const path of ["dir/file", "file", "mine/file", "other"]) s.put(path, "archived");
  s.disk.create(s.disk.at("up"), { mode: S_IFLNK | 0o777, target: "../outside" });
  s.edit("up").uid = 9;
  await s.run();
  // A pack that is newer than the point has a file below what the point calls a link.
  s.remove("up");
  s.put("up/file", "below");
  await s.copy();
  place.sh(`mkdir -p outside out/mine; echo kept >outside/file; echo kept >out/other
    ln -s ../outside out/dir; ln -s ../outside/file out/file; ln -s ../outside out/up`);
  const [outside, before] = [place.listing("outside"), place.listing()];
  assert.deepEqual(await place.export(s.env(), "directory"), [
    "differs file",
    "differs other",
    "failed dir",
    "failed dir/file",
    "failed up",
    "failed up/file",
  ]);
  assert.deepEqual(place.listing("outside"), outside);
  const after = place.listing();
  for (const path of ["dir", "file", "other"]) assert.deepEqual(after[path], before[path]);
  for (const path of ["", "mine"]) assert.equal(after[path][0], before[path][0]);

  using destination = new Destination(`${place.dir}/out`, 0o700);
  for (const path of ["..", "mine/../..", "/tmp", "mine//", "a\0"]) {
    assert.throws(() => destination.directoryAt(path), /not the name of a file/);
  }
  await assert.rejects(place.export(s.env(), "directory"), /another export is writing there/);
});

test("a file that is already there must not let in more people than the archived one", async (place) => {
  const s = await Scene.begin();
  const changes = {
    read: "chmod o+r",
    written: "chmod g+w",
    owner: "chown 5",
    group: "chgrp 5",
    acl: "setfacl -m u:5:r",
    setid: "chmod u+s",
  };
  for (const path of [...Object.keys(changes), "closed", "same"]) {
    s.put(path, "archived");
    const node = s.edit(path);
    Object.assign(node, { uid: 9, gid: 9, mode: node.mode & ~0o777 | 0o750 });
  }
  s.edit("same").xattrs.set("system.posix_acl_access", ACL);
  await s.run();
  assert.deepEqual(await place.export(s.env(), "directory"), []);
  for (const [path, change] of Object.entries(changes)) place.sh(`${change} out/${path}`);
  place.sh("chmod 600 out/closed");
  assert.deepEqual(
    await place.export(s.env(), "directory"),
    Object.keys(changes).map((path) => `differs ${path}`).sort(),
  );
  place.sh(`cd out; rm closed "$@"`, ...Object.keys(changes));
  assert.deepEqual(await place.export(s.env(), "directory"), []);
  assert.deepEqual(place.listing().read, listingOf(s.disk).read);
});

/** Each look at the clock takes a second, so that threads take over after the first run of files. */
function withSlowCalls(env: ReturnType<Scene["env"]>): typeof env {
  let now = env.clock.monotonic();
  return { ...env, clock: { ...env.clock, monotonic: () => now += 1000 } };
}

async function manySmallFiles() {
  const s = await Scene.begin(["a"]);
  s.policy = { ...s.policy, packBytes: 16 * BLOCK };
  for (let i = 0; i < 900; i++) {
    const node = s.disk.get(s.disk.put(`d${i % 7}/\udcff${i}`, s.bytes(1 + i)));
    Object.assign(node, { uid: i, mode: node.mode & ~0o777 | 0o750 });
    node.xattrs.set("user.x", `\udc80${i}`).set("system.posix_acl_access", ACL);
  }
  await s.run();
  return s;
}

test("threads write small files with all their fields, also after an interruption", async (place) => {
  const s = await manySmallFiles(), wanted = listingOf(s.disk);
  let left = s.keys("packs/").length;
  const env = s.env({
    step: (what) => void (/read packs/.test(what) && --left === 0 && env.kill()),
  });
  await assert.rejects(place.export(withSlowCalls(env), "directory"), KILLED);
  const files = Object.entries(place.listing()).filter(([, fields]) => fields[5] !== true);
  assert.ok(files.length > 128 && files.length < 900, `${files.length} files`);
  for (const [path, fields] of files) assert.deepEqual(fields, wanted[path]);
  assert.deepEqual(await exported(place, s.env(), "directory"), []);
  assert.deepEqual(place.listing(), wanted);
  assert.equal(place.sh("wc -l <sums"), "900\n");
});

test("a file that a thread cannot write fails alone, and a full disk ends the export", async (place) => {
  const s = await manySmallFiles();
  let reads = 0;
  const step = (what: string) =>
    void (/read packs/.test(what) && ++reads === 1 && place.sh("rmdir out/d3; touch out/d3"));
  const problems = await place.export(withSlowCalls(s.env({ step })), "directory");
  const lost = [...s.disk.tree().keys()].filter((path) => path.startsWith("d3"));
  assert.deepEqual(problems, lost.map((path) => `failed ${path}`).sort());
  assert.equal(place.sh("cd out; sha256sum -c ../sums | wc -l"), `${900 - lost.length + 1}\n`);
  place.sh("mount -t tmpfs -o size=256k none out");
  try {
    for (const env of [withSlowCalls(s.env()), s.env()]) {
      await assert.rejects(place.export(env, "directory"), /out: No space left on device/);
      assert.equal(place.sh("find out -type f -empty -o -name '.scoutfs*'"), "");
    }
  } finally {
    place.sh("umount out");
  }
});

test("a repeat names what was deleted or renamed since, and removes nothing", async (place) => {
  const s = await Scene.begin();
  for (const path of ["d/deleted", "d/kept", "old/f", "other"]) s.put(path, path);
  await s.run();
  const surplus = async (...paths: string[]) => {
    assert.deepEqual(await place.export(s.env(), "directory", { paths }), []);
    return place.said.flatMap((line) => /^(.*): it is not in this state/.exec(line)?.[1] ?? []);
  };
  assert.deepEqual([await surplus(), await surplus()], [[], []]);
  s.remove("d/deleted");
  s.move("old", "new");
  await s.run();
  assert.deepEqual(await surplus(), ["old", "d/deleted"]);
  assert.deepEqual([await surplus("d"), await surplus("d/kept")], [["d/deleted"], []]);
  assert.deepEqual(place.files(), ["d/deleted", "d/kept", "new/f", "old/f", "other"]);
});
